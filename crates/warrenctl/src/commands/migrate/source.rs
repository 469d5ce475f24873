//! The broker that a migration starts from: its options, its HTTP API and its AMQP address.

use std::path::PathBuf;

use serde_json::Value;
use warren_api_types::cluster::Cluster;

use super::links::NAME;
use super::{LIST_TIMEOUT, items, text};
use crate::client::{Client, Method, Request, Typed, segment};
use crate::commands::Context;
use crate::failure::Failure;
use crate::profile::ApiTarget;

/// Selects the RabbitMQ to migrate.
#[derive(Debug, clap::Args)]
pub struct SourceOptions {
    /// RabbitMQ's management address, usually on port 15672.
    #[arg(long, value_name = "URL", env = "WARREN_FROM", hide_env_values = true)]
    from: String,
    /// An administrator of RabbitMQ. The links log in as this user too.
    #[arg(
        long,
        value_name = "USER",
        env = "WARREN_FROM_USER",
        default_value = "guest"
    )]
    from_user: String,
    /// That user's password; safer in the environment.
    #[arg(long, value_name = "PASSWORD", env = "WARREN_FROM_PASSWORD")]
    #[arg(default_value = "guest", hide_env_values = true)]
    from_password: String,
    /// PEM file with the CA of RabbitMQ's management certificate, for https.
    #[arg(long, value_name = "FILE", env = "WARREN_FROM_CA")]
    from_ca: Option<PathBuf>,
    /// Migrate only this virtual host [default: all].
    #[arg(long)]
    vhost: Option<String>,
}

/// The option of the commands that create links.
#[derive(Debug, clap::Args)]
pub struct AmqpOption {
    /// Where Warren's nodes reach RabbitMQ, as an amqp or amqps URI without a login or a virtual
    /// host [default: the host of --from, with RabbitMQ's AMQP port].
    #[arg(
        long,
        value_name = "URI",
        env = "WARREN_FROM_AMQP",
        hide_env_values = true
    )]
    from_amqp: Option<String>,
}

/// Read access to the source's HTTP API.
pub(super) struct Source<'a> {
    options: &'a SourceOptions,
    client: Client,
    overview: Value,
}

/// The address and login with which links reach the source.
pub(super) struct AmqpAddress {
    scheme: String,
    login: String,
    host: String,
    /// Empty, or the options with their leading question mark.
    query: String,
}

impl<'a> Source<'a> {
    /// Logs in, and checks that the source is another cluster and has the selected virtual host.
    pub(super) fn connect(context: &Context, options: &'a SourceOptions) -> Result<Self, Failure> {
        // Error messages quote the address.
        if options.from.contains('@') {
            return Err(Failure::Usage(
                "--from must not contain a login; use --from-user and --from-password".into(),
            ));
        }
        let target = ApiTarget {
            url: options.from.clone(),
            user: options.from_user.clone(),
            password: options.from_password.clone(),
            token: None,
            ca: options.from_ca.clone(),
        };
        let client = Client::new(&target, None);
        let mut source = Self {
            options,
            client: client.map_err(|failure| Failure::Config(with_source_remedy(&failure)))?,
            overview: Value::Null,
        };
        // Other users see only some of the queues and connections, so the rest would seem drained.
        let tags = source.get("/api/whoami")?["tags"].to_string();
        if !tags.split(['"', ',']).any(|tag| tag == "administrator") {
            return Err(source.login_failure());
        }
        source.overview = source.get("/api/overview")?;
        if source.is_same_cluster(&context.client)? {
            return Err(Failure::Usage(
                "--from and --url name the same cluster; set --from to RabbitMQ's management address".into(),
            ));
        }
        if let Some(vhost) = source.vhost() {
            source.get(&format!("/api/vhosts/{}", segment(vhost)))?;
        }
        Ok(source)
    }

    pub(super) fn user(&self) -> &str {
        &self.options.from_user
    }

    /// Returns the virtual host to which the migration is limited, if any.
    pub(super) fn vhost(&self) -> Option<&str> {
        self.options.vhost.as_deref()
    }

    /// Returns the source's product, version and address.
    pub(super) fn description(&self) -> String {
        let product = self.overview["product_name"].as_str().unwrap_or("RabbitMQ");
        let version = self.overview["product_version"].as_str();
        let version = version.unwrap_or(text(&self.overview, "rabbitmq_version"));
        format!("{product} {version} at {}", self.options.from)
    }

    /// Fetches a document.
    pub(super) fn get(&self, path: &str) -> Result<Value, Failure> {
        let request = Request {
            timeout: Some(LIST_TIMEOUT),
            ..Request::new(Method::Get, path)
        };
        let unreachable = |failure| Failure::Unavailable(with_source_remedy(&failure));
        let response = self.client.send_raw(&request).map_err(unreachable)?;
        let address = format!("{}{path}", self.options.from.trim_end_matches('/'));
        match (
            response.status,
            serde_json::from_str::<Value>(&response.text),
        ) {
            (200, Ok(document)) => Ok(document),
            (401 | 403, _) => Err(self.login_failure()),
            (status, Ok(error)) => Err(Failure::Data(format!(
                "{address} returned {status}: {}",
                text(&error, "reason")
            ))),
            (status, Err(_)) => Err(Failure::Protocol(format!(
                "{address} returned {status} without JSON; --from must be RabbitMQ's management address"
            ))),
        }
    }

    /// Fetches `/api/KIND` for the selected virtual hosts.
    pub(super) fn list(&self, kind: &str) -> Result<Vec<Value>, Failure> {
        let Value::Array(mut rows) = self.get(&format!("/api/{kind}"))? else {
            return Err(Failure::Protocol(format!(
                "{} did not return a list of {kind}",
                self.options.from
            )));
        };
        // A consumer's virtual host is that of its queue.
        let is_in = |row: &Value, vhost| row["vhost"] == vhost || row["queue"]["vhost"] == vhost;
        rows.retain(|row| self.vhost().is_none_or(|vhost| is_in(row, vhost)));
        Ok(rows)
    }

    /// Returns the address for links: the one given, or else the source's plain AMQP listener.
    pub(super) fn amqp_address(&self, option: &AmqpOption) -> Result<AmqpAddress, Failure> {
        let login =
            [&self.options.from_user, &self.options.from_password].map(|part| segment(part));
        if let Some(uri) = &option.from_amqp {
            return AmqpAddress::parse(uri, login.join(":"));
        }
        let listener = items(&self.overview, "listeners").find(|row| row["protocol"] == "amqp");
        // An operator who chose https does not expect the password to travel in plain text.
        let listener = listener.filter(|_| !self.options.from.starts_with("https:"));
        let port = listener.and_then(|row| row["port"].as_u64()).ok_or_else(|| {
            Failure::Usage("RabbitMQ uses TLS, so set its AMQP address with --from-amqp 'amqps://HOST:5671?cacertfile=FILE'".into())
        })?;
        let host = match self.client.host() {
            host if host.contains(':') => format!("[{host}]"),
            host => host,
        };
        AmqpAddress::parse(&format!("amqp://{host}:{port}"), login.join(":"))
    }

    fn is_same_cluster(&self, own: &Client) -> Result<bool, Failure> {
        if self.overview["product_name"] != "Warren" {
            return Ok(false);
        }
        let ours = own.get_typed::<Cluster>("/api/cluster", &[])?;
        let theirs = Typed::<Cluster>::parse(self.get("/api/cluster")?, "/api/cluster")?;
        let is_ours = |id: &String| ours.members.iter().any(|own| own.node == *id);
        Ok(theirs.members.iter().any(|member| is_ours(&member.node)))
    }

    fn login_failure(&self) -> Failure {
        Failure::NoPermission(format!(
            "{} refused user '{}'; set --from-user and WARREN_FROM_PASSWORD to an administrator of RabbitMQ",
            self.options.from,
            self.user()
        ))
    }
}

/// Replaces the remedy in a client's error message, which names the options for this cluster.
fn with_source_remedy(failure: &Failure) -> String {
    let message = failure.to_string();
    let cause = message.split("; ").next().unwrap_or_default();
    format!("{cause}; check --from, and --from-ca for https")
}

impl AmqpAddress {
    fn parse(uri: &str, login: String) -> Result<Self, Failure> {
        let (scheme, rest) = uri.split_once("://").unwrap_or_default();
        let (host, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        let host = host.trim_end_matches('/');
        // Without a host, a link would read from this cluster.
        if !matches!(scheme, "amqp" | "amqps") || host.is_empty() || host.contains(['@', '/']) {
            return Err(Failure::Usage(
                "--from-amqp must be amqp[s]://HOST:PORT[?OPTIONS], without a login or a virtual host".into(),
            ));
        }
        Ok(Self {
            scheme: scheme.to_owned(),
            login,
            host: host.to_owned(),
            query: query.to_owned(),
        })
    }

    /// Returns the URI of a virtual host, which contains the password. The links of a virtual host
    /// share a connection, so that they do not use up the source's connection limits.
    pub(super) fn uri(&self, vhost: &str) -> String {
        let (scheme, login, host, query) = (&self.scheme, &self.login, &self.host, &self.query);
        let (vhost, separator) = (segment(vhost), if query.is_empty() { '?' } else { '&' });
        format!("{scheme}://{login}@{host}/{vhost}{query}{separator}shared_connection={NAME}")
    }

    /// Returns the address without the login and the options.
    pub(super) fn redacted(&self) -> String {
        format!("{}://{}", self.scheme, self.host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amqp_address_keeps_options_and_refuses_login_or_vhost() {
        let uri = |text| {
            AmqpAddress::parse(text, "u:p".into())
                .ok()
                .map(|address| address.uri("/"))
        };
        assert_eq!(
            uri("amqps://[::1]:5671/?cacertfile=/a/ca.pem").as_deref(),
            Some(
                "amqps://u:p@[::1]:5671/%2F?cacertfile=/a/ca.pem&shared_connection=warren-migration"
            )
        );
        for invalid in [
            "amqp://",
            "amqp://a:b@h",
            "amqp://h/shop",
            "http://h",
            "h:5672",
        ] {
            assert_eq!(uri(invalid), None, "{invalid}");
        }
    }
}
