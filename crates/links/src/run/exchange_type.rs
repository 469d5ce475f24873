//! Asks another broker for the type of an exchange.
//!
//! AMQP 0-9-1 has no request for that, but RabbitMQ and Warren name the type when they refuse a
//! declaration. The broker logs the refusal.

use crate::client::{Connection, short};
use crate::status::Failure;
use warren_amqp091::{ACCESS_REFUSED, ExchangeDeclare, Method, PRECONDITION_FAILED};
use warren_amqp091_client::CHANNEL;

/// The types that every broker knows. It may close the connection at any other.
const STANDARD_TYPES: [&str; 4] = ["direct", "fanout", "topic", "headers"];

/// The broker's response to a probe.
pub(super) struct Probed {
    /// `None` if the login may not configure the exchange, or the refusal is cut short.
    pub(super) kind: Option<String>,
    /// Whether the channel was opened again, and has lost its settings.
    pub(super) has_new_channel: bool,
}

/// Returns the type of an exchange, which must exist. A correct guess of its type and durability
/// avoids the refusal.
pub(super) async fn probe(
    broker: &mut Connection,
    name: &str,
    (likely_kind, durable): (&str, bool),
) -> Result<Probed, Failure> {
    let guess = STANDARD_TYPES.into_iter().find(|kind| *kind == likely_kind);
    let guess = guess.unwrap_or("direct");
    let declare = ExchangeDeclare {
        exchange: short(name),
        kind: short(guess),
        durable,
        ..ExchangeDeclare::default()
    };
    let Err(refusal) = broker.call(CHANNEL, declare).await else {
        return Ok(Probed {
            kind: Some(guess.to_owned()),
            has_new_channel: false,
        });
    };
    let code = refusal.reply_code;
    if !broker.is_open() || !matches!(code, Some(PRECONDITION_FAILED | ACCESS_REFUSED)) {
        return Err(refusal);
    }
    broker.call(CHANNEL, Method::ChannelOpen).await?;
    Ok(Probed {
        kind: type_in_refusal(&refusal.reason, guess).map(str::to_owned),
        has_new_channel: true,
    })
}

fn type_in_refusal<'a>(reason: &'a str, guess: &'a str) -> Option<&'a str> {
    let (_, difference) = reason.split_once("inequivalent arg ")?;
    // The type is compared first.
    if !difference.starts_with("'type'") {
        return Some(guess);
    }
    let (_, current) = difference.rsplit_once(" but current is '")?;
    Some(current.split_once('\'')?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_the_type_unless_it_is_cut() {
        for (argument, current, expected) in [
            ("type", "'x-consistent-hash'", Some("x-consistent-hash")),
            ("type", "'topic'", Some("topic")),
            ("durable", "'false'", Some("direct")),
            ("type", "'x-consis...", None),
        ] {
            let reason = format!(
                "406 PRECONDITION_FAILED - inequivalent arg '{argument}' for exchange 'e' in vhost '/': received 'direct' but current is {current}"
            );
            assert_eq!(type_in_refusal(&reason, "direct"), expected, "{reason}");
        }
        assert_eq!(type_in_refusal("403 ACCESS_REFUSED", "direct"), None);
    }
}
