//! The broker that a migration starts from: its options, its HTTP API and its AMQP address.

use std::path::PathBuf;

use serde_json::Value;
use warren_api_types::cluster::Cluster;

use super::links::NAME;
use super::options::{Options, StoredOptions};
use super::routes::Protocol;
use super::{LIST_TIMEOUT, items, text};
use crate::client::{Client, Method, Request, Typed, segment};
use crate::commands::Context;
use crate::failure::Failure;
use crate::profile::ApiTarget;

const GUEST: &str = "guest";

/// Selects the RabbitMQ to migrate.
#[derive(Debug, clap::Args)]
pub struct SourceOptions {
    /// RabbitMQ's management address, usually on port 15672 [default: as given to start].
    #[arg(long, value_name = "URL", env = "WARREN_FROM", hide_env_values = true)]
    from: Option<String>,
    /// An administrator of RabbitMQ. The links log in as this user too [default: as given to start,
    /// or guest].
    #[arg(long, value_name = "USER", env = "WARREN_FROM_USER")]
    from_user: Option<String>,
    /// That user's password; safer in the environment [default: that of the links, or guest].
    #[arg(long, value_name = "PASSWORD", env = "WARREN_FROM_PASSWORD")]
    #[arg(hide_env_values = true)]
    from_password: Option<String>,
    /// PEM file with the CA of RabbitMQ's management certificate, for https.
    #[arg(long, value_name = "FILE", env = "WARREN_FROM_CA")]
    from_ca: Option<PathBuf>,
    /// Migrate only this virtual host [default: as given to start, or all].
    #[arg(long)]
    vhost: Option<String>,
}

/// The option of the commands that create links.
#[derive(Debug, clap::Args)]
pub struct AmqpOption {
    /// Where Warren's nodes reach RabbitMQ, as an amqp or amqps URI without a login or a virtual
    /// host [default: as given before, or the host of --from, with RabbitMQ's AMQP port].
    #[arg(
        long,
        value_name = "URI",
        env = "WARREN_FROM_AMQP",
        hide_env_values = true
    )]
    pub(super) from_amqp: Option<String>,
}

/// Read access to the source's HTTP API.
pub(super) struct Source {
    /// The options that select the source, as given or remembered.
    pub(super) options: Options,
    pub(super) stored: StoredOptions,
    password: String,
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

impl Source {
    /// Like [`Self::connect`], but keeps to the virtual host that `start` was limited to.
    pub(super) fn resume(context: &Context, given: &SourceOptions) -> Result<Self, Failure> {
        let mut source = Self::connect(context, given)?;
        if given.vhost.is_none()
            && let Some(Some(vhost)) = source.stored.common(|options| &options.vhost)
        {
            context.print_status(&format!("the migration covers only vhost '{vhost}'"));
            source.options.vhost = Some(vhost);
        }
        Ok(source)
    }

    /// Logs in, and checks that the source is another cluster and has the selected virtual host.
    pub(super) fn connect(context: &Context, given: &SourceOptions) -> Result<Self, Failure> {
        // Error messages quote the address.
        if given.from.as_ref().is_some_and(|from| from.contains('@')) {
            return Err(Failure::Usage(
                "--from must not contain a login; use --from-user and --from-password".into(),
            ));
        }
        if let Some(Err(failure)) = given.from.as_deref().map(Client::check_url) {
            return Err(Failure::Config(with_source_remedy(&failure)));
        }
        let stored = StoredOptions::read(&context.client, given.vhost.as_deref())?;
        let options = given.complete(&stored)?;
        let password = given
            .from_password
            .clone()
            .or_else(|| stored.password(&options.from, &options.from_user));
        let target = ApiTarget {
            url: options.from.clone(),
            user: options.from_user.clone(),
            password: password.unwrap_or_else(|| GUEST.to_owned()),
            token: None,
            ca: options.from_ca.clone(),
        };
        let client = Client::new(&target, None);
        let mut source = Self {
            options,
            stored,
            password: target.password,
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

    /// Returns whether the source is a RabbitMQ that stores every message as AMQP 0-9-1.
    pub(super) fn is_before_rabbitmq_4(&self) -> bool {
        self.overview["product_name"] != "Warren"
            && text(&self.overview, "rabbitmq_version").starts_with("3.")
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
    pub(super) fn amqp_address(&self, given: Option<&str>) -> Result<AmqpAddress, Failure> {
        let login = [&self.options.from_user, &self.password].map(|part| segment(part));
        if let Some(uri) = given {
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

impl SourceOptions {
    fn complete(&self, stored: &StoredOptions) -> Result<Options, Failure> {
        let earlier = stored
            .common(|options| &options.from)
            .filter(|from| !from.is_empty());
        let from = self.from.clone().or(earlier).ok_or_else(|| {
            Failure::Usage("set --from to RabbitMQ's management address; it is optional only while a migration from one address is in progress".into())
        })?;
        let earlier = stored
            .by_vhost
            .values()
            .find(|options| options.from == from);
        let user = self
            .from_user
            .as_ref()
            .or(earlier.map(|options| &options.from_user));
        // A later command may run in another directory.
        let ca = self
            .from_ca
            .as_ref()
            .map(|file| std::path::absolute(file).unwrap_or_else(|_| file.clone()));
        Ok(Options {
            from_user: user.map_or(GUEST, String::as_str).to_owned(),
            from_ca: ca.or_else(|| earlier?.from_ca.clone()),
            vhost: self.vhost.clone(),
            from,
            ..Options::default()
        })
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

    /// Returns the URI of a virtual host, which contains the password. Its AMQP 0-9-1 links
    /// share a connection, so that they do not use up the source's connection limits.
    pub(super) fn uri(&self, vhost: &str, protocol: Protocol) -> String {
        let (scheme, login, host, query) = (&self.scheme, &self.login, &self.host, &self.query);
        let (vhost, separator) = (segment(vhost), if query.is_empty() { '?' } else { '&' });
        let uri = format!("{scheme}://{login}@{host}/{vhost}{query}");
        match protocol {
            Protocol::Amqp091 => format!("{uri}{separator}shared_connection={NAME}"),
            Protocol::Amqp10 => uri,
        }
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
                .map(|address| address.uri("/", Protocol::Amqp091))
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
