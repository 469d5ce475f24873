//! The PROXY protocol, versions 1 and 2, with which a load balancer passes on a client's address.
//!
//! A connection from a trusted address must begin with a header, and one from any other address
//! must not. Guessing would let a client choose its own address. The header precedes the TLS
//! handshake, and is read without consuming a byte of what follows.
//!
//! On HTTP listeners a trusted address may omit the header, because the kubelet's probes come from
//! the same network as a load balancer's. Such a client has an unknown address.

use ipnet::IpNet;
use serde::{Deserialize, Deserializer};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::TcpStream;

const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an incomplete signature is inspected. Peeking cannot wait for further bytes.
const PEEK_INTERVAL: Duration = Duration::from_millis(50);
const V1_SIGNATURE: &[u8; 6] = b"PROXY ";
/// Maximum length of a version 1 header, including its line ending.
const V1_BYTES_MAX: usize = 107;
const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// The length of a version 2 header's addresses and ports for IPv6, the longest that are read.
const V2_ADDRESS_BYTES_MAX: usize = 36;

/// The networks whose connections come from a proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies {
    networks: Vec<IpNet>,
    /// Whether all other hosts send a header too, as with RabbitMQ's `proxy_protocol`.
    has_any: bool,
}

/// Whether a connection from a trusted address must begin with a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyHeader {
    /// A connection without a header is refused.
    Required,
    /// A connection without a header has an unknown client.
    Optional,
}

/// Why a proxy's connection was refused.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// The connection does not begin with a header.
    #[error(
        "the connection has no PROXY header; enable the PROXY protocol in the proxy, or remove its address from trusted_proxies"
    )]
    Missing,
    /// The header is invalid.
    #[error("invalid PROXY header: {0}")]
    Invalid(&'static str),
    /// The header did not arrive in time.
    #[error("timed out waiting for the PROXY header")]
    Timeout,
    /// The socket failed or was closed.
    #[error("failed to read the PROXY header: {0}")]
    Io(#[from] io::Error),
}

/// The two ends of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Endpoints {
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client connected to.
    pub local: SocketAddr,
}

impl TrustedProxies {
    /// Returns the ends of the client's connection, given those of the accepted `socket`.
    pub async fn accept(
        &self,
        stream: &mut TcpStream,
        socket: Endpoints,
        header: ProxyHeader,
    ) -> Result<Endpoints, ProxyError> {
        let resolving = async {
            let may_omit = header == ProxyHeader::Optional && self.is_trusted(socket.peer);
            if may_omit && !starts_with_signature(stream).await? {
                return Ok(with_unknown_client(socket));
            }
            self.resolve(stream, socket).await
        };
        let result = tokio::time::timeout(HEADER_TIMEOUT, resolving).await;
        result.unwrap_or(Err(ProxyError::Timeout))
    }

    async fn resolve(
        &self,
        stream: &mut (impl AsyncRead + Unpin),
        socket: Endpoints,
    ) -> Result<Endpoints, ProxyError> {
        if !self.is_trusted(socket.peer) {
            return Ok(socket);
        }
        let client = read_header(stream, socket).await?;
        let address = socket.peer.ip().to_canonical();
        // If every host may send a header, any client could otherwise log in as a loopback user.
        let is_any_host = !self.is_listed(address) && !address.is_loopback();
        if is_any_host && client.peer.ip().to_canonical().is_loopback() {
            return Ok(socket);
        }
        Ok(client)
    }

    fn is_trusted(&self, peer: SocketAddr) -> bool {
        self.has_any || self.is_listed(peer.ip().to_canonical())
    }

    fn is_listed(&self, address: IpAddr) -> bool {
        self.networks
            .iter()
            .any(|network| network.contains(&address))
    }
}

impl<'de> Deserialize<'de> for TrustedProxies {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let parse = |text: String| {
            let single = text.parse::<IpAddr>().map(|ip| ip.to_canonical().into());
            single.or_else(|_| text.parse()).map_err(|_| {
                serde::de::Error::custom(format!(
                    "\"{text}\" is not an IP address or a network such as 10.0.0.0/24"
                ))
            })
        };
        let entries = Vec::<String>::deserialize(deserializer)?.into_iter();
        let (any, networks): (Vec<_>, Vec<_>) = entries.partition(|entry| entry == "any");
        Ok(Self {
            networks: networks.into_iter().map(parse).collect::<Result<_, _>>()?,
            has_any: !any.is_empty(),
        })
    }
}

/// Returns whether a header follows, without consuming a byte.
async fn starts_with_signature(stream: &TcpStream) -> io::Result<bool> {
    let mut buffer = [0; V1_SIGNATURE.len()];
    loop {
        let length = stream.peek(&mut buffer).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let start = &buffer[..length];
        let is_prefix = V1_SIGNATURE.starts_with(start) || V2_SIGNATURE.starts_with(start);
        if !is_prefix || length == buffer.len() {
            return Ok(is_prefix);
        }
        tokio::time::sleep(PEEK_INTERVAL).await;
    }
}

async fn read_header(
    stream: &mut (impl AsyncRead + Unpin),
    socket: Endpoints,
) -> Result<Endpoints, ProxyError> {
    let mut start = [0; V1_SIGNATURE.len()];
    stream.read_exact(&mut start).await?;
    if start == *V1_SIGNATURE {
        read_v1(stream, socket).await
    } else if V2_SIGNATURE.starts_with(&start) {
        read_v2(stream, socket).await
    } else {
        Err(ProxyError::Missing)
    }
}

async fn read_v1(
    stream: &mut (impl AsyncRead + Unpin),
    socket: Endpoints,
) -> Result<Endpoints, ProxyError> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        if V1_SIGNATURE.len() + line.len() == V1_BYTES_MAX {
            return Err(ProxyError::Invalid("the line is longer than 107 bytes"));
        }
        line.push(stream.read_u8().await?);
    }
    let line = String::from_utf8_lossy(&line[..line.len() - 2]);
    let words: Vec<&str> = line.split(' ').collect();
    match words[..] {
        ["UNKNOWN", ..] => Ok(with_unknown_client(socket)),
        [
            family @ ("TCP4" | "TCP6"),
            peer,
            local,
            peer_port,
            local_port,
        ] => {
            let parse = |ip: &str, port: &str| {
                let address = SocketAddr::new(ip.parse().ok()?, port.parse().ok()?);
                (address.is_ipv4() == (family == "TCP4")).then_some(address)
            };
            let (peer, local) = parse(peer, peer_port)
                .zip(parse(local, local_port))
                .ok_or(ProxyError::Invalid("malformed address or port"))?;
            Ok(Endpoints { peer, local })
        }
        _ => Err(ProxyError::Invalid(
            "expected TCP4 or TCP6 with two addresses and two ports",
        )),
    }
}

async fn read_v2(
    stream: &mut (impl AsyncRead + Unpin),
    socket: Endpoints,
) -> Result<Endpoints, ProxyError> {
    let mut fixed = [0; 10];
    stream.read_exact(&mut fixed).await?;
    let [signature @ .., command, family, length_high, length_low] = fixed;
    if !V2_SIGNATURE.ends_with(&signature) {
        return Err(ProxyError::Missing);
    }
    let is_local = match command {
        0x20 => true,
        0x21 => false,
        _ => return Err(ProxyError::Invalid("unknown version or command")),
    };
    let length = usize::from(u16::from_be_bytes([length_high, length_low]));
    let mut addresses = vec![0; length.min(V2_ADDRESS_BYTES_MAX)];
    stream.read_exact(&mut addresses).await?;
    // Skip the optional extensions, which Warren does not use.
    let rest = (length - addresses.len()) as u64;
    if tokio::io::copy(&mut stream.take(rest), &mut tokio::io::sink()).await? < rest {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    let endpoints = match family {
        // Meant for health checks, but HAProxy also sends it for the clients of a Unix socket.
        _ if is_local => Some(with_unknown_client(socket)),
        0x11 => parse_v2_addresses::<4>(&addresses),
        0x21 => parse_v2_addresses::<16>(&addresses),
        // An unspecified family, or a Unix socket.
        0x00 | 0x31 => Some(with_unknown_client(socket)),
        _ => {
            return Err(ProxyError::Invalid(
                "unsupported address family or transport",
            ));
        }
    };
    endpoints.ok_or(ProxyError::Invalid("too short for its addresses"))
}

fn parse_v2_addresses<const N: usize>(bytes: &[u8]) -> Option<Endpoints>
where
    IpAddr: From<[u8; N]>,
{
    let (peer, rest) = bytes.split_first_chunk::<N>()?;
    let (local, rest) = rest.split_first_chunk::<N>()?;
    let (peer_port, rest) = rest.split_first_chunk()?;
    Some(Endpoints {
        peer: SocketAddr::new((*peer).into(), u16::from_be_bytes(*peer_port)),
        local: SocketAddr::new((*local).into(), u16::from_be_bytes(*rest.first_chunk()?)),
    })
}

/// Hides the proxy's address from a client of unknown origin. The proxy may be on this host, and
/// the client must not pass as a loopback client.
fn with_unknown_client(socket: Endpoints) -> Endpoints {
    let peer = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), socket.peer.port());
    Endpoints { peer, ..socket }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Resolves a connection from `from` that sends `header`, and checks that the data after the
    /// header is left in the stream.
    async fn resolve(from: &str, header: &[u8]) -> Result<String, String> {
        let trusted: TrustedProxies = serde_json::from_str(r#"["10.1.0.0/16", "::1"]"#).unwrap();
        let socket = Endpoints {
            peer: from.parse().unwrap(),
            local: "10.0.0.9:5672".parse().unwrap(),
        };
        let bytes = [header, b"AMQP\0\0\x09\x01"].concat();
        let mut stream = &bytes[..];
        let resolved = trusted.resolve(&mut stream, socket).await;
        let Endpoints { peer, local } = resolved.map_err(|error| error.to_string())?;
        assert_eq!(stream, b"AMQP\0\0\x09\x01");
        Ok(format!("{peer} {local}"))
    }

    fn v2(command: u8, family: u8, body: &[u8]) -> Vec<u8> {
        let length = u16::try_from(body.len()).unwrap().to_be_bytes();
        [&V2_SIGNATURE[..], &[command, family], &length, body].concat()
    }

    #[tokio::test]
    async fn unnamed_remote_proxy_cannot_report_loopback_client() {
        let trusted: TrustedProxies =
            serde_json::from_str(r#"["any", "10.0.0.1", "::/0"]"#).unwrap();
        for (from, is_local) in [
            ("10.0.0.2:9", false),
            ("10.0.0.1:9", true),
            ("[2001:db8::1]:9", true),
            ("127.0.0.1:9", true),
        ] {
            let peer = from.parse().unwrap();
            let mut header = &b"PROXY TCP4 127.0.0.1 127.0.0.1 7 256\r\n"[..];
            let client = trusted
                .resolve(&mut header, Endpoints { peer, local: peer })
                .await;
            assert_eq!(client.unwrap().peer.ip().is_loopback(), is_local, "{from}");
        }
    }

    #[tokio::test]
    async fn valid_headers_give_client_address() {
        let ipv4 = [192, 0, 2, 1, 192, 0, 2, 2, 0, 7, 1, 0];
        let ipv6 = [&[0; 15][..], &[2], &[0; 15], &[3], &[0, 7, 1, 0]].concat();
        for (header, expected) in [
            (
                b"PROXY TCP4 192.0.2.1 192.0.2.2 7 256\r\n".to_vec(),
                "192.0.2.1:7 192.0.2.2:256",
            ),
            (
                b"PROXY TCP6 ::2 ::3 7 256\r\n".to_vec(),
                "[::2]:7 [::3]:256",
            ),
            (b"PROXY UNKNOWN\r\n".to_vec(), "0.0.0.0:9 10.0.0.9:5672"),
            (v2(0x21, 0x11, &ipv4), "192.0.2.1:7 192.0.2.2:256"),
            (
                v2(0x21, 0x11, &[&ipv4[..], &[4; 500]].concat()),
                "192.0.2.1:7 192.0.2.2:256",
            ),
            (v2(0x21, 0x21, &ipv6), "[::2]:7 [::3]:256"),
            (v2(0x21, 0x31, &[0; 216]), "0.0.0.0:9 10.0.0.9:5672"),
            (v2(0x20, 0x11, &ipv4), "0.0.0.0:9 10.0.0.9:5672"),
            (v2(0x20, 0x00, &[]), "0.0.0.0:9 10.0.0.9:5672"),
        ] {
            assert_eq!(resolve("[::1]:9", &header).await.as_deref(), Ok(expected));
        }
    }

    #[tokio::test]
    async fn invalid_headers_are_refused_with_cause() {
        let too_long = [&b"PROXY UNKNOWN "[..], &[b'x'; 92], b"\r\n"].concat();
        for (header, cause) in [
            (Vec::new(), "no PROXY header"),
            (too_long, "longer than 107"),
            (
                b"PROXY TCP4 ::2 ::3 7 256\r\n".to_vec(),
                "malformed address",
            ),
            (
                b"PROXY TCP6 ::2 ::3 7 65536\r\n".to_vec(),
                "malformed address",
            ),
            (b"PROXY \r\n".to_vec(), "expected TCP4"),
            (v2(0x31, 0x11, &[0; 12]), "unknown version"),
            (v2(0x21, 0x12, &[0; 12]), "unsupported address family"),
            (v2(0x21, 0x21, &[0; 35]), "too short"),
            (v2(0x21, 0x11, &[0; 500])[..100].to_vec(), "failed to read"),
        ] {
            let error = resolve("10.1.2.3:9", &header).await.unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[tokio::test]
    async fn only_trusted_addresses_are_proxies() {
        assert_eq!(
            resolve("10.2.0.1:9", b"").await.unwrap(),
            "10.2.0.1:9 10.0.0.9:5672"
        );
        assert!(resolve("[::ffff:10.1.0.1]:9", b"").await.is_err());
    }
}
