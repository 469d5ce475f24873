//! Message groups: process accounts concurrently, and each account's events in order.

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use lapin::message::Delivery;
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Connection, ConnectionProperties};

const DEFAULT_URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2F";
const QUEUE: &str = "example.ledger";

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| DEFAULT_URL.to_owned());
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(Default::default()).await?;
    let arguments = table("x-group-by", "header:account");
    channel
        .queue_declare(QUEUE.into(), QueueDeclareOptions::durable(), arguments)
        .await?;
    for account in ["ann", "bob"] {
        for event in ["opened", "closed"] {
            let body = format!("{account} {event}");
            let properties = BasicProperties::default().with_headers(table("account", account));
            let confirm = channel
                .basic_publish(
                    "".into(),
                    QUEUE.into(),
                    Default::default(),
                    body.as_bytes(),
                    properties,
                )
                .await?;
            ensure!(confirm.await?.is_ack(), "{body} was not queued");
        }
    }

    // Any number of workers can consume like this. Together they hold one event per account.
    channel.basic_qos(10, Default::default()).await?;
    let mut events = channel
        .basic_consume(
            QUEUE.into(),
            "".into(),
            Default::default(),
            Default::default(),
        )
        .await?;
    let mut next = async || events.next().await.context("the consumer was cancelled");
    let slow = next().await??;
    println!("still working on {}", String::from_utf8_lossy(&slow.data));
    finish(next().await??).await?;
    finish(next().await??).await?;
    finish(slow).await?;
    finish(next().await??).await?;

    channel
        .queue_delete(QUEUE.into(), Default::default())
        .await?;
    connection.close(200, "done".into()).await?;
    Ok(())
}

async fn finish(event: Delivery) -> Result<()> {
    println!("finished {}", String::from_utf8_lossy(&event.data));
    // The acknowledgement releases the account's next event.
    event.ack(Default::default()).await?;
    Ok(())
}

fn table(name: &str, value: &str) -> FieldTable {
    let mut table = FieldTable::default();
    table.insert(name.into(), AMQPValue::LongString(value.into()));
    table
}
