//! `warrenctl binding`: lists, declares and deletes bindings.

use clap::{Subcommand, ValueEnum};
use serde_json::{Value, json};

use super::binding_list;
use crate::client::{Method, exchange_segment, segment};
use crate::commands::listing;
use crate::commands::{Context, arguments};
use crate::failure::Failure;

/// Subcommands of `warrenctl binding`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List bindings, with the messages that each has matched.
    #[command(after_help = "Example: warrenctl binding list --exchange orders --unused 7d")]
    List(binding_list::Options),
    /// Bind a queue or an exchange to an exchange.
    #[command(after_help = "Example: warrenctl binding declare events orders --key orders.#")]
    Declare(BindingArgs),
    /// Delete a binding.
    #[command(after_help = "Example: warrenctl binding delete events orders --key orders.# --yes")]
    Delete(BindingArgs),
}

/// The kind of a binding's destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DestinationType {
    /// A queue.
    Queue,
    /// An exchange.
    Exchange,
}

/// Arguments that identify a binding.
#[derive(Debug, clap::Args)]
pub struct BindingArgs {
    /// Source exchange.
    source: String,
    /// Destination queue or exchange.
    destination: String,
    /// Destination type.
    #[arg(long, value_enum, default_value_t = DestinationType::Queue)]
    to: DestinationType,
    /// Binding key.
    #[arg(long, default_value = "")]
    key: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Binding argument; may be repeated.
    #[arg(long = "argument", value_name = "NAME=VALUE", value_parser = arguments::pair)]
    arguments: Vec<(String, Value)>,
}

impl BindingArgs {
    fn path(&self) -> String {
        let destination = match self.to {
            DestinationType::Queue => format!("q/{}", segment(&self.destination)),
            DestinationType::Exchange => format!("e/{}", exchange_segment(&self.destination)),
        };
        format!(
            "/api/bindings/{}/e/{}/{destination}",
            segment(&self.vhost),
            exchange_segment(&self.source)
        )
    }
}

/// Runs a `binding` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(options) => binding_list::run(context, options),
        Verb::Declare(binding) => {
            let body = json!({
                "routing_key": binding.key,
                "arguments": arguments::object(&binding.arguments),
            });
            let done = format!("bound '{}' to '{}'", binding.destination, binding.source);
            context.send_change(Method::Post, &binding.path(), Some(&body), &done)
        }
        Verb::Delete(binding) => delete(context, binding),
    }
}

/// Deletes a binding. The API addresses it by its `properties_key`, so this first looks the key up
/// among the bindings between source and destination.
fn delete(context: &Context, binding: &BindingArgs) -> Result<(), Failure> {
    let path = binding.path();
    let response = context.client.get(&path, &[])?;
    let wanted = arguments::object(&binding.arguments);
    let found = listing::rows(&response, &path)?
        .iter()
        .find(|row| row["routing_key"] == binding.key.as_str() && row["arguments"] == wanted);
    let Some(name) = found.and_then(|row| row["properties_key"].as_str()) else {
        return Err(Failure::Data(format!(
            "no binding from '{}' to '{}' in vhost '{}' with key '{}' and arguments {wanted}; see `warrenctl binding list`",
            binding.source, binding.destination, binding.vhost, binding.key
        )));
    };
    context.confirm(&format!(
        "Delete the binding of '{}' to '{}' with key '{}'",
        binding.destination, binding.source, binding.key
    ))?;
    let path = format!("{path}/{}", segment(name));
    let done = format!(
        "unbound '{}' from '{}'",
        binding.destination, binding.source
    );
    context.send_change(Method::Delete, &path, None, &done)
}
