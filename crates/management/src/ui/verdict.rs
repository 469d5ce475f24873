//! `GET /api/cluster/verdict`: the cluster's availability, which the UI shows above every view.
//!
//! Every open tab polls this route. Unlike the doctor, it does not examine queues or connections.

use crate::api::cluster::availability::Availability;
use crate::api::doctor;
use crate::auth::access::Access;
use crate::server::extract::NodeState;
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::doctor::Verdict;

pub(crate) async fn get(
    State(node): NodeState,
    Extension(access): Extension<Access>,
) -> Json<Verdict> {
    let cluster = Availability::observe_after_elections(&node).await;
    let mut verdict = doctor::verdict(&node, &cluster);
    if !access.is_monitor() {
        // The findings can contain the addresses, files and resource usage of nodes.
        verdict.findings.clear();
    }
    Json(verdict)
}
