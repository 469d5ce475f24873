//! The syntax of the settings of WebSocket listeners, which the server and the conversion of RabbitMQ's
//! configuration share.

/// Whether `text` is an absolute path that needs no escaping.
pub fn is_path(text: &str) -> bool {
    text.starts_with('/') && consists_of(text, "/-._~")
}

/// Whether `text` is `*`, or an origin as browsers send it, such as `https://example.org:8443`.
pub fn is_origin_pattern(text: &str) -> bool {
    let is_origin = |(scheme, host)| consists_of(scheme, "+-.") && consists_of(host, "-._:[]");
    text == "*" || text.split_once("://").is_some_and(is_origin)
}

fn consists_of(text: &str, punctuation: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    !text.is_empty() && text.chars().all(is_allowed)
}
