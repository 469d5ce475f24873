//! Describes the API to its clients: the OpenAPI 3.0 document, and the `Allow` header of each path.
//! Both are built from the routes' declarations. They reveal nothing about the cluster, so they
//! require no authentication.

pub(crate) mod document;
mod parameters;

use crate::auth::rights::AccessRule::Public;
use crate::route::Consistency::Local;
use crate::route::ResponseKind::One;
use crate::route::schema::{Schema, array, object, table, text};
use crate::route::{Operation, Route, get};
use crate::server::extract::NodeState;
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderValue, Method, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use std::sync::{Arc, OnceLock};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/openapi.json", serve_document, Public, Local)
            .describe("Get this OpenAPI document", One(document_schema)),
    ]
}

/// The operations of a router.
pub(crate) struct Catalog {
    operations: Vec<Arc<Operation>>,
    /// The document as text, which is built for the first request.
    document: OnceLock<Bytes>,
}

impl Catalog {
    pub(crate) fn new(operations: Vec<Arc<Operation>>) -> Arc<Self> {
        let document = OnceLock::new();
        Arc::new(Self {
            operations,
            document,
        })
    }

    /// Returns the `Allow` header for one of the router's paths, or `None` if it is not an API
    /// path.
    pub(crate) fn allow_header(&self, path: &str) -> Option<HeaderValue> {
        let of_path = self
            .operations
            .iter()
            .filter(|operation| operation.path == path);
        let methods = of_path.map(|operation| match operation.method {
            Method::GET => "HEAD, GET".to_owned(),
            ref other => other.to_string(),
        });
        let methods = methods.reduce(|all, method| format!("{all}, {method}"))?;
        format!("{methods}, OPTIONS").parse().ok()
    }
}

async fn serve_document(
    State(node): NodeState,
    Extension(catalog): Extension<Arc<Catalog>>,
) -> impl IntoResponse {
    let build = || document::build(&catalog.operations, &node.settings().http_path_prefix);
    let text = catalog.document.get_or_init(|| build().to_string().into());
    ([(header::CONTENT_TYPE, "application/json")], text.clone())
}

fn document_schema() -> Schema {
    object()
        .field("openapi", text())
        .field("info paths components", table())
        .field("servers security tags", array(table()))
        .required("openapi info paths")
        .named("Document")
}
