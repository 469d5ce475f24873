//! The handler that lists a queue's unacked messages with their holders. It requires the read permission.

use super::holders;
use super::scan::refuse_stream;
use crate::auth::access::{Access, HttpLogin};
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::queues::UnackedMessage;
use warren_node::browse;
use warren_queue::protocol::{UNACKED_LISTED_MAX, UnackedDelivery};

const DEFAULT_COUNT: u32 = 100;

/// Returns the messages that have been unacked for longest.
pub(crate) async fn list(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<Vec<UnackedMessage>>, Error> {
    let queue = browse::find_to_inspect(node.admin(), &login.principal, &vhost, &name).await?;
    refuse_stream(&node, &vhost, &name)?;
    let count = parameters
        .get("count")
        .map_or(Ok(DEFAULT_COUNT), str::parse);
    let Ok(count @ 1..=UNACKED_LISTED_MAX) = count else {
        let reason = format!("count must be an integer from 1 to {UNACKED_LISTED_MAX}");
        return Err(Error::bad_request(reason));
    };
    let messages = browse::unacked(node.admin(), queue, count).await?;
    let ids = messages.iter().map(|message| message.consumer).collect();
    let holders = holders::describe(&node, (&vhost, &access), ids).await;
    let row = |message: UnackedDelivery| {
        let holder = holders.get(&message.consumer).cloned().unwrap_or_default();
        UnackedMessage {
            age_ms: message.age_ms,
            delivery_count: message.delivery_count,
            payload_bytes: message.body_bytes,
            consumer: holder.consumer,
            connection: holder.connection,
            user: holder.user,
        }
    };
    Ok(Json(messages.into_iter().map(row).collect()))
}
