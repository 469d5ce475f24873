//! Consistent hashing: spread accounts over queues, keeping each account's events in order.

use anyhow::{Result, ensure};
use lapin::options::{BasicGetOptions, ExchangeDeclareOptions, QueueDeclareOptions};
use lapin::{Connection, ConnectionProperties, ExchangeKind};

const DEFAULT_URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2F";
const EXCHANGE: &str = "example.accounts";
const QUEUES: [&str; 2] = ["example.part1", "example.part2"];

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| DEFAULT_URL.to_owned());
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(Default::default()).await?;
    let kind = ExchangeKind::Custom("x-consistent-hash".to_owned());
    let durable = ExchangeDeclareOptions {
        durable: true,
        ..Default::default()
    };
    channel
        .exchange_declare(EXCHANGE.into(), kind, durable, Default::default())
        .await?;
    for queue in QUEUES {
        channel
            .queue_declare(
                queue.into(),
                QueueDeclareOptions::durable(),
                Default::default(),
            )
            .await?;
        // The binding key is the queue's weight.
        channel
            .queue_bind(
                queue.into(),
                EXCHANGE.into(),
                "1".into(),
                Default::default(),
                Default::default(),
            )
            .await?;
    }

    for event in ["opened", "closed"] {
        for account in ["ann", "bob", "cat"] {
            let body = format!("{account} {event}");
            let confirm = channel
                .basic_publish(
                    EXCHANGE.into(),
                    account.into(),
                    Default::default(),
                    body.as_bytes(),
                    Default::default(),
                )
                .await?;
            ensure!(confirm.await?.is_ack(), "{body} was not queued");
        }
    }

    let no_ack = BasicGetOptions { no_ack: true };
    for queue in QUEUES {
        while let Some(message) = channel.basic_get(queue.into(), no_ack).await? {
            let body = String::from_utf8_lossy(&message.delivery.data);
            println!("{queue}: {body}");
        }
        channel
            .queue_delete(queue.into(), Default::default())
            .await?;
    }

    channel
        .exchange_delete(EXCHANGE.into(), Default::default())
        .await?;
    connection.close(200, "done".into()).await?;
    Ok(())
}
