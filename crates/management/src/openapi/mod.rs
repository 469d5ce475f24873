//! The OpenAPI 3.0 description of the API, served at `GET /api/openapi.json`. It reveals nothing
//! about the cluster, so it requires no authentication.
//!
//! [`document`] builds it from the table of [`operations`] and the request and response
//! [`schemas`]. A test verifies that the table has exactly the router's paths and methods. Each
//! path parameter is a single percent-encoded segment.

pub(crate) mod operations;
mod schemas;

use crate::auth::rights::AccessRule;
use crate::server::extract::NodeState;
use axum::Json;
use operations::{OPERATIONS, Operation, ResponseKind};
use serde_json::{Map, Value, json};

/// Serves `/api/openapi.json`.
pub(crate) async fn document(node: NodeState) -> Json<Value> {
    let mut document = build_document();
    let prefix = &node.settings().http_path_prefix;
    if !prefix.is_empty() {
        document["servers"][0]["url"] = json!(prefix);
    }
    Json(document)
}

fn build_document() -> Value {
    let mut paths: Map<String, Value> = Map::new();
    for operation in OPERATIONS {
        let entry = paths
            .entry(operation.path)
            .or_insert_with(|| path_item(operation.path));
        entry[operation.method] = operation_json(operation);
    }
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "Warren's HTTP API",
            "description": "RabbitMQ's management API, plus Warren's extensions under /api/cluster, /api/ring and /api/routing. Any node responds for the whole cluster.",
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{"basic": []}, {"token": []}],
        "tags": tags(),
        "paths": paths,
        "components": {
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "token": {"type": "http", "scheme": "bearer"},
            },
            "parameters": schemas::listing_parameters(),
            "responses": schemas::responses(),
            "schemas": schemas::all(),
        },
    })
}

fn tags() -> Value {
    let mut names: Vec<&str> = Vec::new();
    for operation in OPERATIONS {
        if !names.contains(&operation.tag()) {
            names.push(operation.tag());
        }
    }
    names.iter().map(|name| json!({"name": name})).collect()
}

/// Builds the path item with the path parameters, which all methods share.
fn path_item(path: &str) -> Value {
    let names = path
        .split('/')
        .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameter_json = |name: &str| {
        json!({
            "name": name,
            "in": "path",
            "required": true,
            "schema": schemas::path_parameter_schema(name),
            "description": schemas::path_parameter_description(name),
        })
    };
    let parameters: Vec<Value> = names.map(parameter_json).collect();
    if parameters.is_empty() {
        json!({})
    } else {
        json!({"parameters": parameters})
    }
}

fn operation_json(operation: &Operation) -> Value {
    let mut object = json!({
        "operationId": operation.id(),
        "summary": operation.summary,
        "description": operation.access_rule.description(),
        "tags": [operation.tag()],
        "responses": responses_json(operation),
    });
    let mut parameters = schemas::query(operation);
    parameters.extend(schemas::sample_ranges(operation));
    if !parameters.is_empty() {
        object["parameters"] = parameters.into();
    }
    if let Some(body) = operation.body {
        object["requestBody"] = json!({
            "required": true,
            "content": {"application/json": {"schema": reference(body)}},
        });
    }
    if operation.access_rule == AccessRule::Public {
        object["security"] = json!([]);
    }
    object
}

fn reference(schema: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{schema}")})
}

fn responses_json(operation: &Operation) -> Value {
    let with_body = |description: &str, schema: Value| json!({"description": description, "content": {"application/json": {"schema": schema}}});
    let empty = |description: &str| json!({"description": description});
    let mut responses = match operation.response {
        ResponseKind::One(schema) => {
            json!({"200": with_body("The requested object", reference(schema))})
        }
        ResponseKind::Array(schema) => {
            let list = json!({"type": "array", "items": reference(schema)});
            json!({"200": with_body("All items", list)})
        }
        ResponseKind::List(schema) => {
            let list = json!({"type": "array", "items": reference(schema)});
            let page = json!({"allOf": [
                reference("Page"),
                {"type": "object", "required": ["items"], "properties": {"items": list}},
            ]});
            let either = json!({"oneOf": [list, page]});
            json!({"200": with_body("All items, or one page if page is specified", either)})
        }
        ResponseKind::Put => {
            let mut responses = json!({
                "201": empty("Created"),
                "204": empty("Already existed, and now matches the request"),
            });
            if let Some("NewQueue" | "NewExchange" | "NewPolicy") = operation.body {
                let headers = json!({"warren-without-effect": {
                    "description": "Comma-separated keys that are stored but have no effect",
                    "schema": {"type": "string"},
                }});
                for status in ["201", "204"] {
                    responses[status]["headers"] = headers.clone();
                }
            }
            responses
        }
        ResponseKind::Done => json!({"204": empty("Success")}),
        ResponseKind::Bound => json!({"201": {
            "description": "Binding created; the Location header identifies it",
            "headers": {"Location": {"schema": {"type": "string"}}},
        }}),
        ResponseKind::Imported => json!({
            "200": with_body("Report of the import (report) or of the dry run (dry_run)", reference("Imported")),
            "204": empty("All definitions were imported"),
        }),
        ResponseKind::Check => json!({
            "200": with_body("The check passed", reference("Passed")),
            "503": with_body("The check failed", reference("Failed")),
        }),
        ResponseKind::Metrics => json!({"200": {
            "description": "Metrics in the Prometheus text format",
            "content": {"text/plain": {"schema": {"type": "string"}}},
        }}),
    };
    if operation.access_rule != AccessRule::Public {
        responses["401"] = json!({"$ref": "#/components/responses/Refused"});
    }
    // Health checks define their own 503 response, which takes precedence over this default.
    responses["default"] = json!({"$ref": "#/components/responses/Error"});
    responses
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn operation_ids_are_unique() {
        let ids: BTreeSet<String> = OPERATIONS.iter().map(Operation::id).collect();
        assert_eq!(ids.len(), OPERATIONS.len());
    }

    #[test]
    fn references_resolve_and_all_schemas_are_used() {
        fn references<'a>(value: &'a Value, found: &mut BTreeSet<&'a str>) {
            match value {
                Value::Object(fields) => {
                    if let Some(Value::String(target)) = fields.get("$ref") {
                        found.insert(target);
                    }
                    fields.values().for_each(|inner| references(inner, found));
                }
                Value::Array(items) => items.iter().for_each(|inner| references(inner, found)),
                Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
            }
        }
        let document = build_document();
        let mut found = BTreeSet::new();
        references(&document, &mut found);
        assert!(found.len() > 20);
        for target in &found {
            let pointer = target.strip_prefix('#').unwrap();
            assert!(document.pointer(pointer).is_some(), "{target}");
        }
        for name in document["components"]["schemas"]
            .as_object()
            .unwrap()
            .keys()
        {
            let target = format!("#/components/schemas/{name}");
            assert!(
                found.contains(target.as_str()),
                "{name} is never referenced"
            );
        }
    }

    #[test]
    fn every_path_parameter_has_description() {
        for operation in OPERATIONS {
            for parameter in path_item(operation.path)["parameters"]
                .as_array()
                .into_iter()
                .flatten()
            {
                assert_ne!(
                    parameter["description"], "",
                    "{parameter} in {}",
                    operation.path
                );
            }
        }
    }
}
