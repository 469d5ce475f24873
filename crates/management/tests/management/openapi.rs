//! Tests that the OpenAPI document lists exactly the router's operations.

use crate::common::ready;
use std::collections::{BTreeMap, BTreeSet};

type Operations = BTreeSet<(String, String)>;

/// Extracts the router's operations from its `Debug` output, the only place where axum exposes
/// them. That output maps route ids to paths, and to the methods of their `Allow` headers.
fn router_operations(router: &axum::Router) -> Operations {
    let debug_output = format!("{router:?}");
    let (debug_output, _) = debug_output.split_once(", fallback_router: ").unwrap();
    let methods =
        regex::Regex::new(r#"RouteId\((\d+)\): [^"]*allow_header: Bytes\(b"([A-Z,]+)"\)"#).unwrap();
    let methods: BTreeMap<&str, &str> = methods
        .captures_iter(debug_output)
        .map(|found| {
            (
                found.get(1).unwrap().as_str(),
                found.get(2).unwrap().as_str(),
            )
        })
        .collect();
    let paths = regex::Regex::new(r#"RouteId\((\d+)\): "([^"]+)""#).unwrap();
    let mut operations = Operations::new();
    for found in paths.captures_iter(debug_output) {
        // OpenAPI writes a wildcard parameter like any other parameter.
        let path = found[2].replace("{*", "{");
        // The management UI's files are not part of the API.
        if path == "/" || path == "/web/{file}" || path.starts_with("/js/") {
            continue;
        }
        for method in methods[&found[1]]
            .split(',')
            .filter(|method| *method != "HEAD")
        {
            operations.insert((method.to_lowercase(), path.clone()));
        }
    }
    operations
}

#[tokio::test(flavor = "multi_thread")]
async fn openapi_document_matches_router() {
    let api = ready().await.authorized(None);
    let document = api.get("openapi.json").await;
    let mut documented = Operations::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for method in item
            .as_object()
            .unwrap()
            .keys()
            .filter(|key| *key != "parameters")
        {
            documented.insert((method.clone(), path.clone()));
        }
    }
    let routed = router_operations(&warren_management::router(api.node.clone()));
    assert!(routed.len() > 100, "{routed:?}");
    let undocumented: Vec<_> = routed.difference(&documented).collect();
    assert!(
        undocumented.is_empty(),
        "routed but not documented: {undocumented:?}"
    );
    let unrouted: Vec<_> = documented.difference(&routed).collect();
    assert!(
        unrouted.is_empty(),
        "documented but not routed: {unrouted:?}"
    );
}
