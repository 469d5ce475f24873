//! The addresses of sources and targets, in both of RabbitMQ's formats.
//!
//! An address of version 2 begins with `/queues/` or `/exchanges/`, and its segments are
//! percent-encoded. Any other address has version 1, which [`warren_session_host::Address`] parses. Every name and
//! key that leaves this module is UTF-8 of at most [`NAME_MAX`] bytes, as AMQP 0-9-1 requires.

use percent_encoding::{PercentEncode, percent_decode, percent_encode};
use std::borrow::Cow;
use warren_model::URL_ESCAPED;
use warren_session_host::{Address as AddressV1, AddressError as ErrorV1, NAME_MAX};

/// The broker's terminus on a management link.
pub(crate) const MANAGEMENT: &[u8] = b"/management";

const QUEUES: &str = "/queues/";
const EXCHANGES: &str = "/exchanges/";
/// The punctuation that a path segment may contain without an escape (RFC 3986, section 3.3).
const SEGMENT_PUNCTUATION: &[u8] = b"-._~!$&'()*+,;=:@";

/// The node that an address of either version names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Address {
    /// A queue that must exist.
    Queue(String),
    /// A queue that is declared unless it exists.
    DeclaredQueue(String),
    /// An exchange in version 2, which cannot be a source.
    Exchange { name: String, key: String },
    /// An exchange in version 1. Without a key, a target takes it from each message's subject.
    ExchangeV1 { name: String, key: Option<String> },
}

/// The exchange and routing key that an address of version 2 stands for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Route<'a> {
    pub(crate) exchange: Cow<'a, str>,
    pub(crate) key: Cow<'a, str>,
}

/// The reason why an address, a name or a key is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("expected /queues/QUEUE, /exchanges/EXCHANGE or /exchanges/EXCHANGE/KEY")]
    UnknownFormat,
    #[error("the default exchange has no address; use /queues/QUEUE")]
    DefaultExchange,
    #[error("names and keys must be percent-encoded")]
    NotEncoded,
    #[error("names and keys must be UTF-8")]
    NotUtf8,
    #[error("names and keys are limited to {NAME_MAX} bytes")]
    TooLong,
    #[error("names must not contain line breaks")]
    LineBreak,
}

impl Address {
    pub(crate) fn parse(address: &[u8]) -> Result<Self, AddressError> {
        let text = std::str::from_utf8(address).map_err(|_| AddressError::NotUtf8)?;
        if !text.starts_with(QUEUES) && !text.starts_with(EXCHANGES) {
            return Self::parse_v1(text);
        }
        let route = parse_v2(address)?;
        let (name, key) = (route.exchange.into_owned(), route.key.into_owned());
        Ok(match name.is_empty() {
            true => Self::Queue(key),
            false => Self::Exchange { name, key },
        })
    }

    fn parse_v1(address: &str) -> Result<Self, AddressError> {
        let exchange = |name, key| Self::ExchangeV1 { name, key };
        match AddressV1::parse(address) {
            Ok(AddressV1::Queue(name)) => Ok(Self::Queue(name.into())),
            Ok(AddressV1::DeclaredQueue(name)) => Ok(Self::DeclaredQueue(name.into())),
            Ok(AddressV1::Exchange { name, key }) => Ok(exchange(name.into(), key.map(Into::into))),
            Ok(AddressV1::Topic(key)) => Ok(exchange("amq.topic".to_owned(), Some(key.into()))),
            Err(ErrorV1::UnknownFormat) => Err(AddressError::UnknownFormat),
            Err(ErrorV1::TooLong) => Err(AddressError::TooLong),
            Err(ErrorV1::LineBreak) => Err(AddressError::LineBreak),
        }
    }
}

/// Parses an address of version 2. It allocates only for escapes.
pub(crate) fn parse_v2(to: &[u8]) -> Result<Route<'_>, AddressError> {
    if let Some(queue @ [_, ..]) = to.strip_prefix(QUEUES.as_bytes()) {
        let (exchange, key) = (Cow::Borrowed(""), decode_segment(queue)?);
        return Ok(Route { exchange, key });
    }
    let path = to
        .strip_prefix(EXCHANGES.as_bytes())
        .ok_or(AddressError::UnknownFormat)?;
    let mut segments = path.splitn(2, |byte| *byte == b'/');
    let mut next = || decode_segment(segments.next().unwrap_or_default());
    let (exchange, key) = (next()?, next()?);
    if matches!(&*exchange, "" | "amq.default") {
        return Err(AddressError::DefaultExchange);
    }
    Ok(Route { exchange, key })
}

/// Returns a queue's address in version 2.
pub(crate) fn queue_address(queue: &str) -> String {
    format!("{QUEUES}{}", encode_segment(queue.as_bytes()))
}

pub(crate) fn encode_segment(name: &[u8]) -> PercentEncode<'_> {
    percent_encode(name, URL_ESCAPED)
}

/// Decodes a path segment, in which `+` is not a space.
pub(crate) fn decode_segment(segment: &[u8]) -> Result<Cow<'_, str>, AddressError> {
    let is_escape = |digits: &[u8]| digits.iter().all(u8::is_ascii_hexdigit);
    let is_valid = |(at, byte): (usize, &u8)| match byte {
        b'%' => segment.get(at + 1..at + 3).is_some_and(is_escape),
        _ => byte.is_ascii_alphanumeric() || SEGMENT_PUNCTUATION.contains(byte),
    };
    if !segment.iter().enumerate().all(is_valid) {
        return Err(AddressError::NotEncoded);
    }
    unescape(segment)
}

/// Decodes the escapes in a name or key.
pub(crate) fn unescape(escaped: &[u8]) -> Result<Cow<'_, str>, AddressError> {
    let decoded = percent_decode(escaped).decode_utf8();
    within_limit(decoded.map_err(|_| AddressError::NotUtf8)?)
}

pub(crate) fn within_limit<T: AsRef<str>>(name: T) -> Result<T, AddressError> {
    let fits = name.as_ref().len() <= NAME_MAX;
    fits.then_some(name).ok_or(AddressError::TooLong)
}

/// Refuses a name that AMQP 0-9-1 could not delete, because it removes line breaks from names.
pub(crate) fn single_line(name: String) -> Result<String, AddressError> {
    let has_break = name.contains(['\r', '\n']);
    (!has_break).then_some(name).ok_or(AddressError::LineBreak)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(address: &str) -> Result<Address, AddressError> {
        Address::parse(address.as_bytes())
    }

    #[test]
    fn version_2_decodes_segments() {
        for (address, exchange, key) in [
            ("/queues/a%20b+c%2fd", "", "a b+c/d"),
            ("/queues/%C3%A9:*", "", "é:*"),
            ("/exchanges/x", "x", ""),
            ("/exchanges/x/", "x", ""),
            ("/exchanges/x%2Fy/a.%23", "x/y", "a.#"),
        ] {
            let route = parse_v2(address.as_bytes()).unwrap();
            assert_eq!((&*route.exchange, &*route.key), (exchange, key));
        }
    }

    #[test]
    fn version_1_decodes_only_slashes() {
        let exchange = |name: &str, key: Option<&str>| Address::ExchangeV1 {
            name: name.into(),
            key: key.map(Into::into),
        };
        for (address, expected) in [
            ("a%2Fb%20 é", Address::DeclaredQueue("a/b%20 é".into())),
            ("/queue/q", Address::DeclaredQueue("q".into())),
            ("/amq/queue/q", Address::Queue("q".into())),
            ("/queue", exchange("", None)),
            ("/exchange/x", exchange("x", None)),
            ("/exchange/x/", exchange("x", None)),
            ("/exchange/x/a.#", exchange("x", Some("a.#"))),
            ("/topic/a.*", exchange("amq.topic", Some("a.*"))),
        ] {
            assert_eq!(parse(address), Ok(expected));
            assert!(parse_v2(address.as_bytes()).is_err(), "{address}");
        }
    }

    #[test]
    fn malformed_addresses_are_refused() {
        let check = |error, addresses: &[&str]| {
            for address in addresses {
                assert_eq!(parse(address), Err(error), "{address}");
            }
        };
        check(
            AddressError::NotEncoded,
            &["/queues/a b", "/queues/a/b", "/queues/#", "/queues/é"],
        );
        check(
            AddressError::NotEncoded,
            &["/queues/%2", "/queues/%zz", "/exchanges/x/k/more"],
        );
        check(
            AddressError::DefaultExchange,
            &["/exchanges/", "/exchanges//q", "/exchanges/amq%2Edefault/q"],
        );
        check(
            AddressError::UnknownFormat,
            &["", "/", "a/b", "/queues/", "/queue/", "/exchange//q"],
        );
        check(
            AddressError::UnknownFormat,
            &["/topic", "/exchange/x/k/more", "/amq/queue/a/b"],
        );
        check(AddressError::NotUtf8, &["/queues/%FF"]);
        check(AddressError::LineBreak, &["a\nb"]);
    }

    #[test]
    fn length_is_limited_after_decoding() {
        for prefix in ["", "/queues/", "/exchanges/", "/exchanges/x/", "/topic/"] {
            let of_length = |length| parse(&format!("{prefix}{}", "%2F".repeat(length)));
            assert!(of_length(NAME_MAX).is_ok());
            assert_eq!(of_length(NAME_MAX + 1), Err(AddressError::TooLong));
        }
    }

    #[test]
    fn queue_address_round_trips() {
        let name: String = ('\0'..='\u{9f}').collect();
        assert_eq!(parse(&queue_address(&name)), Ok(Address::Queue(name)));
    }
}
