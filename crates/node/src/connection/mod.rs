//! Client connections, from the socket to the messages sent to queue leaders. A session is the
//! state of one AMQP connection.
//!
//! [`connection`] performs the socket I/O, [`client`] serves the requests of the AMQP state
//! machine, and [`publisher`] routes messages and tracks their outcomes. [`alarms`] block
//! publishers when memory or disk is low.

pub(crate) mod client;
pub(crate) mod lingering_close;
pub(crate) mod registry;
pub(crate) mod task;
