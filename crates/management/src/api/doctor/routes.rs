//! The route of the doctor.

use crate::auth::rights::AccessRule::User;
use crate::route::Consistency::Local;
use crate::route::ResponseKind::One;
use crate::route::query::Query;
use crate::route::schema::typed;
use crate::route::{Route, get};
use warren_api_types::doctor::Diagnosis;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/doctor", super::get, User, Local)
            .describe("List the cluster's problems with their remedies, most severe first", One(typed::<Diagnosis>))
            .query([Query::text("vhost", "Examine only the queues and exchanges of this virtual host")]),
    ]
}
