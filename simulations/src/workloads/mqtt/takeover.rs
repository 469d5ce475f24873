//! Connections with one client id replace each other, and each replaced one then tries to publish.

use crate::client::ClientError;
use crate::client::mqtt::{Connect, Message, MqttClient, Request};
use crate::client::socket::RESPONSE_TIMEOUT;
use crate::invariants::mqtt;
use crate::oracle::Oracle;
use crate::workloads::WorkloadContext;
use crate::workloads::rounds::Round;

pub(super) async fn run(ctx: &mut WorkloadContext, round: &Round) {
    let (id, mut current, mut has_rival) = (&round.name, None, false);
    let message = |qos| Message {
        topic: format!("{id}/late"),
        number: 1,
        qos,
        retain: false,
    };
    while round.is_open() {
        let connect = Connect {
            clean_start: ctx.chance(0.5),
            // The queues of these sessions expire while others resume or replace them.
            session_expiry_s: *ctx.pick(&[0, 0, 1]),
            has_rival,
            ..Connect::clean(id, super::any_version(ctx))
        };
        let node = ctx.any_node();
        let Some(mut client) = super::connect(ctx, node, &connect).await else {
            has_rival = true;
            continue;
        };
        if ctx.chance(0.5) {
            // The takeover must also cope with a queue, or with its pending declare.
            let (id, filter, qos) = (1, &*format!("{id}/idle"), *ctx.pick(&[0, 1]));
            let _ = client.send(Request::Subscribe { id, filter, qos }).await;
        }
        if let Some(replaced) = current.replace(client) {
            let (oracle, message) = (ctx.oracle.clone(), message(*ctx.pick(&[1, 2])));
            // A node that is cut off may respond only after its fault.
            tokio::task::spawn_local(publish_late(oracle, id.clone(), replaced, message));
        }
        ctx.think().await;
        ctx.pause_before_retry().await;
    }
}

/// Publishes on a replaced connection, which the server must close instead of acknowledging that.
async fn publish_late(oracle: Oracle, id: String, mut client: MqttClient, message: Message) {
    let publish = Request::Publish {
        id: 2,
        is_duplicate: false,
        message: &message,
    };
    // The socket may be closed already.
    let _ = client.send(publish).await;
    loop {
        match client.receive(RESPONSE_TIMEOUT).await {
            Ok(Some(packet)) => {
                oracle.report_if_failed(mqtt::NAME, mqtt::check_replaced(&id, &packet))
            }
            Ok(None) => return client.check_error("takeover", &ClientError::TimedOut),
            Err(_) => return,
        }
    }
}
