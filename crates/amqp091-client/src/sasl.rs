//! The SASL mechanisms with which a client logs in.

use warren_amqp091::{TableBuilder, Value};

use crate::HandshakeError;

/// A SASL mechanism of RabbitMQ's Erlang client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mechanism {
    /// Sends the user name and password, separated by NULs.
    Plain,
    /// Sends the user name and password as a field table.
    AmqPlain,
    /// Logs in with the client certificate.
    External,
    /// RabbitMQ's demonstration of a challenge, which it answers with the password.
    ChallengeDemo,
}

impl Mechanism {
    /// Returns the name on the wire.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::AmqPlain => "AMQPLAIN",
            Self::External => "EXTERNAL",
            Self::ChallengeDemo => "RABBIT-CR-DEMO",
        }
    }

    /// Returns the response for `connection.start-ok`.
    pub(crate) fn initial_response(self, user: &[u8], password: &[u8]) -> Vec<u8> {
        match self {
            Self::Plain => [b"\0", user, b"\0", password].concat(),
            Self::AmqPlain => {
                let mut table = TableBuilder::new();
                table.put_value(b"LOGIN", &Value::LongStr(user));
                table.put_value(b"PASSWORD", &Value::LongStr(password));
                table.into_bytes()
            }
            Self::External => Vec::new(),
            Self::ChallengeDemo => user.into(),
        }
    }
}

/// Returns the response of [`Mechanism::ChallengeDemo`] to `connection.secure`.
pub(crate) fn challenge_response(password: &[u8]) -> Vec<u8> {
    [b"My password is ", password].concat()
}

/// Returns the first of the `allowed` mechanisms that is in the broker's list `offered`.
pub(crate) fn choose(allowed: &[Mechanism], offered: &[u8]) -> Result<Mechanism, HandshakeError> {
    let is_offered = |mechanism: &Mechanism| {
        let mut names = offered.split(|byte| *byte == b' ');
        names.any(|name| name == mechanism.name().as_bytes())
    };
    let chosen = allowed.iter().copied().find(is_offered);
    let names = || allowed.iter().map(|mechanism| mechanism.name()).collect();
    chosen.ok_or_else(|| HandshakeError::NoMechanism(names()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_allowed_mechanism_that_is_offered_wins() {
        let allowed = [Mechanism::External, Mechanism::AmqPlain, Mechanism::Plain];
        assert_eq!(choose(&allowed, b"PLAIN AMQPLAIN"), Ok(Mechanism::AmqPlain));
        let refusal = choose(&allowed[..2], b"PLAIN").unwrap_err().to_string();
        assert!(refusal.contains("EXTERNAL or AMQPLAIN"), "{refusal}");
    }
}
