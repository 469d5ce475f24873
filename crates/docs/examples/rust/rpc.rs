//! RPC: send a request, and receive the response through direct reply-to.

use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::StreamExt as _;
use lapin::options::{BasicConsumeOptions, QueueDeclareOptions};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};

const DEFAULT_URL: &str = "amqp://guest:guest@127.0.0.1:5672/%2F";
const QUEUE: &str = "example.uppercase";
const REPLY_TO: &str = "amq.rabbitmq.reply-to";
const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::var("AMQP_URL").unwrap_or_else(|_| DEFAULT_URL.to_owned());
    let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
    let server = connection.create_channel().await?;
    server
        .queue_declare(
            QUEUE.into(),
            QueueDeclareOptions::durable(),
            Default::default(),
        )
        .await?;
    let caller = connection.create_channel().await?;

    tokio::try_join!(call(&caller), serve_one(&server))?;

    server
        .queue_delete(QUEUE.into(), Default::default())
        .await?;
    connection.close(200, "done".into()).await?;
    Ok(())
}

async fn call(channel: &Channel) -> Result<()> {
    // The caller must consume before it publishes, and on the same channel.
    let no_ack = BasicConsumeOptions {
        no_ack: true,
        ..Default::default()
    };
    let mut replies = channel
        .basic_consume(REPLY_TO.into(), "".into(), no_ack, Default::default())
        .await?;
    let request = BasicProperties::default()
        .with_reply_to(REPLY_TO.into())
        .with_correlation_id("request-1".into());
    channel
        .basic_publish(
            "".into(),
            QUEUE.into(),
            Default::default(),
            b"hello",
            request,
        )
        .await?;

    let reply = tokio::time::timeout(TIMEOUT, replies.next()).await?;
    let reply = reply.context("consumer cancelled")??;
    let id = reply.properties.correlation_id().clone();
    let id = id.context("reply without correlation_id")?;
    println!("reply to {id}: {}", String::from_utf8_lossy(&reply.data));
    Ok(())
}

async fn serve_one(channel: &Channel) -> Result<()> {
    let mut requests = channel
        .basic_consume(
            QUEUE.into(),
            "".into(),
            Default::default(),
            Default::default(),
        )
        .await?;
    let request = requests.next().await.context("consumer cancelled")??;
    let address = request.properties.reply_to().clone();
    let address = address.context("request without reply_to")?;
    let id = request.properties.correlation_id().clone();
    let reply = BasicProperties::default().with_correlation_id(id.unwrap_or_default());
    let body = request.data.to_ascii_uppercase();
    channel
        .basic_publish("".into(), address, Default::default(), &body, reply)
        .await?;
    request.ack(Default::default()).await?;
    Ok(())
}
