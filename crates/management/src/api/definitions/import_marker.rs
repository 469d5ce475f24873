//! The value of the global parameter that records the import of a definitions file.
//!
//! Shovels and upstreams start with commands that follow the import. The marker lists them until they
//! have started, so that a node can complete an import which a crash has interrupted.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use warren_model::command::ParameterKey;

/// The field that lists the links to start, each as its virtual host, component and name.
const STARTING: &str = "starting";

/// Returns the marker of an import of `file` by `node`, which has yet to start these links.
pub(super) fn encode<'a>(
    file: &str,
    node: &str,
    starting: impl IntoIterator<Item = &'a ParameterKey>,
) -> String {
    let mut marker = json!({"file": file, "node": node});
    let as_list = |key: &ParameterKey| json!([key.vhost, key.component, key.name]);
    let starting: Vec<Value> = starting.into_iter().map(as_list).collect();
    if !starting.is_empty() {
        marker[STARTING] = starting.into();
    }
    marker.to_string()
}

/// Returns the links that have yet to start. An administrator may have set the marker to any value.
pub(super) fn pending_links(marker: &str) -> BTreeSet<ParameterKey> {
    let marker: Value = serde_json::from_str(marker).unwrap_or_default();
    let listed: Vec<(String, String, String)> =
        serde_json::from_value(marker[STARTING].clone()).unwrap_or_default();
    let to_key = |(vhost, component, name)| ParameterKey {
        vhost,
        component,
        name,
    };
    listed.into_iter().map(to_key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_lists_only_the_links_that_were_encoded() {
        let starting = BTreeSet::from([ParameterKey {
            vhost: "/".to_owned(),
            component: "shovel".to_owned(),
            name: "a".to_owned(),
        }]);
        assert_eq!(pending_links(&encode("f", "n", &starting)), starting);
        assert_eq!(encode("f", "n", []), r#"{"file":"f","node":"n"}"#);
        for other in [r#"{"file":"f"}"#, r#"{"starting":[1]}"#, "7", ""] {
            assert_eq!(pending_links(other), BTreeSet::new(), "{other}");
        }
    }
}
