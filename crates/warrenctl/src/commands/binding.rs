//! `warrenctl binding`: bindings from exchanges to queues and exchanges.

use clap::{Subcommand, ValueEnum};
use serde_json::{Value, json};

use super::listing::{self, ListOptions};
use super::{Context, arguments};
use crate::client::{Method, exchange_segment, segment};
use crate::failure::Failure;

const COLUMNS: [&str; 6] = [
    "vhost",
    "source",
    "destination_type",
    "destination",
    "routing_key",
    "arguments",
];

/// The verbs for bindings.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List bindings.
    #[command(after_help = "Example: warrenctl binding list --vhost /")]
    List(ListOptions),
    /// Bind a queue or an exchange to an exchange.
    #[command(after_help = "Example: warrenctl binding declare events orders --key orders.#")]
    Declare(BindingArgs),
    /// Take a binding away.
    #[command(after_help = "Example: warrenctl binding delete events orders --key orders.# --yes")]
    Delete(BindingArgs),
}

/// The kind of a binding's destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum To {
    /// A queue.
    Queue,
    /// An exchange.
    Exchange,
}

/// A binding, by all that identifies it.
#[derive(Debug, clap::Args)]
pub struct BindingArgs {
    /// The exchange that messages come from.
    source: String,
    /// The queue or exchange that they go to.
    destination: String,
    /// The kind of destination.
    #[arg(long, value_enum, default_value_t = To::Queue)]
    to: To,
    /// The binding key.
    #[arg(long, default_value = "")]
    key: String,
    /// The virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// An argument; may be repeated.
    #[arg(long = "argument", value_name = "NAME=VALUE", value_parser = arguments::pair)]
    arguments: Vec<(String, Value)>,
}

impl BindingArgs {
    fn path(&self) -> String {
        let destination = match self.to {
            To::Queue => format!("q/{}", segment(&self.destination)),
            To::Exchange => format!("e/{}", exchange_segment(&self.destination)),
        };
        format!(
            "/api/bindings/{}/e/{}/{destination}",
            segment(&self.vhost),
            exchange_segment(&self.source)
        )
    }
}

/// Runs one verb.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(options) => listing::list(context, "bindings", options, &COLUMNS),
        Verb::Declare(binding) => {
            let body = json!({
                "routing_key": binding.key,
                "arguments": arguments::object(&binding.arguments),
            });
            let done = format!("'{}' is bound to '{}'", binding.destination, binding.source);
            context.send_change(Method::Post, &binding.path(), Some(&body), &done)
        }
        Verb::Delete(binding) => delete(context, binding),
    }
}

/// Finds the binding's own name among those between the two ends, and deletes it.
fn delete(context: &Context, binding: &BindingArgs) -> Result<(), Failure> {
    let path = binding.path();
    let response = context.client.get(&path, &[])?;
    let wanted = arguments::object(&binding.arguments);
    let found = listing::rows(&response, &path)?
        .iter()
        .find(|row| row["routing_key"] == binding.key.as_str() && row["arguments"] == wanted);
    let Some(name) = found.and_then(|row| row["properties_key"].as_str()) else {
        return Err(Failure::Data(format!(
            "there is no binding from '{}' to '{}' in vhost '{}' with key '{}' and arguments {wanted}; `warrenctl binding list` shows those that there are",
            binding.source, binding.destination, binding.vhost, binding.key
        )));
    };
    context.confirm(&format!(
        "Take the binding of '{}' to '{}' with key '{}' away",
        binding.destination, binding.source, binding.key
    ))?;
    let path = format!("{path}/{}", segment(name));
    let done = format!(
        "'{}' is unbound from '{}'",
        binding.destination, binding.source
    );
    context.send_change(Method::Delete, &path, None, &done)
}
