//! AMQP URIs. Neither the errors of the parser nor the `Display` and `Debug` forms of a URI contain
//! its credentials.

use super::amqp10::{Amqp10Options, Protocol};
use super::credentials::MASK;
use super::error::UriError;
use super::uri_query::{ConnectionOptions, Query, TlsOptions};
use crate::host::LocalRouting;
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use std::fmt;
use std::net::Ipv6Addr;
use std::time::Duration;
use warren_amqp10_client::Mechanism as Amqp10Mechanism;
use warren_amqp091::ShortStr;
use warren_amqp091_client::Mechanism;
use warren_model::URL_ESCAPED;

/// The largest frame size that a link negotiates.
pub(crate) const FRAME_MAX: u32 = 1 << 20;

/// The URIs of one broker, which are tried in turn. There is at least one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Uris(Vec<Uri>);

impl Uris {
    pub(crate) fn new(uris: Vec<Uri>) -> Option<Self> {
        (!uris.is_empty()).then_some(Self(uris))
    }

    /// Returns the URI of this cluster.
    pub(crate) fn local() -> Self {
        Self(vec![Uri::default()])
    }

    /// Sets how the URIs without a host route publishes.
    pub(crate) fn with_routing(mut self, routing: &LocalRouting) -> Self {
        for uri in self.0.iter_mut().filter(|uri| uri.address.is_none()) {
            uri.routing = routing.clone();
        }
        self
    }

    /// Returns whether all URIs name this cluster.
    pub(crate) fn are_local(&self) -> bool {
        self.iter().all(|uri| uri.address.is_none())
    }

    /// Returns the protocol's name in a definition.
    pub fn protocol_name(&self) -> &'static str {
        match self.protocol() {
            Protocol::Amqp091 => "amqp091",
            Protocol::Amqp10(_) => "amqp10",
        }
    }

    pub(crate) fn protocol(&self) -> &Protocol {
        &self.pick(0).protocol
    }

    /// Returns whether any of the URIs asks for a shared connection.
    pub(crate) fn shares_connections(&self) -> bool {
        self.iter()
            .any(|uri| uri.options.shared_connection.is_some())
    }

    /// Returns the URI for a link's attempt with this number.
    pub fn pick(&self, attempt: u64) -> &Uri {
        &self.0[(attempt % self.0.len() as u64) as usize]
    }

    /// Returns all URIs.
    pub fn iter(&self) -> impl Iterator<Item = &Uri> {
        self.0.iter()
    }
}

/// An `amqp` or `amqps` URI. The default is that of this cluster, without a virtual host.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Uri {
    /// The broker's address, or `None` for this cluster.
    pub address: Option<Address>,
    /// The virtual host, if the URI has a path.
    pub vhost: Option<String>,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) options: ConnectionOptions,
    has_login: bool,
    /// Only a definition's keys can set this and the protocol, not the text of a URI.
    pub(crate) routing: LocalRouting,
    pub(crate) protocol: Protocol,
    /// See [`crate::DRAIN_TICKET`]. Set for each connection to a destination.
    pub(crate) drain_ticket: Option<String>,
}

/// The network address of a broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// A host name in lowercase, or an IP address without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// How long the TCP connection may take to open.
    pub connect_timeout: Duration,
    /// Present if the connection uses TLS.
    pub tls: Option<TlsOptions>,
    /// Whether [`Self::check_resolved`] refuses the addresses that only the node's machine reaches.
    pub(crate) must_be_remote: bool,
}

impl Uri {
    pub(crate) fn parse(text: &str) -> Result<Self, UriError> {
        let (rest, is_tls) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("amqp") => (rest, false),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("amqps") => (rest, true),
            Some(_) | None => return Err(UriError::Scheme),
        };
        if rest.contains(MASK) {
            return Err(UriError::Masked);
        }
        let (authority, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        // An unescaped slash in a password would otherwise show part of it as the virtual host.
        if rest.contains('@') || text.contains('#') {
            return Err(UriError::ReservedCharacter);
        }
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (login, host) = authority.rsplit_once('@').unwrap_or(("guest", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, "guest"));
        let (host, port) = split_host(host).ok_or(UriError::Host)?;
        if host.is_empty() && (port.is_some() || is_tls) {
            return Err(UriError::Requires("a port or amqps://", "a host"));
        }
        let query = Query::parse(query)?;
        if host.is_empty() && query.options.shared_connection.is_some() {
            return Err(UriError::Requires("shared_connection", "a host"));
        }
        let address = (!host.is_empty()).then(|| Address {
            host,
            port: port.unwrap_or(if is_tls { 5671 } else { 5672 }),
            connect_timeout: query.connect_timeout,
            // As in RabbitMQ, the scheme alone decides whether the TLS options apply.
            tls: is_tls.then_some(query.tls),
            must_be_remote: false,
        });
        let hostname = query.options.amqp10.hostname.as_deref();
        let vhost = match (hostname, parse_vhost(path)?) {
            (Some(_), Some(_)) => return Err(UriError::Requires("hostname", "an empty path")),
            (Some(name), None) => name.strip_prefix("vhost:").map(str::to_owned),
            (None, vhost) => vhost,
        };
        Ok(Self {
            address,
            vhost,
            user: decode(user)?,
            password: decode(password)?,
            options: query.options,
            has_login: authority.contains('@'),
            routing: LocalRouting::default(),
            drain_ticket: None,
            protocol: Protocol::default(),
        })
    }

    /// Sets the protocol, and checks that it has the URI's options.
    pub(super) fn with_protocol(self, protocol: &Protocol) -> Result<Self, UriError> {
        match protocol {
            Protocol::Amqp091 if self.options.amqp10 != Amqp10Options::default() => {
                Err(UriError::Requires(
                    "hostname, sasl, container_id, idle_time_out or max_frame_size",
                    "the protocol amqp10",
                ))
            }
            Protocol::Amqp10(_) if self.options.shared_connection.is_some() => Err(
                UriError::Requires("shared_connection", "the protocol amqp091"),
            ),
            Protocol::Amqp091 | Protocol::Amqp10(_) => Ok(Self {
                protocol: protocol.clone(),
                ..self
            }),
        }
    }

    /// Returns the AMQP 1.0 equivalent of an AMQP 0-9-1 URI, with the same login.
    pub(crate) fn to_amqp10(&self) -> Self {
        let mut uri = self.clone();
        (uri.protocol, uri.has_login) = (Protocol::Amqp10(None), true);
        uri.vhost = Some(self.vhost_or("/").to_owned());
        uri.options.shared_connection = None;
        uri
    }

    /// Returns the SASL mechanism for AMQP 1.0.
    pub(crate) fn amqp10_mechanism(&self) -> Amqp10Mechanism {
        self.options
            .amqp10
            .mechanism
            .unwrap_or(match self.options.mechanisms.first() {
                Some(Mechanism::External) => Amqp10Mechanism::External,
                _ if self.has_login => Amqp10Mechanism::Plain,
                _ => Amqp10Mechanism::Anonymous,
            })
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.protocol != Protocol::Amqp091 && self.amqp10_mechanism() == Amqp10Mechanism::Anonymous
    }

    /// Returns whether a link may log in with the user name and password.
    pub(crate) fn may_send_password(&self) -> bool {
        match self.protocol {
            Protocol::Amqp091 => self
                .options
                .mechanisms
                .iter()
                .any(|mechanism| *mechanism != Mechanism::External),
            Protocol::Amqp10(_) => self.amqp10_mechanism() == Amqp10Mechanism::Plain,
        }
    }

    /// Returns the virtual host to open. `local_default` is that of a URI without host and path.
    pub fn vhost_or<'a>(&'a self, local_default: &'a str) -> &'a str {
        let default = if self.address.is_some() {
            "/"
        } else {
            local_default
        };
        self.vhost.as_deref().unwrap_or(default)
    }

    /// Returns the parts of a shovel's URI that select a broker and its virtual host. A proxy may
    /// select the broker by the name in the TLS or AMQP 1.0 handshake.
    pub(super) fn site(&self) -> impl Ord + '_ {
        let broker = self.address.as_ref().map(|address| {
            let tls = address.tls.as_ref();
            let server_name = tls.and_then(|tls| tls.server_name.as_ref());
            let hostname = self.options.amqp10.hostname.as_ref();
            (&address.host, address.port, server_name, hostname)
        });
        (broker, self.vhost_or("/"))
    }
}

fn parse_vhost(path: &str) -> Result<Option<String>, UriError> {
    let Some(encoded) = path.strip_prefix('/').filter(|name| !name.is_empty()) else {
        return Ok(None);
    };
    if encoded.contains('/') {
        return Err(UriError::SlashInVhost);
    }
    match decode(encoded)? {
        vhost if vhost.len() > ShortStr::MAX => Err(UriError::LongVhost),
        vhost => Ok(Some(vhost)),
    }
}

pub(super) fn decode(text: &str) -> Result<String, UriError> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map(Into::into).map_err(|_| UriError::NotUtf8)
}

/// Splits `HOST[:PORT]`, where the host may be empty or an IPv6 address in brackets.
pub(crate) fn split_host(text: &str) -> Option<(String, Option<u16>)> {
    let (host, port) = if let Some(rest) = text.strip_prefix('[') {
        let (host, port) = rest.split_once(']')?;
        (host.parse::<Ipv6Addr>().ok()?.to_string(), port)
    } else {
        let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
        let (host, port) = text.split_at(text.find(|c| !is_name(c)).unwrap_or(text.len()));
        (host.to_ascii_lowercase(), port)
    };
    let port = match port {
        "" => None,
        port => Some(
            port.strip_prefix(':')?
                .parse()
                .ok()
                .filter(|port| *port > 0)?,
        ),
    };
    (host.len() <= ShortStr::MAX).then_some((host, port))
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// Writes the URI without its credentials and query.
impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.address {
            Some(address) if address.tls.is_some() => write!(f, "amqps://{address}")?,
            Some(address) => write!(f, "amqp://{address}")?,
            None => f.write_str("amqp://")?,
        }
        match &self.vhost {
            Some(vhost) => write!(f, "/{}", utf8_percent_encode(vhost, URL_ESCAPED)),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
