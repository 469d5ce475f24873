//! The handler that `warrenctl queue await-settled` polls.

use super::scan::find_queue;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::queues::SettledStatus;
use warren_node::browse::{self, QueueMark};

/// Reports whether the messages before the parameter `mark` are finished. Without it, marks the
/// current end of the queue.
pub(crate) async fn get(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<SettledStatus>, Error> {
    let queue = find_queue(&node, &login, &vhost, &name, false).await?;
    let mark = parameters.get("mark").map(parse_mark).transpose()?;
    let (mark, unfinished_max) = browse::unfinished_before(node.admin(), queue, mark).await?;
    Ok(Json(SettledStatus {
        mark: mark.to_string(),
        settled: unfinished_max == 0,
        unfinished_max,
        publish_time_max_ms: browse::publish_time_max(node.admin()).as_millis() as u64,
    }))
}

fn parse_mark(text: &str) -> Result<QueueMark, Error> {
    QueueMark::parse(text)
        .ok_or_else(|| Error::bad_request("invalid mark; use one from an earlier response"))
}
