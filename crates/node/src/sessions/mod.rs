//! Clients' connections, from the socket to what they send to the owners of queues.
//!
//! Flow: [`connection`] reads and writes, [`client`] answers what the AMQP session asks, and
//! [`publisher`] routes its messages and sees them to their outcome. [`alarms`] block publishers.

pub(crate) mod alarms;
pub(crate) mod client;
pub(crate) mod connection;
pub(crate) mod parting;
pub(crate) mod publisher;
pub(crate) mod registry;
pub(crate) mod replies;
