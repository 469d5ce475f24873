//! Finds the forms in a parameter that nodes of earlier releases cannot parse. Such a node would
//! not run the link, although it may own it.
//!
//! It reads the raw value, because the parsed one has lost the spelling.

use serde_json::Value;
use warren_model::FeatureLevel;

/// Names a part of a valid shovel, upstream or set that needs a higher feature level than `level`.
#[must_use]
pub fn unsupported_form(value: &Value, level: FeatureLevel) -> Option<&'static str> {
    let has_protocol = !value["protocol"].is_null()
        || ["src-protocol", "dest-protocol"]
            .iter()
            .any(|key| value[key] == "amqp10");
    if has_protocol && level < FeatureLevel::AMQP_1_0_LINKS {
        return Some("the choice of protocol");
    }
    newer_form(value).filter(|_| level < FeatureLevel::LINK_PROGRESS)
}

/// Names a key or spelling in a valid shovel, upstream or set that needs feature level 9.
fn newer_form(value: &Value) -> Option<&'static str> {
    match value.as_array() {
        Some(members) => members.iter().find_map(newer_form),
        None => value
            .as_object()?
            .iter()
            .find_map(|(key, value)| of_field(key, value)),
    }
}

fn of_field(key: &str, value: &Value) -> Option<&'static str> {
    match key {
        _ if value.is_null() => None,
        "keep-route" => Some("keep-route"),
        "dest-keep-route" => Some("dest-keep-route"),
        "max-hops" if value == 0 => Some("max-hops 0"),
        "expires" if value == 0 => Some("expires 0"),
        "uri" | "src-uri" | "dest-uri" => {
            let uris = value
                .as_array()
                .map_or(std::slice::from_ref(value), Vec::as_slice);
            uris.iter().filter_map(Value::as_str).find_map(of_uri)
        }
        "publish-properties" | "dest-publish-properties" => newer_form(value),
        _ => value.is_f64().then_some("a number with a fraction"),
    }
}

fn of_uri(uri: &str) -> Option<&'static str> {
    let is_tls = uri.starts_with("amqps://");
    if !is_tls && !uri.starts_with("amqp://") {
        return Some("a scheme in upper case");
    }
    let pairs = uri.split_once('?')?.1.split('&');
    let mut seen = Vec::new();
    pairs.filter(|pair| !pair.is_empty()).find_map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        // Older nodes use the last value instead of the first.
        if seen.contains(&key) {
            return Some("a repeated URI option");
        }
        seen.push(key);
        of_option(key, &super::uri::decode(value).ok()?, is_tls)
    })
}

fn of_option(key: &str, value: &str, is_tls: bool) -> Option<&'static str> {
    let is_one_of = |names: [&str; 2]| names.iter().any(|name| value.eq_ignore_ascii_case(name));
    match key {
        "shared_connection" => Some("shared_connection"),
        "depth" => Some("depth"),
        "password" => Some("password"),
        "customize_hostname_check" => Some("customize_hostname_check"),
        "connection_timeout" if value.parse() == Ok(0) => Some("connection_timeout=0"),
        "channel_max" if value.parse() == Ok(1) => Some("channel_max=1"),
        "auth_mechanism" if !is_one_of(["plain", "external"]) => Some("this auth_mechanism"),
        "verify" if value == "verify_peer" => None,
        "verify" | "cacertfile" | "certfile" | "keyfile" | "server_name_indication" if !is_tls => {
            Some("a TLS option without amqps://")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn amqp10_needs_its_feature_level() {
        for key in ["protocol", "src-protocol", "dest-protocol"] {
            let value = json!({key: "amqp10"});
            assert!(unsupported_form(&value, FeatureLevel::LINK_PROGRESS).is_some());
            assert_eq!(unsupported_form(&value, FeatureLevel::AMQP_1_0_LINKS), None);
        }
    }

    #[test]
    fn forms_that_older_nodes_parse_pass() {
        let value = json!({
            "src-uri": "amqps://h?auth_mechanism=EXTERNAL&verify=verify_none&channel_max=2",
            "dest-uri": ["amqp://", "amqp://h?verify=verify_peer&connection_timeout=5"],
            "reconnect-delay": 0, "src-queue-args": {"x": 0.5}, "dest-keep-route": null,
        });
        assert_eq!(newer_form(&value), None);
    }

    #[test]
    fn forms_that_older_nodes_refuse_are_named() {
        for query in [
            "shared_connection=a",
            "depth=2",
            "password=p",
            "customize_hostname_check=https",
            "connection_timeout=0",
            "channel_max=%31",
            "auth_mechanism=amqp_auth_mechanisms:plain",
            "auth_mechanism=plain&auth_mechanism=external",
            "verify=verify_none",
        ] {
            let value = json!({"dest-uri": ["amqp://", format!("amqp://h?heartbeat=1&{query}")]});
            assert!(newer_form(&value).is_some(), "{query}");
        }
        for value in [
            json!({"uri": "AMQP://h"}),
            json!({"keep-route": false}),
            json!({"dest-keep-route": true}),
            json!({"reconnect-delay": 0.5}),
            json!({"dest-publish-properties": {"priority": 1.5}}),
            json!([{"upstream": "u"}, {"expires": 0}]),
            json!({"max-hops": 0}),
        ] {
            assert!(newer_form(&value).is_some(), "{value}");
        }
    }
}
