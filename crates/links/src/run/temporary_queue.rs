//! Keeps a consumer timeout from deleting the temporary queue of a shovel from an exchange.
//!
//! The shovel leaves its deliveries unacknowledged while its destination is down. A timeout would end
//! its connection to the source, and with it the queue and its backlog. Warren lets a consumer
//! override the timeout, whereas RabbitMQ 4.2 reads it only from the queue.

use super::headers;
use crate::client::{CONSUMER_TIMEOUT, Connection, table};
use crate::status::Failure;
use warren_client::CHANNEL;
use warren_protocol::{Method, OwnedTable, PRECONDITION_FAILED, QueueDeclare, Value};

/// One year, because no value means "unlimited".
const TIMEOUT_MS: i64 = 365 * 24 * 60 * 60 * 1000;

/// Declares the queue, and returns its name.
pub(super) async fn declare(source: &mut Connection) -> Result<String, Failure> {
    let mut arguments = OwnedTable::new();
    // A backlog in memory could raise an alarm that only this shovel can end.
    if source.is_warren() {
        arguments.put("x-queue-mode", "lazy");
    }
    let arguments = arguments.to_bytes();
    if !source.is_warren() {
        match declare_exclusive(source, &with_long_timeout(&arguments)).await {
            // A broker may support the argument only on quorum queues.
            Err(failure) if failure.reply_code == Some(PRECONDITION_FAILED) && source.is_open() => {
                source.call(CHANNEL, Method::ChannelOpen).await?;
            }
            declared => return declared,
        }
    }
    declare_exclusive(source, &arguments).await
}

async fn declare_exclusive(source: &mut Connection, arguments: &[u8]) -> Result<String, Failure> {
    let declare = QueueDeclare {
        arguments: table(arguments),
        exclusive: true,
        ..QueueDeclare::default()
    };
    Ok(source.declare_queue(declare).await?.0)
}

/// Adds the timeout to the arguments of a queue or a consumer, unless they have one.
pub(super) fn with_long_timeout(arguments: &[u8]) -> Vec<u8> {
    let mut extended = headers::copy_without(table(arguments), &[]);
    if table(arguments).get(CONSUMER_TIMEOUT).is_none() {
        extended.put_value(CONSUMER_TIMEOUT.as_bytes(), &Value::I64(TIMEOUT_MS));
    }
    extended.as_table().as_bytes().to_vec()
}
