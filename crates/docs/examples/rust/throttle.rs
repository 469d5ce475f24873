//! Throttling: the queue delivers two calls per second, however many workers it has.

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Connection, ConnectionProperties};
use std::time::Instant;

const DEFAULT_URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2F";
const QUEUE: &str = "example.calls";
const CALLS: usize = 3;

#[tokio::main]
async fn main() -> Result<()> {
    let started = Instant::now();
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| DEFAULT_URL.to_owned());
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let mut arguments = FieldTable::default();
    arguments.insert("x-delivery-rate".into(), AMQPValue::LongInt(2));
    channel
        .queue_declare(QUEUE.into(), QueueDeclareOptions::durable(), arguments)
        .await?;
    for number in 1..=CALLS {
        let body = format!("call {number}");
        channel
            .basic_publish(
                "".into(),
                QUEUE.into(),
                Default::default(),
                body.as_bytes(),
                Default::default(),
            )
            .await?;
    }

    // With a larger prefetch, a worker that stalls could later make several calls at once.
    channel.basic_qos(1, Default::default()).await?;
    let mut deliveries = channel
        .basic_consume(
            QUEUE.into(),
            "".into(),
            Default::default(),
            Default::default(),
        )
        .await?;
    for _ in 0..CALLS {
        let delivery = deliveries.next().await.context("consumer cancelled")??;
        println!("made {}", String::from_utf8_lossy(&delivery.data));
        delivery.ack(Default::default()).await?;
    }
    match started.elapsed().as_secs_f64() > 0.95 {
        true => println!("that took at least a second"),
        false => println!("that took less than a second"),
    }

    channel
        .queue_delete(QUEUE.into(), Default::default())
        .await?;
    connection.close(200, "done".into()).await?;
    Ok(())
}
