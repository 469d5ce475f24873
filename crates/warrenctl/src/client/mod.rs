//! Blocking client for one node's HTTP API, used by all commands.
//!
//! Requests use basic authentication or a bearer token, and exchange JSON. Transport errors and error
//! statuses become a `Failure` with a remedy, which includes the node's own `error` and `reason`
//! fields.
//!
//! Every request has a timeout, so that a hung node produces an error. A node must accept the
//! connection and start responding to a read within [`READ_TIMEOUT`], and to a change within
//! [`CHANGE_TIMEOUT`]. `--deadline` overrides both.

mod addresses;
pub mod remedies;
mod send;
mod tls;
mod typed;
mod url;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use base64::Engine as _;
use serde_json::Value;
use warren_api_types::cluster::{Cluster, ClusterMember};

use crate::failure::Failure;
use crate::local_node::LocalNode;
use crate::profile::ApiTarget;
use addresses::Addresses;
pub use remedies::shell_quote;
use remedies::{
    Denial, error_reason, grant_command, is_same_on_all_nodes, missing_vhost,
    permission_set_command,
};
pub use tls::public_tls_config;
use tls::{scheme_mismatch, tls_config};
pub use typed::Typed;
pub use url::{exchange_segment, segment};

/// Default timeout for connecting, and for the first response byte of a read.
pub const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Added to the response timeout, because a node itself waits up to `READ_TIMEOUT` for its peers
/// before it responds without them.
const PEER_WAIT_GRACE: Duration = Duration::from_millis(300);
/// Lower bound of a reduced timeout. Also the timeout of the TLS probe.
const MIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Default response timeout for changes; matches the API's own limit.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// HTTP client for one node and one user.
#[derive(Clone)]
pub struct Client {
    agent: ureq::Agent,
    /// Whether the last request had a body and was refused. A node that has not read the body closes
    /// the connection without announcing it, so the next request needs a new one.
    is_connection_stale: Arc<AtomicBool>,
    timeouts: ClientTimeouts,
    addresses: Addresses,
    authorization: String,
    user: String,
    /// Whether the client targets a node other than the one given on the command line.
    is_other_node: bool,
    /// The node whose socket replaces the addresses.
    local: Option<LocalNode>,
    /// Whether requests carry no credentials, which only that socket allows.
    is_anonymous: bool,
}

/// Timeout settings of a client.
#[derive(Debug, Clone, Copy)]
struct ClientTimeouts {
    /// Timeout that overrides the defaults, such as the one given by `--deadline`.
    explicit: Option<Duration>,
    /// Extra response time for the node to query its peers.
    grace: Duration,
}

impl ClientTimeouts {
    fn connect(self) -> Duration {
        self.explicit.unwrap_or(READ_TIMEOUT)
    }

    /// Returns the timeout for the first response byte and for each socket read or write.
    fn response(self, request: &Request<'_>) -> Duration {
        let default = match request.method {
            Method::Get => READ_TIMEOUT,
            Method::Put | Method::Post | Method::Delete => CHANGE_TIMEOUT,
        };
        self.explicit.or(request.timeout).unwrap_or(default) + self.grace
    }
}

/// An HTTP method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// Reads a resource.
    Get,
    /// Creates or replaces a resource.
    Put,
    /// Performs an action.
    Post,
    /// Deletes a resource.
    Delete,
}

impl Method {
    fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Put => "PUT",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }
}

/// An API request.
pub struct Request<'a> {
    /// The HTTP method.
    pub method: Method,
    /// The path, already percent-encoded.
    pub path: &'a str,
    /// Query parameters, not yet encoded.
    pub query: &'a [(&'a str, &'a str)],
    /// Additional headers.
    pub headers: &'a [(&'a str, &'a str)],
    /// The JSON body.
    pub body: Option<&'a Value>,
    /// Response timeout, if it differs from the default for the method.
    pub timeout: Option<Duration>,
}

impl<'a> Request<'a> {
    /// Creates a request without query, extra headers or body.
    pub fn new(method: Method, path: &'a str) -> Self {
        Self {
            method,
            path,
            query: &[],
            headers: &[],
            body: None,
            timeout: None,
        }
    }
}

/// A raw API response of any status.
pub struct ApiResponse {
    /// HTTP status.
    pub status: u16,
    address: String,
    /// The response body.
    pub text: String,
    /// Comma-separated names of the arguments or keys in the request that Warren accepts but does
    /// not implement.
    pub without_effect: Option<String>,
}

impl ApiResponse {
    /// Whether the node has refused the request with this value in its `error` field.
    pub fn is_error(&self, error: &str) -> bool {
        self.status >= 400
            && serde_json::from_str::<Value>(&self.text).is_ok_and(|body| body["error"] == error)
    }
}

/// Prefix of the error reason for a missing object.
const NOT_FOUND: &str = "Object Not Found: ";

/// Returns whether the node or a proxy has given up on a request, without judging it.
pub fn is_overload(failure: &Failure) -> bool {
    let statuses = [" returned 408", " returned 429"];
    matches!(failure, Failure::Data(reason) if statuses.iter().any(|status| reason.contains(status)))
}
/// Command that restores an administrator. An error reason that mentions it already includes its
/// remedy.
const RECOVER_ADMIN_COMMAND: &str = "warren recover-admin";
/// Start of the `Authorization` header for a token.
const BEARER: &str = "Bearer ";
/// Remedy shown after a failed login.
const LOGIN_HINT: &str = "set --user and --password, or WARREN_USER and WARREN_PASSWORD";
/// Remedy shown when a connection or channel limit is reached.
const LIMIT_HINT: &str = "close a connection, or ask an administrator to raise the limit";

impl Client {
    /// Creates a client for `target`. `timeout`, if set, overrides the default timeouts.
    pub fn new(target: &ApiTarget, timeout: Option<Duration>) -> Result<Self, Failure> {
        let addresses = Addresses::parse(&target.url)?;
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .tls_config(tls_config(addresses.most_secure(), target.ca.as_deref())?)
            .proxy(None)
            .build();
        Ok(Self {
            agent: config.into(),
            is_connection_stale: Arc::default(),
            timeouts: ClientTimeouts {
                explicit: timeout,
                grace: PEER_WAIT_GRACE,
            },
            addresses,
            authorization: match &target.token {
                Some(token) => format!("{BEARER}{}", token.trim()),
                None => authorization(&target.user, &target.password),
            },
            user: target.user.clone(),
            is_other_node: false,
            local: None,
            is_anonymous: false,
        })
    }

    /// Fails if [`Self::new`] would refuse this address.
    pub fn check_url(url: &str) -> Result<(), Failure> {
        Addresses::parse(url)?;
        Ok(())
    }

    /// Sends requests through the socket of `local`, if it is set, and without a login.
    pub fn with_local_node(self, local: Option<LocalNode>) -> Self {
        Self {
            is_anonymous: local.is_some(),
            local,
            ..self
        }
    }

    /// Returns the node whose socket the client uses.
    pub fn local_node(&self) -> Option<&LocalNode> {
        self.local.as_ref()
    }

    /// Returns a client for `member` with the same credentials. `cluster` is this node's response
    /// to `/api/cluster`.
    ///
    /// Another node gets no grace period: it is only queried about itself, so it does not wait for
    /// its peers.
    pub fn for_member(&self, cluster: &Cluster, member: &ClusterMember) -> Result<Self, Failure> {
        if member.name == cluster.node {
            return Ok(self.clone());
        }
        let name = &member.name;
        let (http, host) = http_and_host(member).ok_or_else(|| {
            Failure::Unavailable(format!("the HTTP address of node '{name}' is unknown"))
        })?;
        // Nodes on different hosts can share an HTTP address only if it is a loopback address.
        let mut others = cluster.members.iter().filter_map(http_and_host);
        if others.any(|other| other.0 == http && other.1 != host) {
            return Err(Failure::Unavailable(format!(
                "node '{name}' listens only on the loopback address {http}; run warrenctl on {host}, or change the node's http.listen"
            )));
        }
        let timeouts = ClientTimeouts {
            grace: Duration::ZERO,
            ..self.timeouts
        };
        Ok(Self {
            timeouts,
            addresses: Addresses::parse(http)?,
            is_other_node: true,
            local: None,
            is_anonymous: false,
            ..self.clone()
        })
    }

    /// Returns the name with which the client logs in.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the node's host name or IP address.
    pub fn host(&self) -> String {
        let uri = self.addresses.current().parse::<ureq::http::Uri>().ok();
        let host = uri.as_ref().and_then(|uri| uri.host());
        host.unwrap_or_default().trim_matches(['[', ']']).to_owned()
    }

    /// Sends `GET path?query` and returns the JSON body. `path` must already be encoded (see
    /// [`segment`]); `query` must not.
    pub fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, Failure> {
        self.send_request(&Request {
            query,
            ..Request::new(Method::Get, path)
        })
    }

    /// Sends a change and returns the JSON body, or null if the response has none.
    pub fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, Failure> {
        self.send_request(&Request {
            body,
            ..Request::new(method, path)
        })
    }

    /// Sends `request` and returns the JSON body, or null if the response has none.
    pub fn send_request(&self, request: &Request<'_>) -> Result<Value, Failure> {
        let response = self.send_raw(request)?;
        self.parse_response(response)
    }

    /// Returns a client for the same node with other credentials.
    pub fn as_user(&self, user: &str, password: &str) -> Self {
        Self {
            authorization: authorization(user, password),
            user: user.to_owned(),
            // No node has accepted this password yet, so a failed login may mean that it is wrong.
            is_other_node: false,
            is_anonymous: false,
            ..self.clone()
        }
    }

    /// Overrides the default timeouts.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        let timeouts = ClientTimeouts {
            explicit: Some(timeout),
            ..self.timeouts
        };
        Self { timeouts, ..self }
    }

    /// Returns the JSON body of a successful response, or converts an error response to a
    /// `Failure`.
    pub fn parse_response(&self, response: ApiResponse) -> Result<Value, Failure> {
        let ApiResponse {
            status,
            address,
            text,
            without_effect: _,
        } = response;
        if matches!(status, 201 | 204) && text.is_empty() {
            return Ok(Value::Null);
        }
        let body = serde_json::from_str::<Value>(&text);
        if status == 200 {
            return body.map_err(|error| {
                Failure::Protocol(format!(
                    "{address} did not return JSON ({error}); is this the HTTP port of a Warren node (15672 by default)?"
                ))
            });
        }
        Err(self.status_failure(status, &address, body.ok().as_ref().and_then(error_reason)))
    }

    fn status_failure(&self, status: u16, address: &str, reason: Option<String>) -> Failure {
        let reason = reason.unwrap_or_default();
        // Name the command-line flag instead of the API parameter.
        let reason = reason.replace("(force=true)", "(--force)");
        let cause = match reason.as_str() {
            "" => String::new(),
            reason => format!(": {reason}"),
        };
        let uses_token = self.authorization.starts_with(BEARER);
        match status {
            401 | 403 if uses_token => {
                let node = self.addresses.current();
                Failure::NoPermission(match Denial::of(&reason) {
                    Denial::Limit => format!("{node} refused the request{cause}; {LIMIT_HINT}"),
                    Denial::Rule => format!("{node} refused the request{cause}"),
                    Denial::Login | Denial::Tag(_) | Denial::Access => format!(
                        "{node} refused the token{cause}; an administrator can check it with `warrenctl auth explain --token-stdin`"
                    ),
                })
            }
            401 => self.denial_failure(&reason, &cause),
            403 => Failure::NoPermission(format!(
                "user '{}' may not access {address}{cause}; contact an administrator",
                self.user
            )),
            404 if cause.is_empty() => Failure::Data(format!(
                "{address} does not exist; check the name, and the virtual host with --vhost"
            )),
            // A node reports an unknown route without the name of any object.
            404 if reason.strip_prefix(NOT_FOUND) == Some("Not Found") => Failure::Data(format!(
                "the node does not support {address}; if it runs an earlier release than warrenctl, upgrade it first"
            )),
            404 if reason.starts_with(NOT_FOUND) => {
                let detail = &reason[NOT_FOUND.len()..];
                Failure::Data(match missing_vhost(detail).filter(|_| !uses_token) {
                    // A node does not reveal whether a vhost exists to a user without access to it,
                    // so offer both remedies.
                    Some(vhost) => format!(
                        "{detail}; check the name and --vhost, or create it with `warrenctl vhost declare {}`; if it exists, an administrator can grant '{}' access with `{}`",
                        shell_quote(vhost),
                        self.user,
                        permission_set_command(&self.user, vhost)
                    ),
                    None => detail.to_owned(),
                })
            }
            400..=499 => Failure::Data(format!("{address} returned {status}{cause}")),
            503 if reason.contains("publishers are blocked") => Failure::Unavailable(format!(
                "{address} returned {status}{cause}; `warrenctl doctor` shows the cause and the remedy"
            )),
            503 if is_same_on_all_nodes(&reason) => {
                Failure::Unavailable(format!("{address} returned {status}{cause}"))
            }
            503 => Failure::Unavailable(format!(
                "{} is unavailable{cause}; retry, or select another node with --url",
                self.addresses.current()
            )),
            500..=599 => Failure::Software(format!(
                "{address} failed with {status}{cause}; see the node's log for details"
            )),
            _ => Failure::Protocol(format!(
                "{address} returned {status}, which Warren's API does not use; check --url"
            )),
        }
    }

    /// Converts a 401 for a user with a password. Only a failed login suggests another password.
    fn denial_failure(&self, reason: &str, cause: &str) -> Failure {
        let (node, user) = (self.addresses.current(), &self.user);
        let refused = format!("{node} refused user '{user}'{cause}");
        let remedy = match Denial::of(reason) {
            Denial::Login if reason.contains(RECOVER_ADMIN_COMMAND) => None,
            Denial::Login if reason.contains("accepts only tokens") => {
                Some("set --token or WARREN_TOKEN".to_owned())
            }
            // The first node accepted this password, so the likely cause is the loopback
            // restriction.
            Denial::Login if self.is_other_node => Some(
                "warrenctl connects to that node directly, and `guest` and other limits.loopback_users can log in only from the node's own host; run warrenctl there, or use another --user".to_owned(),
            ),
            Denial::Login => {
                let hint = LOGIN_HINT;
                return Failure::Login { refused, hint };
            }
            Denial::Tag(tag) => Some(format!(
                "this command needs a user with the tag `{tag}`; ask an administrator for the tag, or use another --user"
            )),
            Denial::Access => grant_command(reason, user)
                .map(|command| format!("an administrator can grant access with `{command}`")),
            Denial::Limit => Some(LIMIT_HINT.to_owned()),
            Denial::Rule => None,
        };
        Failure::NoPermission(match remedy {
            Some(remedy) => format!("{refused}; {remedy}"),
            None => refused,
        })
    }

    /// Converts a transport error to a `Failure`. `timeout` is the response timeout that applied.
    fn transport_failure(&self, error: &ureq::Error, timeout: Duration) -> Failure {
        use ureq::Error::{BadUri, Http, Protocol, Timeout};
        let node = self.addresses.current();
        if let Some(other) = scheme_mismatch(node, error) {
            return Failure::Protocol(other);
        }
        if matches!(error, Protocol(_)) {
            return Failure::Protocol(format!(
                "{node} does not speak HTTP ({error}); check the port in --url"
            ));
        }
        if matches!(error, BadUri(_) | Http(_)) {
            return Failure::Config(format!("invalid address {node}: {error}; check --url"));
        }
        if let Timeout(phase) = error {
            use ureq::Timeout::{Connect, Resolve};
            let (action, limit) = if matches!(phase, Resolve | Connect) {
                ("accept the connection", self.timeouts.connect())
            } else {
                ("respond", timeout)
            };
            return Failure::Unavailable(format!(
                "{node} did not {action} within {} s; the node may be overloaded, stopped or partitioned; select another node with --url or WARREN_URL, or raise the timeout with --deadline SECONDS",
                limit.as_secs_f64()
            ));
        }
        Failure::Unavailable(format!(
            "failed to reach {node}: {error}; is the node running? Select another node with --url or WARREN_URL"
        ))
    }
}

/// Adds a warning to the failure of a change that may have reached the node.
fn warn_of_effect(failure: Failure, method: Method, error: &ureq::Error) -> Failure {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted, UnexpectedEof};
    use ureq::Timeout::{Connect, Resolve};
    let broken = [
        ConnectionAborted,
        ConnectionReset,
        Interrupted,
        UnexpectedEof,
    ];
    let was_connected = matches!(error, ureq::Error::Io(error) if broken.contains(&error.kind()))
        || matches!(error, ureq::Error::Timeout(phase) if !matches!(phase, Resolve | Connect));
    if was_connected
        && method != Method::Get
        && let Failure::Unavailable(reason) = &failure
    {
        return Failure::Unavailable(format!("{reason}; the request may have taken effect"));
    }
    failure
}

/// Returns a member's HTTP address and the host of its peer link.
fn http_and_host(member: &ClusterMember) -> Option<(&str, &str)> {
    let (host, _) = member.address.as_deref()?.rsplit_once(':')?;
    Some((member.http.as_deref()?, host))
}

fn authorization(user: &str, password: &str) -> String {
    let secret = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    format!("Basic {secret}")
}
