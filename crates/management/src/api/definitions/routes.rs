//! The routes for exports and imports.

use super::{export, import, schemas};
use crate::api::users::routes::FORCE;
use crate::auth::rights::AccessRule::Administrator;
use crate::route::Consistency::Linearizable;
use crate::route::ResponseKind::{Imported, One};
use crate::route::query::Query;
use crate::route::{Budget, Route, get, post};

const DOWNLOAD: Query = Query::text("download", "File name under which to save the response");
const IMPORT_OPTIONS: [Query; 5] = [
    Query::flag("dry_run", "Validate and report without applying any change"),
    Query::flag("report", "Return a report of the import"),
    Query::flag(
        "start_links",
        "Start the shovels and federation upstreams that are new, changed or have never run",
    ),
    Query::text("ignore", "Comma-separated kinds of definitions to skip"),
    FORCE,
];

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/all-configuration", export::export_cluster, Administrator, Linearizable)
            .describe("Export all definitions (legacy path)", One(schemas::exported_definitions))
            .query([DOWNLOAD])
            .budget(Budget::Definitions),
        post("/api/all-configuration", import::post, Administrator, Linearizable)
            .describe("Import definitions (legacy path)", Imported)
            .body(schemas::definitions)
            .query(IMPORT_OPTIONS)
            .budget(Budget::Definitions),
        get("/api/definitions", export::export_cluster, Administrator, Linearizable)
            .describe("Export all definitions", One(schemas::exported_definitions))
            .query([DOWNLOAD])
            .budget(Budget::Definitions),
        post("/api/definitions", import::post, Administrator, Linearizable)
            .describe("Import definitions", Imported)
            .body(schemas::definitions)
            .query(IMPORT_OPTIONS)
            .budget(Budget::Definitions),
        get("/api/definitions/{vhost}", export::export_vhost, Administrator, Linearizable)
            .describe("Export the definitions of a virtual host", One(schemas::exported_definitions))
            .query([DOWNLOAD])
            .budget(Budget::Definitions),
        post("/api/definitions/{vhost}", import::post, Administrator, Linearizable)
            .describe("Import definitions into a virtual host", Imported)
            .body(schemas::definitions)
            .query(IMPORT_OPTIONS)
            .budget(Budget::Definitions),
    ]
}
