//! Work queue: publish tasks with confirms, and acknowledge each one after processing it.

use anyhow::{Context as _, Result, ensure};
use futures::StreamExt as _;
use lapin::options::{BasicPublishOptions, QueueDeclareOptions};
use lapin::{Confirmation, Connection, ConnectionProperties};

const DEFAULT_URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2F";
const QUEUE: &str = "example.tasks";
const TASKS: usize = 3;

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| DEFAULT_URL.to_owned());
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let publisher = connection.create_channel().await?;
    publisher
        .queue_declare(
            QUEUE.into(),
            QueueDeclareOptions::durable(),
            Default::default(),
        )
        .await?;
    publisher.confirm_select(Default::default()).await?;
    let mandatory = BasicPublishOptions {
        mandatory: true,
        ..Default::default()
    };
    for number in 1..=TASKS {
        let body = format!("task {number}");
        let confirm = publisher
            .basic_publish(
                "".into(),
                QUEUE.into(),
                mandatory,
                body.as_bytes(),
                Default::default(),
            )
            .await?;
        // An ack without a returned message means that the task is replicated.
        ensure!(
            confirm.await? == Confirmation::Ack(None),
            "{body} was not queued"
        );
    }

    let worker = connection.create_channel().await?;
    // The worker holds one task at a time, which leaves the rest for any other workers.
    worker.basic_qos(1, Default::default()).await?;
    let mut deliveries = worker
        .basic_consume(
            QUEUE.into(),
            "".into(),
            Default::default(),
            Default::default(),
        )
        .await?;
    for _ in 0..TASKS {
        let delivery = deliveries.next().await.context("consumer cancelled")??;
        println!("finished {}", String::from_utf8_lossy(&delivery.data));
        // Acknowledge after the work. If the worker dies first, the task is redelivered.
        delivery.ack(Default::default()).await?;
    }

    worker
        .queue_delete(QUEUE.into(), Default::default())
        .await?;
    connection.close(200, "done".into()).await?;
    Ok(())
}
