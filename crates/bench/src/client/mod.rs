//! The client side of a benchmark: connections, producers, consumers and declarations.

pub mod amqp10;
pub mod connection;
pub mod consumer;
pub mod delivery_parser;
pub mod producer;
pub mod publish_ring;
pub mod pubsub;
pub mod target;
pub mod topology;
