//! The modest tenant. Each node has one of its clients, which keeps connecting, declaring a queue, and
//! sending a few small messages to itself.

use super::connection::{Connection, Interruption, Progress};
use crate::invariants::ISOLATION;
use crate::options::node_name;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp091::Table;
use warren_amqp091_client::{FRAME_MAX, request};

const VHOST: &str = "modest";
const MESSAGES_PER_ROUND: u8 = 20;
const BODY_BYTES_MAX: usize = 1000;
/// Short enough that a block of one review interval is noticed.
const PAUSE: Duration = Duration::from_millis(30);

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext, node: usize) {
    if !super::create_vhost(ctx, node, VHOST).await {
        return;
    }
    while !ctx.oracle.is_stopping() {
        if let Err(interruption) = run_round(ctx, node).await {
            let description =
                format_args!("the modest tenant at {} {interruption}", node_name(node));
            return ctx.oracle.report_violation(ISOLATION, description);
        }
    }
}

async fn run_round(ctx: &mut WorkloadContext, node: usize) -> Progress {
    let (queue, mut connection) = (ctx.host.clone(), Connection::open(node, VHOST).await?);
    let setup = [
        request::frame(request::confirm()),
        request::frame(request::declare_queue(&queue, ctx.chance(0.5))),
        request::frame(request::bind(&queue, "amq.direct", &queue)),
        request::frame(request::consume(&queue, "first", false)),
        request::frame(request::consume(&queue, "second", false)),
    ];
    connection.call_all(&setup).await?;
    for number in 0..MESSAGES_PER_ROUND {
        let body = vec![number; 1 + ctx.below(BODY_BYTES_MAX)];
        let message = request::publish(
            "amq.direct",
            &queue,
            false,
            Table::default(),
            &body,
            FRAME_MAX,
        );
        connection.publish(&[message]).await?;
        let got = connection.next_delivery().await?;
        if got.message.body != body {
            return Err(Interruption::Invalid(format!(
                "{got:?} is not message {number}"
            )));
        }
        connection
            .write(&request::frame(request::ack(got.tag, false)))
            .await?;
        ctx.oracle.count_operation();
        tokio::time::sleep(PAUSE).await;
    }
    connection.call(request::delete_queue(&queue)).await?;
    connection.call(request::close()).await
}
