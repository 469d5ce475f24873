//! Retries: a rejected message waits in a second queue, whose TTL sends it back.

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use lapin::options::{BasicGetOptions, BasicRejectOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};

const DEFAULT_URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2F";
const WORK: &str = "example.work";
const WAIT: &str = "example.wait";
const FAILED: &str = "example.failed";
const MAX_ATTEMPTS: i64 = 3;

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| DEFAULT_URL.to_owned());
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(Default::default()).await?;
    let mut wait = dead_letter_to(WORK);
    wait.insert("x-message-ttl".into(), AMQPValue::LongInt(200));
    for (queue, arguments) in [
        (WORK, dead_letter_to(WAIT)),
        (WAIT, wait),
        (FAILED, FieldTable::default()),
    ] {
        channel
            .queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments)
            .await?;
    }

    publish(&channel, WORK, b"send invoice", Default::default()).await?;

    let mut deliveries = channel
        .basic_consume(
            WORK.into(),
            "".into(),
            Default::default(),
            Default::default(),
        )
        .await?;
    loop {
        let delivery = deliveries.next().await.context("consumer cancelled")??;
        let attempt = rejections(&delivery.properties).unwrap_or(0) + 1;
        println!("attempt {attempt} failed");
        if attempt < MAX_ATTEMPTS {
            let dead_letter = BasicRejectOptions { requeue: false };
            delivery.reject(dead_letter).await?;
            continue;
        }
        // Acknowledge only after the copy is confirmed, so that a crash cannot lose the message.
        let properties = delivery.properties.clone();
        publish(&channel, FAILED, &delivery.data, properties).await?;
        delivery.ack(Default::default()).await?;
        break;
    }

    let no_ack = BasicGetOptions { no_ack: true };
    let failed = channel.basic_get(FAILED.into(), no_ack).await?;
    let body = failed.context("no failed message")?.delivery.data;
    println!("gave up on {}", String::from_utf8_lossy(&body));

    for queue in [WORK, WAIT, FAILED] {
        channel
            .queue_delete(queue.into(), Default::default())
            .await?;
    }
    connection.close(200, "done".into()).await?;
    Ok(())
}

fn dead_letter_to(queue: &str) -> FieldTable {
    let text = |text: &str| AMQPValue::LongString(text.into());
    let mut arguments = FieldTable::default();
    arguments.insert("x-dead-letter-exchange".into(), text(""));
    arguments.insert("x-dead-letter-routing-key".into(), text(queue));
    arguments
}

async fn publish(
    channel: &Channel,
    queue: &str,
    body: &[u8],
    properties: BasicProperties,
) -> Result<()> {
    let confirm = channel
        .basic_publish(
            "".into(),
            queue.into(),
            Default::default(),
            body,
            properties,
        )
        .await?;
    ensure!(confirm.await?.is_ack(), "{queue} refused the message");
    Ok(())
}

/// Returns how often the message was rejected, according to its `x-death` header.
fn rejections(properties: &BasicProperties) -> Option<i64> {
    let deaths = properties.headers().as_ref()?.inner().get("x-death")?;
    deaths.as_array()?.as_slice().iter().find_map(|death| {
        let death = death.as_field_table()?.inner();
        if death.get("reason")?.as_long_string()?.as_bytes() != b"rejected" {
            return None;
        }
        death.get("count")?.as_long_long_int()
    })
}
