//! One node's HTTP API: basic authentication, JSON answers, and errors that say what to do.
//!
//! Every request has a deadline, so a node that hangs is an error and not a silence: a node must take the connection and begin to answer a plain read
//! within [`READ_TIMEOUT`], and may take longer for changes, which have [`CHANGE_TIMEOUT`]. `--deadline` sets both. The node's own reason for a refusal
//! (`reason` or `error` in its JSON) is always part of the message.

mod refusals;
mod tls;
mod url;

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use serde_json::Value;

use crate::failure::Failure;
use crate::profile::ApiTarget;
pub use refusals::shell_quote;
use refusals::{error_reason, grant_command, missing_vhost, permission_set_command};
use tls::{scheme_mismatch, tls_config};
use url::{base_url, with_query};
pub use url::{exchange_segment, segment};

/// How long a node has to take a connection, and to begin to answer what is only read.
pub const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Extra time for a node that itself waits so long for the others before it answers without them.
const PEER_WAIT_GRACE: Duration = Duration::from_millis(300);
/// The shortest time that a node is given.
const MIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a change may take: as long as the API itself allows it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// The largest answer that is read: definitions can be large.
const BODY_BYTES_MAX: u64 = 1 << 30;

/// A client of one node.
#[derive(Clone)]
pub struct Client {
    agent: ureq::Agent,
    timeouts: ClientTimeouts,
    /// Scheme, host and port, without a slash at the end.
    url: String,
    authorization: String,
    user: String,
    /// Whether it is another node than the one that the command line names.
    is_other_node: bool,
}

/// How long a node may take.
#[derive(Debug, Clone, Copy)]
struct ClientTimeouts {
    /// The deadline that the command line gives.
    explicit: Option<Duration>,
    /// Besides, for what it reads from the others.
    grace: Duration,
}

impl ClientTimeouts {
    fn connect(self) -> Duration {
        self.explicit.unwrap_or(READ_TIMEOUT)
    }

    /// How long it may take until something comes.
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
    /// Read.
    Get,
    /// Make or replace.
    Put,
    /// Do.
    Post,
    /// Take away.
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

/// One request.
pub struct Request<'a> {
    /// The HTTP method.
    pub method: Method,
    /// Encoded already.
    pub path: &'a str,
    /// Not encoded.
    pub query: &'a [(&'a str, &'a str)],
    /// More headers.
    pub headers: &'a [(&'a str, &'a str)],
    /// JSON.
    pub body: Option<&'a Value>,
    /// How long the node may take to begin its answer, if that is not what is usual for the method.
    pub timeout: Option<Duration>,
}

impl<'a> Request<'a> {
    /// A request without anything beside.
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

/// An answer as it came.
pub struct ApiResponse {
    /// HTTP status.
    pub status: u16,
    address: String,
    /// Body.
    pub text: String,
    /// The names in what was sent that have no effect yet, if there are any.
    pub without_effect: Option<String>,
}

/// The header in which a node names what has no effect.
const WITHOUT_EFFECT: &str = "warren-without-effect";

/// How a refusal begins when what is asked for is not there.
const NOT_FOUND: &str = "Object Not Found: ";
/// The command that makes an administrator where none can log in.
const RECOVER_ADMIN_COMMAND: &str = "warren recover-admin";
/// The hint for when user and password do not fit.
const LOGIN_HINT: &str = "set --user and --password, or WARREN_USER and WARREN_PASSWORD";

impl Client {
    /// A client of the node that the command line names.
    pub fn new(target: &ApiTarget, timeout: Option<Duration>) -> Result<Self, Failure> {
        let url = base_url(&target.url)?;
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .tls_config(tls_config(&url, target.ca.as_deref())?)
            .proxy(None)
            .build();
        Ok(Self {
            agent: config.into(),
            timeouts: ClientTimeouts {
                explicit: timeout,
                grace: PEER_WAIT_GRACE,
            },
            url,
            authorization: authorization(&target.user, &target.password),
            user: target.user.clone(),
            is_other_node: false,
        })
    }

    /// The same user at a member of the cluster, of which this node has given the answer of
    /// `/api/cluster`. Another node is asked about itself, and waits for nobody.
    pub fn for_member(&self, cluster: &Value, member: &Value) -> Result<Self, Failure> {
        if member["name"] == cluster["node"] {
            return Ok(self.clone());
        }
        let name = member["name"].as_str().unwrap_or_default();
        let (http, host) = http_and_host(member).ok_or_else(|| {
            Failure::Unavailable(format!("the HTTP address of node '{name}' is not known"))
        })?;
        // Nodes on different machines have the same address only if it is one of loopback.
        let others = cluster["members"].as_array().into_iter().flatten();
        let mut others = others.filter_map(http_and_host);
        if others.any(|other| other.0 == http && other.1 != host) {
            return Err(Failure::Unavailable(format!(
                "node '{name}' listens at {http} of its own machine only: run warrenctl on {host}, or change its http.listen"
            )));
        }
        let timeouts = ClientTimeouts {
            grace: Duration::ZERO,
            ..self.timeouts
        };
        Ok(Self {
            timeouts,
            url: base_url(&http)?,
            is_other_node: true,
            ..self.clone()
        })
    }

    /// The host that is asked, by name or address.
    pub fn host(&self) -> String {
        let uri = self.url.parse::<ureq::http::Uri>().ok();
        let host = uri.as_ref().and_then(|uri| uri.host());
        host.unwrap_or_default().trim_matches(['[', ']']).to_owned()
    }

    /// The JSON answer of `GET path?query`. `path` is already encoded (see [`segment`]); `query` is not.
    pub fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, Failure> {
        let response = self.send_raw(&Request {
            query,
            ..Request::new(Method::Get, path)
        })?;
        self.parse_response(response)
    }

    /// Sends a change; the answer is empty where the API answers nothing.
    pub fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Value, Failure> {
        let response = self.send_raw(&Request {
            body,
            ..Request::new(method, path)
        })?;
        self.parse_response(response)
    }

    /// A request with more to it; the answer is empty where the API answers nothing.
    pub fn send_request(&self, request: &Request<'_>) -> Result<Value, Failure> {
        let response = self.send_raw(request)?;
        self.parse_response(response)
    }

    /// The same node as another user.
    pub fn as_user(&self, user: &str, password: &str) -> Self {
        Self {
            agent: self.agent.clone(),
            timeouts: self.timeouts,
            url: self.url.clone(),
            authorization: authorization(user, password),
            user: user.to_owned(),
            // No node has taken this password yet, so a refusal may well be about it.
            is_other_node: false,
        }
    }

    /// The same node with another deadline.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        let timeouts = ClientTimeouts {
            explicit: Some(timeout),
            ..self.timeouts
        };
        Self { timeouts, ..self }
    }

    /// The same node with what is left of the time, of which so much is spent; a moment is always left.
    pub fn with_remaining_timeout(self, spent: Duration) -> Self {
        let left = self.timeouts.connect().saturating_sub(spent);
        self.with_timeout(left.max(MIN_TIMEOUT))
    }

    /// Any request, with the answer as it comes, good or bad.
    pub fn send_raw(&self, request: &Request<'_>) -> Result<ApiResponse, Failure> {
        let address = format!("{}{}", self.url, request.path);
        let mut builder = ureq::http::Request::builder()
            .method(request.method.name())
            .uri(with_query(&address, request.query))
            .header("Authorization", &self.authorization);
        for (name, value) in request.headers {
            builder = builder.header(*name, *value);
        }
        let bytes = request.body.map(ToString::to_string).unwrap_or_default();
        if request.body.is_some() {
            builder = builder.header("Content-Type", "application/json");
        }
        let timeout = self.timeouts.response(request);
        let sent = builder.body(bytes).map_err(ureq::Error::Http);
        let sent = sent.and_then(|sent| {
            let config = self.agent.configure_request(sent);
            // Not the whole answer has to be there by then: it may be long.
            let config = config
                .timeout_resolve(Some(self.timeouts.connect()))
                .timeout_connect(Some(self.timeouts.connect()))
                .timeout_recv_response(Some(timeout))
                .timeout_per_read(Some(timeout))
                .timeout_per_write(Some(timeout));
            self.agent
                .run(config.allow_non_standard_methods(true).build())
        });
        let unreachable = |error| self.transport_failure(&error, timeout);
        let mut response = sent.map_err(unreachable)?;
        let status = response.status().as_u16();
        let header = response.headers().get(WITHOUT_EFFECT);
        let without_effect = header.map(|names| {
            let names = String::from_utf8_lossy(names.as_bytes()).into_owned();
            let names: Vec<&str> = names.split(',').map(str::trim).collect();
            names.join(", ")
        });
        let text = response
            .body_mut()
            .with_config()
            .limit(BODY_BYTES_MAX)
            .read_to_string()
            .map_err(unreachable)?;
        Ok(ApiResponse {
            status,
            address,
            text,
            without_effect,
        })
    }

    /// The JSON of an answer that says that all went well.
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
                    "{address} did not answer with JSON ({error}); is this the HTTP port of a Warren node (15672 by default)?"
                ))
            });
        }
        Err(self.status_failure(status, &address, body.ok().as_ref().and_then(error_reason)))
    }

    fn status_failure(&self, status: u16, address: &str, reason: Option<String>) -> Failure {
        let reason = reason.unwrap_or_default();
        // The API's parameter is an option here.
        let reason = reason.replace("(force=true)", "(--force)");
        let cause = match reason.as_str() {
            "" => String::new(),
            reason => format!(": {reason}"),
        };
        match status {
            401 => {
                let refused = format!("{} refuses user '{}'{cause}", self.url, self.user);
                if let Some(command) = grant_command(&reason, &self.user) {
                    return Failure::NoPermission(format!(
                        "{refused}; an administrator can permit it: `{command}`"
                    ));
                }
                if reason.contains(RECOVER_ADMIN_COMMAND) {
                    return Failure::NoPermission(refused);
                }
                // The password is right, since the first node has taken it.
                if self.is_other_node && reason.ends_with("Login failed") {
                    return Failure::NoPermission(format!(
                        "{refused}; that node is asked directly, and `guest` and other limits.loopback_users may log in only from a node's own machine: run warrenctl there, or use another --user"
                    ));
                }
                if reason.ends_with("Login failed") {
                    let hint = LOGIN_HINT;
                    return Failure::Login { refused, hint };
                }
                Failure::NoPermission(format!("{refused}; {LOGIN_HINT}"))
            }
            403 => Failure::NoPermission(format!(
                "user '{}' may not see {address}{cause}; ask an administrator",
                self.user
            )),
            404 if cause.is_empty() => Failure::Data(format!(
                "{address} does not exist; check the name, and the virtual host with --vhost"
            )),
            404 if reason.starts_with(NOT_FOUND) => {
                let detail = &reason[NOT_FOUND.len()..];
                Failure::Data(match missing_vhost(detail) {
                    // A node does not tell whether there is one that the user may not know of.
                    Some(vhost) => format!(
                        "{detail}; `warrenctl vhost declare {}` makes it; if it is there, an administrator can let '{}' into it: `{}`",
                        shell_quote(vhost),
                        self.user,
                        permission_set_command(&self.user, vhost)
                    ),
                    None => detail.to_owned(),
                })
            }
            400..=499 => Failure::Data(format!("{address} answered {status}{cause}")),
            503 => Failure::Unavailable(format!(
                "{} does not serve now{cause}; ask again, or another node with --url",
                self.url
            )),
            500..=599 => Failure::Software(format!(
                "{address} failed with {status}{cause}; the node's log says more"
            )),
            _ => Failure::Protocol(format!(
                "{address} answered {status}, which Warren's API never does; check --url"
            )),
        }
    }

    /// `answer`: how long it had for its answer.
    fn transport_failure(&self, error: &ureq::Error, timeout: Duration) -> Failure {
        use ureq::Error::{BadUri, Http, Protocol, Timeout};
        let node = &self.url;
        if let Some(other) = scheme_mismatch(node, error) {
            return Failure::Protocol(other);
        }
        if matches!(error, Protocol(_)) {
            return Failure::Protocol(format!(
                "{node} does not speak HTTP ({error}); check the port in --url"
            ));
        }
        if matches!(error, BadUri(_) | Http(_)) {
            return Failure::Config(format!("{node} is no usable address: {error}; check --url"));
        }
        if let Timeout(phase) = error {
            use ureq::Timeout::{Connect, Resolve};
            let (action, limit) = if matches!(phase, Resolve | Connect) {
                ("take the connection", self.timeouts.connect())
            } else {
                ("answer", timeout)
            };
            return Failure::Unavailable(format!(
                "{node} did not {action} within {} s; the node may be overloaded, stopped or cut off: ask another one with --url or WARREN_URL, or let it take longer with --deadline SECONDS",
                limit.as_secs_f64()
            ));
        }
        Failure::Unavailable(format!(
            "cannot reach {node}: {error}; is the node running? Another one can be asked with --url or WARREN_URL"
        ))
    }
}

/// A member's HTTP address and the host of its link. An older release tells the address that is
/// listened at, and dialling 0.0.0.0 leads to this machine.
fn http_and_host(member: &Value) -> Option<(String, &str)> {
    let (host, _) = member["address"].as_str()?.rsplit_once(':')?;
    let http = member["http"].as_str()?;
    let http = match http.parse::<SocketAddr>() {
        Ok(any) if any.ip().is_unspecified() => format!("{host}:{}", any.port()),
        Ok(_) | Err(_) => http.to_owned(),
    };
    Some((http, host))
}

fn authorization(user: &str, password: &str) -> String {
    let secret = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{password}"));
    format!("Basic {secret}")
}
