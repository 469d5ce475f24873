//! Publish/subscribe: a fanout exchange copies each message to every subscriber.

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use lapin::options::{ExchangeDeclareOptions, QueueDeclareOptions};
use lapin::{Connection, ConnectionProperties, ExchangeKind};

const DEFAULT_URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2F";
const EXCHANGE: &str = "example.news";

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| DEFAULT_URL.to_owned());
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let durable = ExchangeDeclareOptions {
        durable: true,
        ..Default::default()
    };
    channel
        .exchange_declare(
            EXCHANGE.into(),
            ExchangeKind::Fanout,
            durable,
            Default::default(),
        )
        .await?;

    // Each subscriber needs its own queue. An exclusive queue is deleted with its connection.
    let mut subscribers = Vec::new();
    for subscriber in ["cache", "search"] {
        let queue = channel
            .queue_declare(
                "".into(),
                QueueDeclareOptions::exclusive(),
                Default::default(),
            )
            .await?;
        let queue = queue.name();
        channel
            .queue_bind(
                queue.clone(),
                EXCHANGE.into(),
                "".into(),
                Default::default(),
                Default::default(),
            )
            .await?;
        let deliveries = channel
            .basic_consume(
                queue.clone(),
                "".into(),
                Default::default(),
                Default::default(),
            )
            .await?;
        subscribers.push((subscriber, deliveries));
    }

    channel
        .basic_publish(
            EXCHANGE.into(),
            "".into(),
            Default::default(),
            b"price changed",
            Default::default(),
        )
        .await?;

    for (subscriber, deliveries) in &mut subscribers {
        let delivery = deliveries.next().await.context("consumer cancelled")??;
        let body = String::from_utf8_lossy(&delivery.data);
        println!("{subscriber} received {body}");
        delivery.ack(Default::default()).await?;
    }

    channel
        .exchange_delete(EXCHANGE.into(), Default::default())
        .await?;
    connection.close(200, "done".into()).await?;
    Ok(())
}
