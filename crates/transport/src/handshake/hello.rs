//! The hello message that two nodes exchange when a link opens.
//!
//! The wire format is `u32 version`, `u16 len` (the number of bytes that follow), `u8 has_cluster`,
//! `u128 cluster`, `u64 node`, `u64 incarnation`, the name and the address (each with a `u16`
//! length), and `u8 level`. The [`PeerOptions`] follow: `u16 round_trip_max_ms`,
//! `u8 threads`, and a `u16` port per thread. A dialler may append a
//! [`MemberClaim`]: a `u8` that is 1, `u8 is_current`, `u8 members`, and a `u64` digest per member.
//! A `u8` that is 2 and a `u64` process id follow. Integers are little-endian.
//!
//! The version comes first so that incompatible releases can still report the mismatch. Trailing
//! bytes added by newer releases are ignored.

use crate::handshake::claim::MemberClaim;
use crate::{RoundTripMax, ShardThreads};
use bytes::{Buf, BufMut};
use quinn::RecvStream;
use warren_model::{FeatureLevel, Incarnation, NodeId};

/// The identity that a node sends when a link opens. Each side validates the other's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The id of the node's cluster, or `None` if it has not joined one.
    pub cluster: Option<u128>,
    /// The node's id, which is tied to its data directory.
    pub node: NodeId,
    /// The node's name, unique in the cluster. The node with the greater name dials.
    pub name: String,
    /// The node's incarnation, which increases with each start.
    pub incarnation: Incarnation,
    /// `host:port` at which the other nodes reach this one.
    pub address: String,
    /// The version of the link protocol. Only nodes with equal versions can connect.
    pub version: u32,
    /// The highest feature level that the node supports.
    pub level: FeatureLevel,
}

/// The transport's own settings, which follow the hello.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct PeerOptions {
    pub round_trip_max: RoundTripMax,
    /// The UDP port of each shard thread, or none if peers cannot reach them.
    pub thread_ports: Vec<u16>,
    /// The members that the sender is missing, if it is dialling one of them.
    pub claim: Option<MemberClaim>,
    /// A random number that distinguishes the sender's process from others with the same data.
    pub process: Option<u64>,
}

impl PeerOptions {
    fn encode(&self, body: &mut Vec<u8>) {
        body.put_u16_le(self.round_trip_max.0);
        // There are at most `ShardThreads::MAX` ports.
        body.put_u8(self.thread_ports.len() as u8);
        for port in &self.thread_ports {
            body.put_u16_le(*port);
        }
        if let Some(claim) = &self.claim {
            body.put_u8(1);
            claim.encode(body);
        }
        if let Some(process) = self.process {
            body.put_u8(2);
            body.put_u64_le(process);
        }
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        // An old release sends none. Its hello must be read, so that the refusal can name the remedy.
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let round_trip_max = RoundTripMax(bytes.try_get_u16_le().ok()?);
        let count = usize::from(bytes.try_get_u8().ok()?);
        let ports = (0..count).map(|_| bytes.try_get_u16_le().ok());
        let thread_ports = ports.collect::<Option<_>>()?;
        let mut claim = None;
        if let [1, rest @ ..] = bytes {
            bytes = rest;
            claim = Some(MemberClaim::decode(&mut bytes)?);
        }
        let process = match bytes {
            [2, rest @ ..] => Some(u64::from_le_bytes(*rest.first_chunk()?)),
            _ => None,
        };
        (count <= ShardThreads::MAX).then_some(Self {
            round_trip_max,
            thread_ports,
            claim,
            process,
        })
    }
}

/// Longest name, in bytes.
pub(crate) const NAME_LEN_MAX: usize = 255;
/// Longest address, in bytes.
pub(crate) const ADDRESS_LEN_MAX: usize = 1_024;
/// Space reserved for the fields after the level, including those of newer releases.
const EXTENSION_LEN_MAX: usize = 256;
const BODY_LEN_MAX: usize =
    1 + 16 + 8 + 8 + 2 + NAME_LEN_MAX + 2 + ADDRESS_LEN_MAX + 1 + EXTENSION_LEN_MAX;

/// A field of a [`Hello`] that is out of range.
#[derive(Debug, thiserror::Error)]
pub enum InvalidHello {
    /// The name is empty or too long.
    #[error("node name must be 1 to {NAME_LEN_MAX} bytes long, but has {0}")]
    NameLength(usize),
    /// The address is too long.
    #[error("node address must be at most {ADDRESS_LEN_MAX} bytes long, but has {0}")]
    AddressLength(usize),
}

impl Hello {
    /// Checks that the name and address are within their length limits.
    pub(crate) fn validate(&self) -> Result<(), InvalidHello> {
        if self.name.is_empty() || self.name.len() > NAME_LEN_MAX {
            return Err(InvalidHello::NameLength(self.name.len()));
        }
        if self.address.len() > ADDRESS_LEN_MAX {
            return Err(InvalidHello::AddressLength(self.address.len()));
        }
        Ok(())
    }

    pub(crate) fn encode(&self, options: &PeerOptions) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_u8(u8::from(self.cluster.is_some()));
        body.put_u128_le(self.cluster.unwrap_or_default());
        body.put_u64_le(self.node.0);
        body.put_u64_le(self.incarnation.0);
        for text in [&self.name, &self.address] {
            // `validate` has checked both lengths.
            body.put_u16_le(u16::try_from(text.len()).unwrap_or(u16::MAX));
            body.put_slice(text.as_bytes());
        }
        body.put_u8(self.level.0);
        options.encode(&mut body);
        let mut bytes = Vec::new();
        bytes.put_u32_le(self.version);
        bytes.put_u16_le(u16::try_from(body.len()).unwrap_or(u16::MAX));
        bytes.extend_from_slice(&body);
        bytes
    }

    /// Reads a peer's hello and checks that its protocol version equals `own_version`.
    pub(crate) async fn read(
        stream: &mut RecvStream,
        own_version: u32,
    ) -> Result<(Hello, PeerOptions), HelloError> {
        let mut prefix = [0; 6];
        stream
            .read_exact(&mut prefix)
            .await
            .map_err(HelloError::stream)?;
        let version = u32::from_le_bytes([prefix[0], prefix[1], prefix[2], prefix[3]]);
        if version != own_version {
            return Err(HelloError::Unacceptable(format!(
                "protocol version mismatch: one node uses version {version}, the other {own_version}; run adjacent releases of Warren"
            )));
        }
        let len = usize::from(u16::from_le_bytes([prefix[4], prefix[5]]));
        if len > BODY_LEN_MAX {
            return Err(HelloError::Unacceptable(format!(
                "hello message of {len} bytes exceeds the limit of {BODY_LEN_MAX}"
            )));
        }
        let mut body = vec![0; len];
        stream
            .read_exact(&mut body)
            .await
            .map_err(HelloError::stream)?;
        Self::decode(version, &body)
            .ok_or_else(|| HelloError::Unacceptable("the peer's hello message is malformed".into()))
    }

    fn decode(version: u32, mut body: &[u8]) -> Option<(Hello, PeerOptions)> {
        let has_cluster = *body.split_off(..1)?.first()? != 0;
        let cluster = u128::from_le_bytes(body.split_off(..16)?.try_into().ok()?);
        let node = u64::from_le_bytes(body.split_off(..8)?.try_into().ok()?);
        let incarnation = u64::from_le_bytes(body.split_off(..8)?.try_into().ok()?);
        let mut text = || {
            let len = u16::from_le_bytes(body.split_off(..2)?.try_into().ok()?);
            String::from_utf8(body.split_off(..usize::from(len))?.to_vec()).ok()
        };
        let (name, address) = (text()?, text()?);
        let level = FeatureLevel(*body.split_off_first()?);
        let options = PeerOptions::decode(body)?;
        let hello = Hello {
            cluster: has_cluster.then_some(cluster),
            node: NodeId(node),
            name,
            incarnation: Incarnation(incarnation),
            address,
            version,
            level,
        };
        hello.validate().is_ok().then_some((hello, options))
    }
}

/// An error in reading a peer's hello.
pub(crate) enum HelloError {
    /// The stream or connection ended.
    Lost(String),
    /// The hello is malformed or has an incompatible version.
    Unacceptable(String),
}

impl HelloError {
    fn stream(error: quinn::ReadExactError) -> Self {
        HelloError::Lost(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            cluster: Some(u128::MAX - 5),
            node: NodeId(7),
            name: "rabbit-ü".into(),
            incarnation: Incarnation(3),
            address: "host:25672".into(),
            version: 9,
            level: FeatureLevel::NEWEST,
        }
    }

    fn options() -> PeerOptions {
        PeerOptions {
            round_trip_max: RoundTripMax(200),
            thread_ports: vec![40_000, 7],
            claim: None,
            process: None,
        }
    }

    #[test]
    fn hello_round_trips() {
        for sent in [
            hello(),
            Hello {
                cluster: None,
                address: String::new(),
                ..hello()
            },
        ] {
            for claim in [
                None,
                Some(MemberClaim {
                    is_current: true,
                    members: vec![7, u64::MAX],
                }),
            ] {
                let options = PeerOptions {
                    claim,
                    process: sent.cluster.map(|_| 5),
                    ..options()
                };
                let bytes = sent.encode(&options);
                assert_eq!(Hello::decode(9, &bytes[6..]), Some((sent.clone(), options)));
            }
        }
    }

    #[test]
    fn malformed_hello_is_rejected() {
        let body = hello().encode(&options())[6..].to_vec();
        let without_options = body.len() - 7;
        for cut in 0..body.len() {
            let of_older_release =
                (cut == without_options).then(|| (hello(), PeerOptions::default()));
            assert_eq!(
                Hello::decode(9, &body[..cut]),
                of_older_release,
                "cut to {cut}"
            );
        }
        assert_eq!(
            Hello::decode(9, &[body, vec![0]].concat()),
            Some((hello(), options())),
            "fields added by a newer release are ignored"
        );
        let unnamed = Hello {
            name: String::new(),
            ..hello()
        };
        assert_eq!(
            Hello::decode(9, &unnamed.encode(&options())[6..]),
            None,
            "without a name"
        );
    }
}
