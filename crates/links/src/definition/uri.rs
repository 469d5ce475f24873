//! AMQP URIs. Neither the errors of the parser nor the `Display` and `Debug` forms of a URI contain
//! its credentials.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::fmt;
use std::net::Ipv6Addr;
use std::path::PathBuf;
use std::time::Duration;
use warren_protocol::{FRAME_MIN_SIZE, ShortStr};

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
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

    /// Returns the URI for a link's attempt with this number.
    pub fn pick(&self, attempt: u64) -> &Uri {
        &self.0[(attempt % self.0.len() as u64) as usize]
    }

    /// Returns all URIs.
    pub fn iter(&self) -> impl Iterator<Item = &Uri> {
        self.0.iter()
    }
}

/// An `amqp` or `amqps` URI.
#[derive(Clone, PartialEq, Eq)]
pub struct Uri {
    /// The broker's address, or `None` for this cluster.
    pub address: Option<Address>,
    /// The virtual host, if the URI has a path.
    pub vhost: Option<String>,
    pub(crate) user: String,
    pub(crate) password: String,
    /// Whether to log in with the client certificate instead of the password.
    pub(crate) uses_external: bool,
    pub(crate) heartbeat_s: u16,
    pub(crate) connection_timeout: Duration,
    /// 0 leaves the choice to the broker.
    pub(crate) channel_max: u16,
    pub(crate) frame_max: u32,
}

/// The network address of a broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// A host name in lowercase, or an IP address without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// Present if the connection uses TLS.
    pub tls: Option<TlsOptions>,
}

/// The TLS options of a URI.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TlsOptions {
    /// The trusted CAs. `None` means those of the operating system.
    pub ca: Option<PathBuf>,
    /// The client certificate chain.
    pub certificate: Option<PathBuf>,
    /// The client's private key. `None` means that it is in the certificate's file.
    pub key: Option<PathBuf>,
    /// Whether any server certificate is accepted.
    pub skips_verification: bool,
    /// The name to expect in the server's certificate, instead of the host.
    pub server_name: Option<String>,
    /// Whether the handshake omits the server name indication.
    pub omits_server_name: bool,
}

impl Uri {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let (rest, is_tls) = match text.split_once("://") {
            Some(("amqp", rest)) => (rest, false),
            Some(("amqps", rest)) => (rest, true),
            Some(_) | None => return Err("it must start with amqp:// or amqps://"),
        };
        let (authority, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        // An unescaped slash in a password would otherwise show part of it as the virtual host.
        if rest.contains('@') || text.contains('#') {
            return Err(
                "reserved characters in the credentials, path and query must be percent-encoded",
            );
        }
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (login, host) = authority.rsplit_once('@').unwrap_or(("guest", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, "guest"));
        let (host, port) = split_host(host).ok_or("the host or port is invalid")?;
        let mut uri = Self {
            vhost: parse_vhost(path)?,
            user: decode(user)?,
            password: decode(password)?,
            ..Self::default()
        };
        let mut tls = TlsOptions::default();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            uri.set_option(&mut tls, key, &decode(value)?)?;
        }
        if !is_tls && tls != TlsOptions::default() {
            return Err("TLS options require amqps://");
        }
        if tls.key.is_some() && tls.certificate.is_none() {
            return Err("keyfile requires certfile");
        }
        if host.is_empty() && (port.is_some() || is_tls) {
            return Err("a port or amqps:// requires a host");
        }
        uri.address = (!host.is_empty()).then(|| Address {
            host,
            port: port.unwrap_or(if is_tls { 5671 } else { 5672 }),
            tls: is_tls.then_some(tls),
        });
        Ok(uri)
    }

    fn set_option(
        &mut self,
        tls: &mut TlsOptions,
        key: &str,
        value: &str,
    ) -> Result<(), &'static str> {
        match (key, value) {
            ("heartbeat", _) => {
                self.heartbeat_s = value
                    .parse()
                    .map_err(|_| "heartbeat must be 0 to 65535 seconds")?;
            }
            ("connection_timeout", _) => {
                let ms = value.parse::<u32>().ok().filter(|ms| *ms > 0);
                let ms =
                    ms.ok_or("connection_timeout must be a positive number of milliseconds")?;
                self.connection_timeout = Duration::from_millis(ms.into());
            }
            ("channel_max", _) => {
                let max = value.parse().ok().filter(|max| *max != 1);
                self.channel_max = max.ok_or("channel_max must be 0, or 2 to 65535")?;
            }
            ("frame_max", "0") => self.frame_max = FRAME_MAX,
            ("frame_max", _) => {
                let max = value
                    .parse::<u32>()
                    .ok()
                    .filter(|max| *max >= FRAME_MIN_SIZE);
                self.frame_max = max
                    .ok_or("frame_max must be 0, or at least 4096")?
                    .min(FRAME_MAX);
            }
            ("auth_mechanism", _) => {
                self.uses_external = value.eq_ignore_ascii_case("external");
                if !self.uses_external && !value.eq_ignore_ascii_case("plain") {
                    return Err("auth_mechanism must be plain or external");
                }
            }
            ("cacertfile", _) => tls.ca = Some(value.into()),
            ("certfile", _) => tls.certificate = Some(value.into()),
            ("keyfile", _) => tls.key = Some(value.into()),
            ("verify", "verify_peer" | "verify_none") => {
                tls.skips_verification = value == "verify_none"
            }
            ("verify", _) => return Err("verify must be verify_peer or verify_none"),
            ("server_name_indication", "disable") => tls.omits_server_name = true,
            ("server_name_indication", _) => tls.server_name = Some(value.into()),
            // Common in RabbitMQ's examples. A TLS server always presents a certificate.
            ("fail_if_no_peer_cert", _) => {}
            _ => {
                return Err(
                    "the query may contain only heartbeat, connection_timeout, channel_max, frame_max, auth_mechanism, cacertfile, certfile, keyfile, verify and server_name_indication",
                );
            }
        }
        Ok(())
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
}

fn parse_vhost(path: &str) -> Result<Option<String>, &'static str> {
    let Some(encoded) = path.strip_prefix('/').filter(|name| !name.is_empty()) else {
        return Ok(None);
    };
    if encoded.contains('/') {
        return Err("a slash in the virtual host must be written as %2F");
    }
    match decode(encoded)? {
        vhost if vhost.len() > ShortStr::MAX => Err("the virtual host is longer than 255 bytes"),
        vhost => Ok(Some(vhost)),
    }
}

fn decode(text: &str) -> Result<String, &'static str> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded
        .map(Into::into)
        .map_err(|_| "it is not UTF-8 after percent-decoding")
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
            Some(vhost) => write!(f, "/{}", utf8_percent_encode(vhost, ESCAPED)),
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The URI of this cluster, without a virtual host.
impl Default for Uri {
    fn default() -> Self {
        Self {
            address: None,
            vhost: None,
            user: String::new(),
            password: String::new(),
            uses_external: false,
            heartbeat_s: 10,
            connection_timeout: Duration::from_secs(30),
            channel_max: 0,
            frame_max: FRAME_MAX,
        }
    }
}
