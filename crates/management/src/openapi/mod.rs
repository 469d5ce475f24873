//! The API's description, in the form of OpenAPI 3.0: `GET /api/openapi.json`, without a login,
//! since it tells nothing of the cluster.
//!
//! Flow: [`document`] makes it of a table of operations ([`operations`]) and of the shapes of bodies and answers ([`schemas`]). Invariant, which a test
//! keeps: the table has exactly the router's paths and methods. Names in a path are one segment, percent-encoded.

pub(crate) mod operations;
mod schemas;

use crate::rights::AccessRule;
use axum::Json;
use operations::{OPERATIONS, Operation, ResponseKind};
use serde_json::{Map, Value, json};

/// The document at `/api/openapi.json`.
pub(crate) async fn document() -> Json<Value> {
    Json(build_document())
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
            "description": "RabbitMQ's management API, and what Warren has besides under /api/cluster, /api/ring and /api/routing. Any node answers for the whole cluster.",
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

/// The part common to all methods of a path: the names in it.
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
    let parameters = schemas::query(operation);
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
            json!({"200": with_body("What is asked for", reference(schema))})
        }
        ResponseKind::Array(schema) => {
            let list = json!({"type": "array", "items": reference(schema)});
            json!({"200": with_body("All of them", list)})
        }
        ResponseKind::List(schema) => {
            let list = json!({"type": "array", "items": reference(schema)});
            let page = json!({"allOf": [
                reference("Page"),
                {"type": "object", "required": ["items"], "properties": {"items": list}},
            ]});
            let either = json!({"oneOf": [list, page]});
            json!({"200": with_body("All of them, or, if a page is asked for, that page", either)})
        }
        ResponseKind::Put => {
            let mut responses = json!({
                "201": empty("It is new"),
                "204": empty("It was there; it is now as asked"),
            });
            if let Some("NewQueue" | "NewExchange" | "NewPolicy") = operation.body {
                let headers = json!({"warren-without-effect": {
                    "description": "What of it is kept and has no effect, divided by commas",
                    "schema": {"type": "string"},
                }});
                for status in ["201", "204"] {
                    responses[status]["headers"] = headers.clone();
                }
            }
            responses
        }
        ResponseKind::Done => json!({"204": empty("Done")}),
        ResponseKind::Bound => json!({"201": {
            "description": "It is bound; Location says where the binding is found",
            "headers": {"Location": {"schema": {"type": "string"}}},
        }}),
        ResponseKind::Imported => json!({
            "200": with_body("What is declared, or would be if it was only tried (report, dry_run)", reference("Imported")),
            "204": empty("All of it is declared"),
        }),
        ResponseKind::Check => json!({
            "200": with_body("The check has passed", reference("Passed")),
            "503": with_body("The check has failed", reference("Failed")),
        }),
        ResponseKind::Metrics => json!({"200": {
            "description": "Prometheus' text form",
            "content": {"text/plain": {"schema": {"type": "string"}}},
        }}),
    };
    if operation.access_rule != AccessRule::Public {
        responses["401"] = json!({"$ref": "#/components/responses/Refused"});
    }
    // A check that has failed says so with 503 itself.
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
            assert!(found.contains(target.as_str()), "{name} is used nowhere");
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
