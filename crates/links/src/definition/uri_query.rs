//! The query of an AMQP URI. It has the options of RabbitMQ's Erlang clients, and
//! `shared_connection`. No error quotes a key or a value, because either may be part of a password.

use super::amqp10::Amqp10Options;
use super::error::UriError::{self, InvalidOption};
use super::uri::{FRAME_MAX, decode};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;
use warren_amqp091::{FRAME_MIN_SIZE, ShortStr};
use warren_amqp091_client::Mechanism;

const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The options of a URI.
pub(super) struct Query {
    pub(super) options: ConnectionOptions,
    pub(super) connect_timeout: Duration,
    pub(super) tls: TlsOptions,
}

/// The options that concern the AMQP connection. A limit of 0 leaves the choice to the broker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ConnectionOptions {
    /// The acceptable SASL mechanisms, in order of preference.
    pub(crate) mechanisms: Vec<Mechanism>,
    pub(crate) heartbeat_s: u16,
    pub(crate) channel_max: u16,
    pub(crate) frame_max: u32,
    /// The name of the connection, if links with equal URIs share it.
    pub(crate) shared_connection: Option<String>,
    pub(crate) amqp10: Amqp10Options,
}

impl Default for ConnectionOptions {
    fn default() -> Self {
        Self {
            mechanisms: vec![Mechanism::Plain, Mechanism::AmqPlain],
            heartbeat_s: 10,
            channel_max: 0,
            frame_max: FRAME_MAX,
            shared_connection: None,
            amqp10: Amqp10Options::default(),
        }
    }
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
    /// The password with which that key is encrypted.
    pub key_password: Option<KeyPassword>,
    /// Whether any server certificate is accepted.
    pub skips_verification: bool,
    /// The most intermediate certificates between the server's certificate and a trusted CA.
    pub intermediates_max: Option<u8>,
    /// The name to expect in the server's certificate, instead of the host.
    pub server_name: Option<String>,
    /// Whether the handshake omits the server name indication, and the certificate may have any
    /// name.
    pub omits_server_name: bool,
}

/// The password of a private key. Its `Debug` form does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyPassword(pub String);

impl fmt::Debug for KeyPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

impl Query {
    pub(super) fn parse(text: &str) -> Result<Self, UriError> {
        let mut query = Self {
            options: ConnectionOptions::default(),
            connect_timeout: DEFAULT_CONNECT_TIMEOUT,
            tls: TlsOptions::default(),
        };
        let (mut mechanisms, mut seen) = (Vec::new(), Vec::new());
        for pair in text.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = decode(value)?;
            if key == "auth_mechanism" {
                let invalid =
                    InvalidOption("auth_mechanism", "plain, amqplain, external or crdemo");
                mechanisms.push(parse_mechanism(&value).ok_or(invalid)?);
            } else if !seen.contains(&key) {
                // As in RabbitMQ, the first value of a repeated option applies.
                query.set(key, &value)?;
                seen.push(key);
            }
        }
        if !mechanisms.is_empty() {
            query.options.mechanisms = mechanisms;
        }
        if query.tls.key.is_some() && query.tls.certificate.is_none() {
            return Err(UriError::Requires("keyfile", "certfile"));
        }
        Ok(query)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), UriError> {
        let options = &mut self.options;
        match (key, value) {
            ("heartbeat", _) => {
                let seconds = value.parse();
                options.heartbeat_s =
                    seconds.map_err(|_| InvalidOption("heartbeat", "0 to 65535 seconds"))?;
            }
            ("connection_timeout", "0") | ("frame_max", "0") => {}
            ("connection_timeout", _) => {
                let ms = value.parse::<u32>();
                let ms = ms
                    .map_err(|_| InvalidOption("connection_timeout", "a number of milliseconds"))?;
                self.connect_timeout = Duration::from_millis(ms.into());
            }
            ("channel_max", _) => {
                options.channel_max = value
                    .parse()
                    .map_err(|_| InvalidOption("channel_max", "0 to 65535"))?;
            }
            ("frame_max", _) => {
                let max = value.parse().ok().filter(|max| *max >= FRAME_MIN_SIZE);
                options.frame_max =
                    FRAME_MAX.min(max.ok_or(InvalidOption("frame_max", "0, or at least 4096"))?);
            }
            ("shared_connection", _) if (1..=ShortStr::MAX).contains(&value.len()) => {
                options.shared_connection = Some(value.to_owned());
            }
            ("shared_connection", _) => return Err(UriError::SharedConnectionName),
            _ if options.amqp10.set(key, value)? => {}
            _ => self.tls.set(key, value)?,
        }
        Ok(())
    }
}

impl TlsOptions {
    fn set(&mut self, key: &str, value: &str) -> Result<(), UriError> {
        match (key, value) {
            ("cacertfile", _) => self.ca = Some(value.into()),
            ("certfile", _) => self.certificate = Some(value.into()),
            ("keyfile", _) => self.key = Some(value.into()),
            ("password", _) => self.key_password = Some(KeyPassword(value.into())),
            ("verify", "verify_peer" | "verify_none") => {
                self.skips_verification = value == "verify_none";
            }
            ("verify", _) => return Err(InvalidOption("verify", "verify_peer or verify_none")),
            ("depth", _) => {
                self.intermediates_max = Some(
                    value
                        .parse()
                        .map_err(|_| InvalidOption("depth", "0 to 255"))?,
                );
            }
            ("server_name_indication", "disable") => self.omits_server_name = true,
            ("server_name_indication", _) => self.server_name = Some(value.into()),
            // Wildcard names always match as in HTTPS, and a server always presents a certificate.
            ("customize_hostname_check", "https") | ("fail_if_no_peer_cert", _) => {}
            ("customize_hostname_check", _) => {
                return Err(InvalidOption("customize_hostname_check", "https"));
            }
            _ => return Err(UriError::UnknownOption),
        }
        Ok(())
    }
}

/// Parses a value of `auth_mechanism`, which may name its Erlang module.
fn parse_mechanism(value: &str) -> Option<Mechanism> {
    let name = value.trim_prefix("amqp_auth_mechanisms:");
    match name.to_ascii_lowercase().as_str() {
        "plain" => Some(Mechanism::Plain),
        "amqplain" => Some(Mechanism::AmqPlain),
        "external" => Some(Mechanism::External),
        "crdemo" => Some(Mechanism::ChallengeDemo),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Uri;

    #[test]
    fn options_of_rabbitmq_are_accepted() {
        let text = "AMQPS://h?depth=3&customize_hostname_check=https&fail_if_no_peer_cert=true\
            &certfile=c&password=s%26cret&channel_max=1&heartbeat=0&heartbeat=9\
            &connection_timeout=250&auth_mechanism=external&auth_mechanism=amqp_auth_mechanisms:amqplain";
        let uri = Uri::parse(text).unwrap();
        let (options, address) = (uri.options, uri.address.unwrap());
        assert_eq!(
            options.mechanisms,
            [Mechanism::External, Mechanism::AmqPlain]
        );
        assert_eq!((options.channel_max, options.heartbeat_s), (1, 0));
        assert_eq!(address.connect_timeout, Duration::from_millis(250));
        assert!(!format!("{address:?}").contains("cret"));
        let tls = address.tls.unwrap();
        assert_eq!(tls.intermediates_max, Some(3));
        assert_eq!(tls.key_password.unwrap().0, "s&cret");
    }

    #[test]
    fn tls_options_do_not_apply_without_amqps() {
        let uri = Uri::parse("amqp://h?verify=verify_none&cacertfile=ca.pem").unwrap();
        assert_eq!(uri.address.unwrap().tls, None);
    }

    #[test]
    fn invalid_values_name_their_option() {
        for pair in [
            "depth=-1",
            "auth_mechanism=gssapi",
            "customize_hostname_check=no",
            "frame_max=1",
            "shared_connection=",
        ] {
            let error = Query::parse(pair).err().unwrap().to_string();
            assert!(
                error.starts_with(pair.split('=').next().unwrap()),
                "{error}"
            );
        }
        assert!(Uri::parse("amqp:///shop?shared_connection=a").is_err());
    }
}
