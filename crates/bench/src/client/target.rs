//! Parses a broker address: `host:port` or `amqp://user:password@host:port/vhost`.
//!
//! Only loopback addresses are accepted, because a load test against another host amounts to a
//! denial-of-service attack.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::str::FromStr;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use percent_encoding::percent_decode_str;

/// A broker's address and the credentials to log in with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// A loopback address.
    pub address: SocketAddr,
    /// User name.
    pub user: String,
    /// Password.
    pub password: String,
    /// Virtual host.
    pub vhost: String,
    /// The host and port as given, without credentials, for use in messages.
    pub label: String,
}

const DEFAULT_PORT: u16 = 5672;

impl FromStr for Target {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        // clap prints only the outermost error, so flatten the chain.
        Self::parse(text).map_err(|error| anyhow!("{error:#}"))
    }
}

impl Target {
    fn parse(text: &str) -> Result<Self> {
        let rest = match text.split_once("://") {
            Some(("amqp", rest)) => rest,
            Some((scheme, _)) => {
                bail!("{text}: the scheme {scheme} is not supported, only amqp is")
            }
            None => text,
        };
        let (credentials, rest) = match rest.rsplit_once('@') {
            Some((credentials, rest)) => (credentials, rest),
            None => ("guest:guest", rest),
        };
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let (host, vhost) = match rest.split_once('/') {
            Some((host, vhost)) => (host, percent_decode(vhost)?),
            None => (rest, "/".to_owned()),
        };
        ensure!(!host.is_empty(), "{text}: missing host; expected host:port");
        Ok(Self {
            address: resolve_loopback(host)
                .with_context(|| format!("invalid broker address {host}"))?,
            user: percent_decode(user)?,
            password: percent_decode(password)?,
            vhost,
            label: host.to_owned(),
        })
    }
}

/// Resolves `host` and returns its first address. Fails unless all its addresses are loopback
/// addresses.
fn resolve_loopback(host: &str) -> Result<SocketAddr> {
    let has_port = host.rsplit_once(':').is_some_and(|(name, port)| {
        port.parse::<u16>().is_ok() && (!name.contains(':') || name.ends_with(']'))
    });
    let host = if has_port {
        host.to_owned()
    } else {
        format!("{host}:{DEFAULT_PORT}")
    };
    let mut addresses = host.to_socket_addrs()?.peekable();
    let first = *addresses.peek().context("the host name did not resolve")?;
    for address in addresses {
        ensure!(
            address.ip().is_loopback(),
            "{} is not a loopback address; only local brokers can be benchmarked",
            address.ip()
        );
    }
    Ok(first)
}

/// Decodes percent-encoding, which URLs require for `/`, `:` and `@` in names.
fn percent_decode(text: &str) -> Result<String> {
    // The library passes a malformed escape through, which would hide a typo in a password.
    for escape in text.split('%').skip(1) {
        let digits = escape.bytes().take(2).filter(u8::is_ascii_hexdigit);
        ensure!(
            digits.count() == 2,
            "{text}: % must be followed by two hex digits"
        );
    }
    Ok(percent_decode_str(text).decode_utf8()?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_port_and_amqp_url_parse() {
        let short: Target = "127.0.0.1:5673".parse().unwrap();
        assert_eq!(
            (
                short.address.port(),
                short.user.as_str(),
                short.vhost.as_str()
            ),
            (5673, "guest", "/")
        );
        let long: Target = "amqp://me:p%40ss@127.0.0.2/a%2Fb".parse().unwrap();
        assert_eq!(
            long.address,
            "127.0.0.2:5672".parse::<SocketAddr>().unwrap()
        );
        assert_eq!(
            (
                long.user.as_str(),
                long.password.as_str(),
                long.vhost.as_str()
            ),
            ("me", "p@ss", "a/b")
        );
        assert_eq!(
            "[::1]:7".parse::<Target>().unwrap().address,
            "[::1]:7".parse::<SocketAddr>().unwrap()
        );
    }

    #[test]
    fn malformed_escape_is_rejected() {
        for bad in ["%", "a%4", "%zz", "%%41", "%ff"] {
            assert!(percent_decode(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn non_loopback_address_is_rejected() {
        for other in [
            "10.0.0.1:5672",
            "0.0.0.0:5672",
            "amqp://127.0.0.1@192.0.2.7:5672",
            "[2001:db8::1]:5672",
        ] {
            let error = other.parse::<Target>().unwrap_err().to_string();
            assert!(error.contains("not a loopback address"), "{other}: {error}");
        }
        assert!("amqps://127.0.0.1".parse::<Target>().is_err());
        assert!("".parse::<Target>().is_err());
    }
}
