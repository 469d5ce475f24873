//! Checks the `serves-again` invariant: soon after the last fault, each node must accept declares,
//! and route, confirm and deliver a message.
//!
//! One probe client runs for each node.

use crate::client::{Client, ClientError, Event};
use crate::cluster::Cluster;
use crate::options::node_name;
use crate::oracle::{Oracle, Phase};
use std::time::Duration;

/// Time after the last fault within which every node must serve clients.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A new consumer's larger message may wait behind frozen consumers, which the freeze workload checks.
const BODY_BYTES_MAX: usize = 256;

/// Returns the timeline name of a node's probe.
pub(crate) fn host(node: usize) -> String {
    format!("p{}", node + 1)
}

/// Waits until all faults have ended, then probes the node until it serves clients.
pub(crate) async fn run(oracle: Oracle, cluster: Cluster, node: usize) {
    while oracle.phase() < Phase::Healing {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    if !cluster.members().contains(&node) {
        return;
    }
    let healed = oracle.now();
    for attempt in 0.. {
        let last_error = match round_trip(&oracle, node, attempt).await {
            Ok(None) => break,
            Ok(Some(why)) => why,
            Err(failure) => failure.to_string(),
        };
        if oracle.now() > healed + RECOVERY_TIMEOUT {
            oracle.report_violation(
                "serves-again",
                format_args!(
                    "{} is not serving {RECOVERY_TIMEOUT:?} after the last fault: {last_error}",
                    node_name(node)
                ),
            );
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    oracle.mark_served(node);
    oracle.record(
        &host(node),
        format_args!(
            "{} serves again after {:?}",
            node_name(node),
            oracle.now().saturating_sub(healed)
        ),
    );
}

/// Sends one message through the node. Returns a description of the problem, or `None` on success.
async fn round_trip(
    oracle: &Oracle,
    node: usize,
    attempt: u32,
) -> Result<Option<String>, ClientError> {
    let mut client = Client::connect(oracle, &host(node), node, 0, None).await?;
    let queue = format!("probe.{}.{attempt}", node + 1);
    client.declare_queue(&queue, true, false).await?;
    client
        .bind(&queue, "amq.topic", &format!("{queue}.*"))
        .await?;
    oracle
        .state()
        .messages
        .register_exchange("amq.topic", "topic");
    client.confirm().await?;
    let key = format!("{queue}.x");
    client.skip_bodies_above(BODY_BYTES_MAX);
    match client.publish_and_wait("amq.topic", &key).await? {
        (false, true) => {}
        (returned, ok) => {
            return Ok(Some(format!(
                "a publish was {}",
                if returned {
                    "returned"
                } else if ok {
                    "confirmed"
                } else {
                    "refused"
                }
            )));
        }
    }
    client.consume(&queue, 1).await?;
    loop {
        match client.next_event(RECOVERY_TIMEOUT).await? {
            Some(Event::Delivered(got)) => {
                client.check_delivery(&queue, &got);
                client.ack(got.tag, false).await?;
                client.delete_queue(&queue).await?;
                client.close().await?;
                return Ok(None);
            }
            Some(_) => {}
            None => return Ok(Some("a confirmed message was not delivered".into())),
        }
    }
}
