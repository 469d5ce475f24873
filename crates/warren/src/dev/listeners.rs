//! The listeners of a development node: their ports and their URLs.
//!
//! A port is chosen by binding it, and the socket stays open, so nodes that start together cannot
//! choose the same one.

use super::error::DevError;
use super::login::Login;
use crate::config::{ConfigFile, ListenAddresses};
use crate::listen::listener::bind_all;
use crate::listen::table::{Listeners, SocketsByKey};
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::TcpListener;

struct DevListener {
    key: &'static str,
    default_port: u16,
    addresses: fn(&mut ConfigFile) -> &mut ListenAddresses,
    url: fn(&ConfigFile, &Login, SocketAddr) -> String,
}

/// The listeners, in the order of their URLs. AMQP must stay first, and HTTP last: its URL tells a
/// reader that the list is complete.
const LISTENERS: [DevListener; 7] = [
    DevListener {
        key: "amqp.listen",
        default_port: 5672,
        addresses: |file| &mut file.amqp.listen,
        url: |_, login, address| login.url("amqp", address),
    },
    DevListener {
        key: "stream.listen",
        default_port: 5552,
        addresses: |file| &mut file.stream.listen,
        url: |_, login, address| login.url("rabbitmq-stream", address),
    },
    DevListener {
        key: "mqtt.listen",
        default_port: 1883,
        addresses: |file| &mut file.mqtt.listen,
        url: |_, login, address| login.server_url("mqtt", address),
    },
    DevListener {
        key: "web_mqtt.listen",
        default_port: 15685,
        addresses: |file| &mut file.web_mqtt.listen,
        url: |file, _, address| format!("ws://{address}{}", file.web_mqtt.path.as_str()),
    },
    DevListener {
        key: "stomp.listen",
        default_port: 61613,
        addresses: |file| &mut file.stomp.listen,
        url: |_, login, address| login.server_url("stomp", address),
    },
    DevListener {
        key: "web_stomp.listen",
        default_port: 15695,
        addresses: |file| &mut file.web_stomp.listen,
        url: |file, _, address| format!("ws://{address}{}", file.web_stomp.path.as_str()),
    },
    DevListener {
        key: "http.listen",
        default_port: 15672,
        addresses: |file| &mut file.http.listen,
        // Browsers and several HTTP libraries refuse a URL with a login.
        url: |_, _, address| format!("http://{address}"),
    },
];

/// Returns the keys that configure the listeners.
pub(super) fn keys<'a>() -> impl Iterator<Item = &'a str> {
    LISTENERS
        .into_iter()
        .map(|listener| -> &'a str { listener.key })
}

/// Binds the listeners, and returns them with their URLs. Records the addresses in `file`, from which
/// the node reports them.
pub(super) fn bind(
    file: &mut ConfigFile,
    login: &Login,
) -> Result<(Listeners, Vec<String>), DevError> {
    let (mut bound, mut urls) = (SocketsByKey::new(), Vec::new());
    // Only the node with the default AMQP port tries the other default ports. An application and
    // `warrenctl` could otherwise reach different brokers with their defaults.
    let mut has_default_amqp_port = None;
    for listener in LISTENERS {
        let sockets = if file.sources.is_set(listener.key) {
            listener.bind_configured(file)?
        } else if has_default_amqp_port == Some(false) {
            listener.bind_port(0)?
        } else {
            listener.bind_default_or_free()?
        };
        for socket in &sockets {
            let address = socket.local_addr().map_err(DevError::Process)?;
            has_default_amqp_port.get_or_insert(address.port() == listener.default_port);
            *(listener.addresses)(file) = address.into();
            urls.push((listener.url)(file, login, address));
        }
        bound.insert(listener.key, sockets);
    }
    let listeners = Listeners::with_sockets(file, bound).map_err(DevError::Process)?;
    Ok((listeners, urls))
}

impl DevListener {
    fn bind_configured(&self, file: &mut ConfigFile) -> Result<Vec<TcpListener>, DevError> {
        let addresses = (self.addresses)(file).clone();
        if !matches!(&addresses[..], [address] if address.ip().is_loopback()) {
            let problem = "--dev needs one loopback address, such as 127.0.0.1:0; to serve other machines, run a node without --dev";
            return Err(file.sources.key_error(self.key, problem.to_owned()).into());
        }
        Ok(bind_all(self.key, &addresses)?)
    }

    fn bind_default_or_free(&self) -> Result<Vec<TcpListener>, DevError> {
        match self.bind_port(self.default_port) {
            Err(DevError::Bind(error)) if error.is_in_use() => {
                tracing::warn!(
                    key = self.key,
                    port = self.default_port,
                    "default port is in use; taking a free one"
                );
                self.bind_port(0)
            }
            bound => bound,
        }
    }

    fn bind_port(&self, port: u16) -> Result<Vec<TcpListener>, DevError> {
        Ok(bind_all(self.key, &[(Ipv4Addr::LOCALHOST, port).into()])?)
    }
}
