//! Looks up SRV records, for which the standard library has no interface.
//!
//! The lookup follows the system's resolver configuration: its name servers, search domains and
//! `ndots`. A response that does not fit in a datagram is requested again over TCP.

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, SimpleDnsError, TYPE};
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

const RESOLVER_CONFIG: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a name server gave no usable response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookupError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("invalid DNS name or response: {0}")]
    Format(#[from] SimpleDnsError),
    #[error("the name server responded with {0:?}")]
    Refused(RCODE),
    #[error("the name server did not respond")]
    TimedOut,
}

/// Returns the `host:port` targets of the SRV records of `name`. The set is empty if there are none.
pub(super) async fn lookup(name: &str) -> Result<BTreeSet<String>, LookupError> {
    // Like the C library, fall back to a local name server if the file is missing.
    let text = std::fs::read(RESOLVER_CONFIG).unwrap_or_default();
    let (config, _) = resolv_conf::Config::parse_with_errors(&text);
    let servers = config.get_nameservers_or_local().into_iter();
    let servers: Vec<SocketAddr> = servers
        .map(|ip| (IpAddr::from(ip), DNS_PORT).into())
        .collect();
    for candidate in candidates(name, &config) {
        // A failure ends the search. A later domain could have the records of another cluster.
        let targets = query_any(&servers, &candidate).await?;
        if !targets.is_empty() {
            return Ok(targets);
        }
    }
    Ok(BTreeSet::new())
}

/// Returns the absolute names to try, in order.
fn candidates(name: &str, config: &resolv_conf::Config) -> Vec<String> {
    if let Some(absolute) = name.strip_suffix('.') {
        return vec![absolute.to_owned()];
    }
    let domains = config.get_last_search_or_domain();
    let mut names: Vec<String> = domains.map(|domain| format!("{name}.{domain}")).collect();
    let is_qualified = name.matches('.').count() >= config.ndots as usize;
    names.insert(if is_qualified { 0 } else { names.len() }, name.to_owned());
    names
}

/// Returns the first usable response of the servers, or the last failure.
async fn query_any(servers: &[SocketAddr], name: &str) -> Result<BTreeSet<String>, LookupError> {
    let mut result = Err(LookupError::TimedOut);
    for server in servers {
        let response = tokio::time::timeout(QUERY_TIMEOUT, query(*server, name)).await;
        result = response.unwrap_or(Err(LookupError::TimedOut));
        if result.is_ok() {
            break;
        }
    }
    result
}

async fn query(server: SocketAddr, name: &str) -> Result<BTreeSet<String>, LookupError> {
    let mut request = Packet::new_query(RandomState::new().hash_one(name) as u16);
    request.set_flags(PacketFlag::RECURSION_DESIRED);
    let question = Question::new(Name::new(name)?, TYPE::SRV.into(), CLASS::IN.into(), false);
    request.questions.push(question);
    let request = request.build_bytes_vec()?;
    let mut response = exchange_datagrams(server, &request).await?;
    if simple_dns::header_buffer::has_flags(&response, PacketFlag::TRUNCATION)? {
        response = exchange_over_tcp(server, &request).await?;
    }
    let response = Packet::parse(&response)?;
    if ![RCODE::NoError, RCODE::NameError].contains(&response.rcode()) {
        return Err(LookupError::Refused(response.rcode()));
    }
    let targets = response.answers.iter().filter_map(|answer| {
        let RData::SRV(record) = &answer.rdata else {
            return None;
        };
        let host = record.target.to_string().to_ascii_lowercase();
        // An empty target declares that the service is not available.
        (!host.is_empty()).then(|| format!("{host}:{}", record.port))
    });
    Ok(targets.collect())
}

async fn exchange_datagrams(server: SocketAddr, request: &[u8]) -> std::io::Result<Vec<u8>> {
    const HEADER_BYTES: usize = 12;
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(request).await?;
    let mut response = vec![0; usize::from(u16::MAX)];
    loop {
        let length = socket.recv(&mut response).await?;
        // The first two bytes are the query's id.
        if length >= HEADER_BYTES && response[..2] == request[..2] {
            response.truncate(length);
            return Ok(response);
        }
    }
}

async fn exchange_over_tcp(server: SocketAddr, request: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    // A query has one name of at most 255 bytes.
    let length = (request.len() as u16).to_be_bytes();
    stream.write_all(&[&length[..], request].concat()).await?;
    let mut response = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_domains_follow_ndots() {
        let config = resolv_conf::Config::parse("search x y.z\noptions ndots:2\n").unwrap();
        assert_eq!(candidates("a.b", &config), ["a.b.x", "a.b.y.z", "a.b"]);
        assert_eq!(
            candidates("a.b.c", &config),
            ["a.b.c", "a.b.c.x", "a.b.c.y.z"]
        );
        assert_eq!(candidates("a.", &config), ["a"]);
    }
}
