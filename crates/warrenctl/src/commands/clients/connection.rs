//! `warrenctl connection`: lists, shows and closes client connections across the cluster.

use clap::Subcommand;
use serde_json::{Value, json};

use crate::client::{Method, Request, segment};
use crate::commands::{Context, listing};
use crate::failure::Failure;

const COLUMNS: [&str; 9] = [
    "name",
    "node",
    "user",
    "vhost",
    "state",
    "channels",
    "recv_oct",
    "send_oct",
    "user_provided_name",
];
const WIDE_ONLY: [&str; 2] = ["recv_oct", "send_oct"];
const LINK_COLUMNS: [&str; 7] = [
    "session",
    "handle",
    "direction",
    "address",
    "credit",
    "delivery_count",
    "link_name",
];

/// Subcommands of `warrenctl connection`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List connections.
    #[command(
        after_help = "Example: warrenctl connection list --of-user alice --columns name,state"
    )]
    List(List),
    /// Show a connection with its channels, or with its AMQP 1.0 sessions.
    #[command(after_help = "Example: warrenctl connection show '10.0.0.7:40012 -> 10.0.0.1:5672'")]
    Show(ConnectionArg),
    /// List the links of an AMQP 1.0 connection.
    #[command(after_help = "Example: warrenctl connection links '10.0.0.7:40012 -> 10.0.0.1:5672'")]
    Links(ConnectionArg),
    /// Close a connection and send the reason to the client.
    #[command(
        after_help = "Example: warrenctl connection close '10.0.0.7:40012 -> 10.0.0.1:5672' --reason 'maintenance' --yes"
    )]
    Close(Close),
    /// Close all connections of a user.
    #[command(after_help = "Example: warrenctl connection close-all --of-user alice --yes")]
    CloseAll(CloseAll),
}

/// Arguments of `connection list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// List only connections in this virtual host.
    #[arg(long, conflicts_with = "of_user")]
    vhost: Option<String>,
    /// List only connections of this user.
    #[arg(long, value_name = "USER")]
    of_user: Option<String>,
}

/// Argument that names a connection.
#[derive(Debug, clap::Args)]
pub struct ConnectionArg {
    /// Connection name, as shown by `connection list`.
    name: String,
}

/// Arguments of `connection close`.
#[derive(Debug, clap::Args)]
pub struct Close {
    /// Connection name, as shown by `connection list`.
    name: String,
    /// Reason sent to the client.
    #[arg(long, default_value = "Closed via warrenctl")]
    reason: String,
}

/// Arguments of `connection close-all`.
#[derive(Debug, clap::Args)]
pub struct CloseAll {
    /// User whose connections are closed.
    #[arg(long, value_name = "USER")]
    of_user: String,
    /// Reason sent to the clients.
    #[arg(long, default_value = "Closed via warrenctl")]
    reason: String,
}

/// Runs a `connection` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(List { vhost, of_user }) => {
            let path = match (vhost, of_user) {
                (Some(vhost), _) => format!("/api/vhosts/{}/connections", segment(vhost)),
                (None, Some(user)) => format!("/api/connections/username/{}", segment(user)),
                (None, None) => "/api/connections".to_owned(),
            };
            context.list(&path, &COLUMNS, &WIDE_ONLY)
        }
        Verb::Show(ConnectionArg { name }) => {
            let path = format!("/api/connections/{}", segment(name));
            let mut response = context.client.get(&path, &[])?;
            response["channel_list"] = context.client.get(&format!("{path}/channels"), &[])?;
            if response["protocol"] == "AMQP 1-0" {
                response["sessions"] = context.client.get(&format!("{path}/sessions"), &[])?;
            }
            context.print_object(&response)
        }
        Verb::Links(ConnectionArg { name }) => list_links(context, name),
        Verb::Close(Close { name, reason }) => {
            context.confirm(&format!("Close connection '{name}'"))?;
            close(context, name, reason)
        }
        Verb::CloseAll(CloseAll { of_user, reason }) => {
            context.confirm(&format!("Close all connections of user '{of_user}'"))?;
            close_user_connections(context, of_user, reason)
        }
    }
}

fn list_links(context: &Context, connection: &str) -> Result<(), Failure> {
    let path = format!("/api/connections/{}/sessions", segment(connection));
    let (response, mut rows) = (context.client.get(&path, &[])?, Vec::new());
    for session in listing::rows(&response, &path)? {
        for (direction, address) in [
            ("incoming", "target_address"),
            ("outgoing", "source_address"),
        ] {
            for link in listing::rows(&session[format!("{direction}_links")], &path)? {
                let mut row = link.as_object().cloned().unwrap_or_default();
                row.insert("session".into(), session["channel_number"].clone());
                row.insert("direction".into(), json!(direction));
                row.insert("address".into(), link[address].clone());
                rows.push(Value::Object(row));
            }
        }
    }
    context.print_narrowed_list(&Value::Array(rows), &path, &LINK_COLUMNS, &[])
}

/// Closes a connection without prompting.
pub fn close(context: &Context, name: &str, reason: &str) -> Result<(), Failure> {
    delete(
        context,
        &format!("/api/connections/{}", segment(name)),
        reason,
    )?;
    context.print_status(&format!("closing connection '{name}'"));
    Ok(())
}

/// Closes a user's connections without prompting.
pub fn close_user_connections(context: &Context, user: &str, reason: &str) -> Result<(), Failure> {
    let path = format!("/api/connections/username/{}", segment(user));
    delete(context, &path, reason)?;
    context.print_status(&format!("closing all connections of user '{user}'"));
    Ok(())
}

/// Closes all connections, or those in `vhost`, without prompting. A nonzero `limit` caps their
/// number.
pub fn close_connections(
    context: &Context,
    vhost: Option<&str>,
    limit: usize,
    reason: &str,
) -> Result<(), Failure> {
    let path = match vhost {
        Some(vhost) => format!("/api/vhosts/{}/connections", segment(vhost)),
        None => "/api/connections".to_owned(),
    };
    let response = context.client.get(&path, &[])?;
    let connections = listing::rows(&response, &path)?;
    let names = connections.iter().filter_map(|row| row["name"].as_str());
    let max_count = if limit == 0 { usize::MAX } else { limit };
    let mut closed = 0;
    for name in names.take(max_count) {
        match delete(
            context,
            &format!("/api/connections/{}", segment(name)),
            reason,
        ) {
            Ok(()) => closed += 1,
            // The connection closed after it was listed.
            Err(Failure::Data(_)) => {}
            Err(failure) => return Err(failure),
        }
    }
    context.print_status(&format!("closing {closed} connections"));
    Ok(())
}

fn delete(context: &Context, path: &str, reason: &str) -> Result<(), Failure> {
    let headers = [("X-Reason", reason)];
    let request = Request {
        headers: &headers,
        ..Request::new(Method::Delete, path)
    };
    context.client.send_request(&request).map(drop)
}
