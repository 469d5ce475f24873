//! The route that creates a backup.

use crate::auth::rights::AccessRule::Administrator;
use crate::route::Consistency::Linearizable;
use crate::route::ResponseKind::Frames;
use crate::route::query::Query;
use crate::route::{Budget, Route, post};

const OPTIONS: [Query; 4] = [
    Query::flag(
        "follow",
        "Send the next instant of a continuous backup, which the JSON body describes",
    ),
    Query::flag("ttls", "Has no effect: a backup always includes the TTLs"),
    Query::text(
        "vhost",
        "Include only the definitions and messages of this virtual host",
    ),
    Query::text(
        "queue",
        "Include only this queue and its messages; requires vhost",
    ),
];

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        post("/api/backup", super::create, Administrator, Linearizable)
            .describe("Create a backup of the definitions and messages", Frames)
            .query(OPTIONS)
            .budget(Budget::Definitions),
    ]
}
