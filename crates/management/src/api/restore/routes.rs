//! The routes that restore a backup.

use super::{abort, begin, check, end, finish, links, load};
use crate::auth::rights::AccessRule::Administrator;
use crate::route::Consistency::Linearizable;
use crate::route::ResponseKind::{Done, One};
use crate::route::query::Query;
use crate::route::schema::typed;
use crate::route::{Budget, Route, post};
use warren_api_types::restore::RestoreTargets;

const OPTIONS: [Query; 4] = [
    Query::flag(
        "isolated",
        "In a check, derive the settings from the given definitions alone",
    ),
    Query::flag(
        "append",
        "Add to queues that have messages, and keep them in service",
    ),
    Query::flag("restart_ttl", "Count TTLs and retention from the restore"),
    Query::flag(
        "ignore_max_bytes",
        "Load messages into blocked virtual hosts",
    ),
];

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    let steps = [
        post("/api/restores/{id}/check", check, Administrator, Linearizable)
            .describe("Get the conflicts and the progress of a restore", One(typed::<RestoreTargets>)),
        post("/api/restores/{id}/begin", begin, Administrator, Linearizable)
            .describe("Claim queues for a restore", One(typed::<RestoreTargets>)),
        post("/api/restores/{id}/load", load, Administrator, Linearizable)
            .describe("Load messages into claimed queues", Done),
        post("/api/restores/{id}/finish", finish, Administrator, Linearizable)
            .describe("Put loaded queues into service", Done),
        post("/api/restores/{id}/links", links::restore, Administrator, Linearizable)
            .describe("Restore the progress of imported shovels and upstreams", Done),
        post("/api/restores/{id}/end", end, Administrator, Linearizable)
            .describe("Import the last definitions of a restore, and clear its progress", Done),
    ];
    let abort = post("/api/restores/abort", abort, Administrator, Linearizable)
        .describe("End an abandoned restore of a queue, and keep its messages", Done);
    let all = steps.into_iter().map(|step| step.query(OPTIONS)).chain([abort]);
    all.map(|route| route.budget(Budget::Frames)).collect()
}
