//! Builds the base URL, path segments and query string of API requests.

use percent_encoding::utf8_percent_encode;
use warren_model::URL_ESCAPED;

use crate::address_list::split_login;
use crate::failure::Failure;

/// Normalizes `address` to scheme, host and port. A bare `host:port` means HTTP.
pub(super) fn base_url(address: &str) -> Result<String, Failure> {
    // A login in the address must not appear in messages.
    let (_, address) = split_login(address);
    let trimmed = || address.trim_end_matches('/').to_owned();
    match address.split_once("://") {
        None if !address.is_empty() => Ok(format!("http://{}", trimmed())),
        Some(("http" | "https", rest)) if !rest.is_empty() => Ok(trimmed()),
        Some(_) | None => Err(Failure::Config(format!(
            "'{address}' is not an HTTP address; use http://HOST:PORT or https://HOST:PORT in --url or WARREN_URL"
        ))),
    }
}

/// Appends the percent-encoded `query` to `address`.
pub(super) fn with_query(address: &str, query: &[(&str, &str)]) -> String {
    let pairs = query
        .iter()
        .map(|(name, value)| format!("{}={}", segment(name), segment(value)));
    let pairs: Vec<String> = pairs.collect();
    if pairs.is_empty() {
        address.to_owned()
    } else {
        format!("{address}?{}", pairs.join("&"))
    }
}

/// Encodes an exchange name as a path segment. The default exchange becomes `amq.default`, as in
/// RabbitMQ's API.
pub fn exchange_segment(name: &str) -> String {
    segment(if name.is_empty() { "amq.default" } else { name })
}

/// Encodes `name` as one path segment. Everything except unreserved characters is percent-encoded,
/// so `/` becomes `%2F`.
pub fn segment(name: &str) -> String {
    utf8_percent_encode(name, URL_ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn segment_encodes_reserved_characters() {
        assert_eq!(segment("/"), "%2F");
        assert_eq!(segment("a b/ü~.-_"), "a%20b%2F%C3%BC~.-_");
    }

    #[test]
    fn base_url_drops_a_login() {
        for address in ["http://u:hu@sh@node1:15672", "u:hush@node1:15672"] {
            assert_eq!(base_url(address).ok().unwrap(), "http://node1:15672");
        }
        let error = base_url("amqp://u:hush@node1").err().unwrap().to_string();
        assert!(error.contains("'amqp://node1'"), "{error}");
    }

    #[test]
    fn base_url_accepts_optional_scheme() {
        assert_eq!(
            base_url("127.0.0.1:15672"),
            Ok("http://127.0.0.1:15672".to_owned())
        );
        assert_eq!(
            base_url("http://node1:15672/"),
            Ok("http://node1:15672".to_owned())
        );
        assert_eq!(
            base_url("https://node1:15671"),
            Ok("https://node1:15671".to_owned())
        );
        for bad in ["ftp://node1", "http://", "https://", ""] {
            assert_eq!(
                base_url(bad).map_err(|failure| failure.exit_code()),
                Err(78),
                "{bad}"
            );
        }
    }

    #[test]
    fn queries_are_encoded() {
        assert_eq!(with_query("http://n/a", &[]), "http://n/a");
        assert_eq!(
            with_query("http://n/a", &[("k", "a b&c"), ("l", "/")]),
            "http://n/a?k=a%20b%26c&l=%2F"
        );
    }
}
