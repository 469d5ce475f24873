//! The routes for exports, imports and plans.

use super::{export, import, plan, schemas};
use crate::api::users::routes::FORCE;
use crate::auth::rights::AccessRule::{Administrator, Vhost};
use crate::route::Consistency::Linearizable;
use crate::route::ResponseKind::{Imported, One};
use crate::route::query::Query;
use crate::route::schema::typed;
use crate::route::{Budget, Route, get, post};
use warren_api_types::plan::{AppliedPlan, DefinitionsPlan};

const DOWNLOAD: Query = Query::text("download", "File name under which to save the response");
const PRUNE: Query = Query::flag("prune", "Remove the objects that the file lacks");
const MATCH: Query = Query::text(
    "match",
    "Prune only names that match this regular expression",
);
const KEEP: Query = Query::text(
    "keep",
    "Prune no name that matches this regular expression, and no binding from or to one; may be repeated",
);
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
        get("/api/definitions/{vhost}", export::export_vhost, Vhost, Linearizable)
            .describe("Export the definitions of a virtual host; only administrators get its parameters", One(schemas::exported_definitions))
            .query([DOWNLOAD])
            .budget(Budget::Definitions),
        post("/api/definitions/{vhost}", import::post, Administrator, Linearizable)
            .describe("Import definitions into a virtual host", Imported)
            .body(schemas::definitions)
            .query(IMPORT_OPTIONS)
            .budget(Budget::Definitions),
        post("/api/definitions/{vhost}/plan", plan::plan, Vhost, Linearizable)
            .describe("Compare a virtual host with a definitions file", One(typed::<DefinitionsPlan>))
            .body(schemas::definitions)
            .query([PRUNE, MATCH, KEEP])
            .budget(Budget::Definitions),
        post("/api/definitions/{vhost}/apply", plan::apply, Vhost, Linearizable)
            .describe("Make a virtual host match a definitions file atomically; an outdated plan or a loss returns 409", One(typed::<AppliedPlan>))
            .body(schemas::definitions)
            .query([
                PRUNE,
                MATCH,
                KEEP,
                Query::text("plan", "Apply only the plan with this id"),
                Query::flag("allow_loss", "Apply even if messages are lost, queues with consumers are deleted, or objects outside match lose settings"),
            ])
            .budget(Budget::Definitions),
    ]
}
