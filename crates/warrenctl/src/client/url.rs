//! Addresses, paths and queries of requests.

use crate::failure::Failure;

/// `address` as scheme, host and port: a bare `host:port` is taken for HTTP.
pub(super) fn base_url(address: &str) -> Result<String, Failure> {
    let trimmed = || address.trim_end_matches('/').to_owned();
    match address.split_once("://") {
        None if !address.is_empty() => Ok(format!("http://{}", trimmed())),
        Some(("http" | "https", rest)) if !rest.is_empty() => Ok(trimmed()),
        Some(_) | None => Err(Failure::Config(format!(
            "'{address}' is no HTTP address; use http://HOST:PORT or https://HOST:PORT in --url or WARREN_URL"
        ))),
    }
}

/// An address with its query.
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

/// An exchange's name as one segment of a path, where the default exchange, which has none, is called as RabbitMQ's API calls it.
pub fn exchange_segment(name: &str) -> String {
    segment(if name.is_empty() { "amq.default" } else { name })
}

/// `name` as one segment of a path: everything but unreserved characters is percent-encoded, so `/` is `%2F`.
pub fn segment(name: &str) -> String {
    use std::fmt::Write as _;
    let mut encoded = String::with_capacity(name.len());
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_encodes_reserved_characters() {
        assert_eq!(segment("/"), "%2F");
        assert_eq!(segment("a b/ü~.-_"), "a%20b%2F%C3%BC~.-_");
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
