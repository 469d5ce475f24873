//! Listen addresses and peers.

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::ops::Deref;

/// The addresses of a listener, written as one `host:port` or a list of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenAddresses(Vec<SocketAddr>);

impl ListenAddresses {
    pub(super) fn loopback(port: u16) -> Self {
        Self(vec![([127, 0, 0, 1], port).into()])
    }
}

impl From<SocketAddr> for ListenAddresses {
    fn from(address: SocketAddr) -> Self {
        Self(vec![address])
    }
}

impl Deref for ListenAddresses {
    type Target = [SocketAddr];

    fn deref(&self) -> &[SocketAddr] {
        &self.0
    }
}

impl fmt::Display for ListenAddresses {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Vec<String> = self.iter().map(SocketAddr::to_string).collect();
        formatter.write_str(&all.join(","))
    }
}

impl<'de> Deserialize<'de> for ListenAddresses {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(ListenVisitor).map(Self)
    }
}

struct ListenVisitor;

impl<'de> Visitor<'de> for ListenVisitor {
    type Value = Vec<SocketAddr>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(r#"a listen address such as "0.0.0.0:5672", or a list of them"#)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(vec![resolve(text)?])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
        let texts = Vec::<String>::deserialize(SeqAccessDeserializer::new(items))?;
        texts.iter().map(|text| resolve(text)).collect()
    }
}

/// Deserializes one `host:port` listen address.
pub(super) fn address<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    resolve(&String::deserialize(deserializer)?)
}

/// Resolves a listen address. The host may be a name such as `localhost`.
fn resolve<E: de::Error>(text: &str) -> Result<SocketAddr, E> {
    let addresses = text
        .to_socket_addrs()
        .map_err(|error| E::custom(format!("{text:?} is not a valid listen address: {error}")))?;
    // Prefer IPv4 if the name resolves to both address families, because most clients use it.
    let first = addresses.min_by_key(SocketAddr::is_ipv6);
    first.ok_or_else(|| E::custom(format!("{text:?} does not resolve to any address")))
}

const PEER_SYNTAX: &str = r#"write each peer as { name = "a", address = "10.0.0.1:7671" }, "a=10.0.0.1:7671" or "a.example.org:7671""#;

/// An element of `cluster.peers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node's name.
    pub name: String,
    /// The `host:port` of the node's peer links.
    pub address: String,
}

impl Peer {
    /// Returns the peer at `host:port` that is named after its host. Returns `None` if the host is
    /// an IP address.
    pub fn named_after_host(address: &str) -> Option<Self> {
        let (host, _) = address.rsplit_once(':')?;
        let is_ip = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        (!is_ip).then(|| Self {
            name: first_label(host).to_owned(),
            address: address.to_owned(),
        })
    }
}

/// Returns a host name without its domain.
pub(super) fn first_label(host: &str) -> &str {
    host.split('.').next().unwrap_or(host)
}

impl<'de> Deserialize<'de> for Peer {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(PeerVisitor)
    }
}

struct PeerVisitor;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PeerTable {
    name: String,
    address: String,
}

impl<'de> Visitor<'de> for PeerVisitor {
    type Value = Peer;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a peer; {PEER_SYNTAX}")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Peer, E> {
        let peer = match text.split_once('=') {
            Some((name, address)) => Some(Peer {
                name: name.trim().to_owned(),
                address: address.trim().to_owned(),
            }),
            None => Peer::named_after_host(text),
        };
        peer.filter(|peer| !peer.name.is_empty())
            .ok_or_else(|| E::custom(format!("invalid peer {text:?}; {PEER_SYNTAX}")))
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Peer, A::Error> {
        let PeerTable { name, address } =
            PeerTable::deserialize(MapAccessDeserializer::new(fields))?;
        Ok(Peer { name, address })
    }
}
