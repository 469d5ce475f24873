//! `[web_mqtt]` and `[web_stomp]`: the WebSocket listeners.

use super::ListenAddresses;
use crate::listen::proxy::TrustedProxies;
use crate::listen::websocket::{AllowedOrigin, EndpointPath};
use serde::Deserialize;

/// `[web_mqtt]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebMqttSection {
    /// TCP addresses. There is none by default.
    pub listen: ListenAddresses,
    /// TCP addresses for clients with TLS.
    pub tls_listen: ListenAddresses,
    /// The addresses whose connections begin with a PROXY protocol header.
    pub trusted_proxies: TrustedProxies,
    /// The path in the clients' URL.
    pub path: EndpointPath,
    /// The sites whose pages may connect. An empty list allows all.
    pub allow_origins: Vec<AllowedOrigin>,
}

/// `[web_stomp]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebStompSection {
    /// TCP addresses. There is none by default.
    pub listen: ListenAddresses,
    /// TCP addresses for clients with TLS.
    pub tls_listen: ListenAddresses,
    /// The addresses whose connections begin with a PROXY protocol header.
    pub trusted_proxies: TrustedProxies,
    /// The path in the clients' URL.
    pub path: EndpointPath,
    /// The sites whose pages may connect. An empty list allows all.
    pub allow_origins: Vec<AllowedOrigin>,
    /// Whether frames that are valid UTF-8 are sent as binary messages too.
    pub binary_frames: bool,
}
