//! `warrenctl exchange`: lists, shows, watches, declares, updates and deletes exchanges.

use clap::Subcommand;
use serde_json::{Value, json};

use super::update::{self, Update};
use super::{show, watch};
use crate::client::{Method, Request, exchange_segment, segment};
use crate::commands::links::backlog::Links;
use crate::commands::listing;
use crate::commands::listing::{ListOptions, VhostResource};
use crate::commands::{Context, arguments};
use crate::failure::Failure;

const COLUMNS: [&str; 7] = [
    "vhost",
    "name",
    "type",
    "durable",
    "auto_delete",
    "internal",
    "arguments",
];
const WIDE_ONLY: [&str; 1] = ["arguments"];
/// The types that are suggested for a misspelled one. The node decides which are valid.
const TYPES: &str = "direct fanout topic headers x-consistent-hash x-delayed-message \
                     x-local-random x-lvc x-modulus-hash x-random x-recent-history";

/// Subcommands of `warrenctl exchange`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List exchanges.
    #[command(after_help = "Example: warrenctl exchange list --vhost /")]
    List(ListOptions),
    /// Show an exchange with its bindings and its most frequent routing keys.
    #[command(after_help = "Example: warrenctl exchange show amq.topic")]
    Show(VhostResource),
    /// Print the messages that pass an exchange, with the bindings that match them.
    ///
    /// Routing, returns and confirms are not affected. Under load, the command shows a sample. It needs the
    /// permission to bind # to the exchange.
    #[command(after_help = "Example: warrenctl exchange watch events --count 10")]
    Watch(watch::Options),
    /// Declare an exchange; an equivalent existing exchange is left unchanged.
    #[command(
        after_help = "Example: warrenctl exchange declare events --type topic --argument alternate-exchange=lost"
    )]
    Declare(Declare),
    /// Change an exchange's arguments; its bindings stay.
    ///
    /// Declarations with the previous arguments still succeed, until the next update.
    #[command(
        after_help = "Example: warrenctl exchange update events --argument alternate-exchange=lost"
    )]
    Update(Update),
    /// Delete an exchange and its bindings.
    #[command(after_help = "Example: warrenctl exchange delete events --if-unused --yes")]
    Delete(Delete),
}

/// Arguments of `exchange declare`.
#[derive(Debug, clap::Args)]
pub struct Declare {
    #[command(flatten)]
    exchange: VhostResource,
    /// Exchange type: direct, fanout, topic, headers, x-consistent-hash, x-delayed-message,
    /// x-local-random, x-lvc, x-modulus-hash, x-random or x-recent-history.
    #[arg(long = "type", default_value = "direct")]
    kind: String,
    /// Make the exchange non-durable: it is deleted once all nodes have stopped.
    #[arg(long)]
    transient: bool,
    /// Delete the exchange when its last binding is removed.
    #[arg(long)]
    auto_delete: bool,
    /// Accept messages only from other exchanges.
    #[arg(long)]
    internal: bool,
    /// Optional exchange argument; may be repeated.
    #[arg(long = "argument", value_name = "NAME=VALUE", value_parser = arguments::argument)]
    arguments: Vec<(String, Value)>,
}

/// Arguments of `exchange delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    exchange: VhostResource,
    /// Delete the exchange only if it has no bindings.
    #[arg(long)]
    if_unused: bool,
}

fn path(exchange: &VhostResource) -> String {
    let VhostResource { name, vhost } = exchange;
    format!(
        "/api/exchanges/{}/{}",
        segment(vhost),
        exchange_segment(name)
    )
}

/// Adds a suggestion to the refusal of an unknown type. The node's text is RabbitMQ's.
fn suggest_type(failure: Failure, kind: &str) -> Failure {
    if let Failure::Data(reason) = &failure
        && reason.ends_with(&format!("unknown exchange type '{kind}'"))
        && let Some(meant) = arguments::closest(&kind.to_lowercase(), TYPES.split(' '))
    {
        return Failure::Data(format!("{reason}; did you mean '{meant}'?"));
    }
    failure
}

/// Runs an `exchange` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(options) => listing::list(context, "exchanges", options, &COLUMNS, &WIDE_ONLY),
        Verb::Show(exchange) => show::exchange(context, &path(exchange)),
        Verb::Watch(options) => watch::run(context, options, &path(&options.exchange)),
        Verb::Declare(declare) => {
            let body = json!({
                "type": declare.kind,
                "durable": !declare.transient,
                "auto_delete": declare.auto_delete,
                "internal": declare.internal,
                "arguments": arguments::object(&declare.arguments),
            });
            let path = path(&declare.exchange);
            let done = format!("exchange '{}' declared", declare.exchange.name);
            let outcome = context.send_change(Method::Put, &path, Some(&body), &done);
            outcome.map_err(|failure| suggest_type(failure, &declare.kind))
        }
        Verb::Update(options) => update::exchange(context, options, &path(&options.object)),
        Verb::Delete(options) => {
            let VhostResource { name, vhost } = &options.exchange;
            Links::OfExchange(name).warn_of_deletion(context, vhost)?;
            context.confirm(&format!(
                "Delete exchange '{name}' in vhost '{vhost}' and its bindings"
            ))?;
            let query: &[(&str, &str)] = if options.if_unused {
                &[("if-unused", "true")]
            } else {
                &[]
            };
            let path = path(&options.exchange);
            context.client.send_request(&Request {
                query,
                ..Request::new(Method::Delete, &path)
            })?;
            context.print_status(&format!("exchange '{name}' deleted"));
            Ok(())
        }
    }
}
