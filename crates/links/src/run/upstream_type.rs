//! Finds out whether an upstream exchange gives each message to only one of its bindings. A link's
//! binding would then take messages from the upstream's own queues, instead of copying them.
//!
//! If the upstream does not reveal the type, it is assumed to be that of the local exchange.

use super::{Task, exchange_type};
use crate::client::Connection;
use crate::status::Failure;
use warren_routing::{DELAYED, picks_one_binding};

const PICKS_ONE: &str = "gives each message to only one binding, so the link would take messages from the upstream's queues; federate a fanout exchange in front of it, or its queues";
const MAY_PICK_ONE: &str = "may give each message to only one binding, as the local exchange does, and the upstream does not tell its type; let the link's login configure it, or federate a local fanout exchange instead";

/// Returns why the link must not bind to its upstream exchange, if that picks one binding. A missing
/// one would be declared like the local exchange.
pub(super) async fn objection(
    task: &Task,
    upstream: &mut Connection,
    upstream_vhost: &str,
) -> Result<Option<&'static str>, Failure> {
    let id = &task.id;
    let here = |vhost: &str, name: &str| {
        let table = task.host.table();
        let exchange = table.exchange(vhost, name)?;
        let picks_one = picks_one_binding(exchange.kind, exchange.arguments);
        Some((picks_one, exchange.kind, exchange.durable))
    };
    // Without the local exchange, the link is about to be removed.
    let (assumed, local_kind, durable) = here(&id.vhost, &id.name).unwrap_or_default();
    if task.is_own_cluster(upstream) {
        let found = here(upstream_vhost, &id.upstream_name);
        return Ok(found
            .map_or(assumed, |(picks_one, ..)| picks_one)
            .then_some(PICKS_ONE));
    }
    if !upstream.has_exchange(&id.upstream_name).await? {
        return Ok(assumed.then_some(PICKS_ONE));
    }
    // The two exchanges are usually alike, and the upstream then logs no refusal.
    let probed = exchange_type::probe(upstream, &id.upstream_name, (local_kind, durable)).await?;
    // A delayed-message exchange routes like the type in its arguments.
    Ok(match probed.kind.filter(|kind| kind != DELAYED) {
        Some(kind) => picks_one_binding(&kind, &[]).then_some(PICKS_ONE),
        None => assumed.then_some(MAY_PICK_ONE),
    })
}
