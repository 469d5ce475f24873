//! Topics: subscribers select events by routing key pattern.

use anyhow::Result;
use lapin::options::{BasicGetOptions, ExchangeDeclareOptions, QueueDeclareOptions};
use lapin::{Connection, ConnectionProperties, ExchangeKind};

const DEFAULT_URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2F";
const EXCHANGE: &str = "example.events";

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
            ExchangeKind::Topic,
            durable,
            Default::default(),
        )
        .await?;

    // `*` matches one word, and `#` matches zero or more.
    let mut queues = Vec::new();
    for pattern in ["order.paid.*", "#.eu"] {
        let queue = channel
            .queue_declare(
                "".into(),
                QueueDeclareOptions::exclusive(),
                Default::default(),
            )
            .await?;
        let queue = queue.name().clone();
        channel
            .queue_bind(
                queue.clone(),
                EXCHANGE.into(),
                pattern.into(),
                Default::default(),
                Default::default(),
            )
            .await?;
        queues.push((pattern, queue));
    }

    for key in [
        "order.paid.eu",
        "order.paid.us",
        "user.created.eu",
        "user.created.us",
    ] {
        channel
            .basic_publish(
                EXCHANGE.into(),
                key.into(),
                Default::default(),
                b"",
                Default::default(),
            )
            .await?;
    }

    let no_ack = BasicGetOptions { no_ack: true };
    for (pattern, queue) in queues {
        while let Some(message) = channel.basic_get(queue.clone(), no_ack).await? {
            println!("{pattern} matched {}", message.delivery.routing_key);
        }
    }

    channel
        .exchange_delete(EXCHANGE.into(), Default::default())
        .await?;
    connection.close(200, "done".into()).await?;
    Ok(())
}
