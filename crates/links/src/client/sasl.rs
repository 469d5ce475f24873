//! The SASL mechanisms with which a link logs in.

use warren_protocol::OwnedTable;

/// A SASL mechanism of RabbitMQ's Erlang client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mechanism {
    Plain,
    AmqPlain,
    /// Logs in with the client certificate.
    External,
    /// RabbitMQ's demonstration of a challenge, which it answers with the password.
    ChallengeDemo,
}

impl Mechanism {
    /// Parses a value of the URI option `auth_mechanism`, which may name its Erlang module.
    pub(crate) fn from_option(value: &str) -> Option<Self> {
        let name = value.strip_prefix("amqp_auth_mechanisms:").unwrap_or(value);
        match name.to_ascii_lowercase().as_str() {
            "plain" => Some(Self::Plain),
            "amqplain" => Some(Self::AmqPlain),
            "external" => Some(Self::External),
            "crdemo" => Some(Self::ChallengeDemo),
            _ => None,
        }
    }

    /// Returns the name on the wire.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::AmqPlain => "AMQPLAIN",
            Self::External => "EXTERNAL",
            Self::ChallengeDemo => "RABBIT-CR-DEMO",
        }
    }

    /// Returns the response for `connection.start-ok`.
    pub(super) fn initial_response(self, user: &str, password: &str) -> Vec<u8> {
        match self {
            Self::Plain => format!("\0{user}\0{password}").into(),
            Self::AmqPlain => {
                OwnedTable::from_iter([("LOGIN", user), ("PASSWORD", password)]).to_bytes()
            }
            Self::External => Vec::new(),
            Self::ChallengeDemo => user.into(),
        }
    }

    /// Returns the response to `connection.secure`, if the mechanism has a second step.
    pub(super) fn challenge_response(self, password: &str) -> Option<Vec<u8>> {
        (self == Self::ChallengeDemo).then(|| format!("My password is {password}").into())
    }
}

/// Returns the first of the `allowed` mechanisms that is in the broker's list `offered`.
pub(super) fn choose(allowed: &[Mechanism], offered: &[u8]) -> Result<Mechanism, String> {
    let is_offered = |mechanism: &Mechanism| {
        let mut names = offered.split(|byte| *byte == b' ');
        names.any(|name| name == mechanism.name().as_bytes())
    };
    allowed.iter().copied().find(is_offered).ok_or_else(|| {
        let names: Vec<_> = allowed.iter().map(|mechanism| mechanism.name()).collect();
        format!(
            "the broker does not offer the {} mechanism",
            names.join(" or ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_allowed_mechanism_that_is_offered_wins() {
        let allowed = [Mechanism::External, Mechanism::AmqPlain, Mechanism::Plain];
        assert_eq!(choose(&allowed, b"PLAIN AMQPLAIN"), Ok(Mechanism::AmqPlain));
        let refusal = choose(&allowed[..2], b"PLAIN").unwrap_err();
        assert!(refusal.contains("EXTERNAL or AMQPLAIN"), "{refusal}");
    }
}
