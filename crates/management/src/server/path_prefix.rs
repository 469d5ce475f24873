//! Serves the routes under `http.path_prefix`, for a proxy that gives Warren one part of a site.
//!
//! The routes stay available without the prefix, so that probes, Prometheus and `warrenctl` reach a
//! node directly without knowing it.

use axum::http::Uri;
use axum::http::uri::PathAndQuery;

/// How a request's path relates to the prefix.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Prefixed {
    /// The path is not under the prefix.
    No,
    /// The path is the prefix without a final slash. The UI's relative links need that slash.
    Bare,
    /// The path is under the prefix, and this is the URI without it.
    Stripped(Uri),
}

/// The extension of a request whose path had the prefix.
#[derive(Clone, Copy)]
pub(crate) struct HadPrefix;

pub(crate) fn strip(prefix: &str, uri: &Uri) -> Prefixed {
    let target = uri.path_and_query().map_or("", PathAndQuery::as_str);
    match target.strip_prefix(prefix).filter(|_| !prefix.is_empty()) {
        Some(_) if uri.path() == prefix => Prefixed::Bare,
        Some(rest) if rest.starts_with('/') => {
            let mut parts = uri.clone().into_parts();
            parts.path_and_query = rest.parse().ok();
            Uri::from_parts(parts).map_or(Prefixed::No, Prefixed::Stripped)
        }
        Some(_) | None => Prefixed::No,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_matches_whole_segments_only() {
        let stripped = |uri: &str| Prefixed::Stripped(uri.parse().unwrap());
        for (prefix, uri, expected) in [
            (
                "/mq",
                "/mq/api/queues/%2F?a=b",
                stripped("/api/queues/%2F?a=b"),
            ),
            ("/a/b", "/a/b/", stripped("/")),
            ("/mq", "/mq?x", Prefixed::Bare),
            ("/mq", "/mqtt/api", Prefixed::No),
            ("/mq", "/api/mq", Prefixed::No),
            ("", "/", Prefixed::No),
        ] {
            assert_eq!(strip(prefix, &uri.parse().unwrap()), expected, "{uri}");
        }
    }
}
