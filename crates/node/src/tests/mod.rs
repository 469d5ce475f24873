//! Tests of `node-core` and `node-clients` that need a whole node.

mod alarms;
mod amqp091;
mod amqp10;
mod identity;
mod leaders;
mod publish;
mod reclaim;
mod replies;
mod spans;
mod streams;
mod unread;
