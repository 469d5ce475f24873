//! The sockets that clients and local commands connect to, and TLS for clients.

pub(crate) mod bind_error;
mod client_stream;
pub(crate) mod converted;
pub(crate) mod listener;
pub(crate) mod local;
mod mqtt_stomp;
pub(crate) mod path_prefix;
pub(crate) mod proxy;
mod server_name;
pub(crate) mod subject;
pub(crate) mod table;
pub(crate) mod tls;
pub(crate) mod websocket;
