//! `warrenctl routing explain`: shows how the node would route a message, without publishing it.

use warren_api_types::routing::Explanation;

use super::{Context, route_tree};
use crate::cli::Format;
use crate::client::remedies::vhost_option;
use crate::failure::Failure;

/// Arguments of `routing explain`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Exchange; "" is the default exchange.
    exchange: String,
    /// Routing key.
    key: String,
    /// KEY is the topic of a message from an MQTT client.
    #[arg(long)]
    mqtt: bool,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Apply this user's permissions, showing any denial and the queues that they exclude.
    #[arg(long, value_name = "USER")]
    of_user: Option<String>,
    /// Message header; may be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = header)]
    header: Vec<String>,
}

fn header(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((name, _)) if !name.is_empty() => Ok(text.to_owned()),
        Some(_) | None => Err("expected a header as NAME=VALUE".to_owned()),
    }
}

/// Runs `routing explain`.
pub fn run(context: &Context, options: &Options) -> Result<(), Failure> {
    let key_name = if options.mqtt { "mqtt_topic" } else { "key" };
    let mut query = vec![
        ("vhost", options.vhost.as_str()),
        ("exchange", options.exchange.as_str()),
        (key_name, options.key.as_str()),
    ];
    if let Some(user) = &options.of_user {
        query.push(("user", user));
    }
    query.extend(
        options
            .header
            .iter()
            .map(|header| ("header", header.as_str())),
    );
    let response = context
        .client
        .get_typed::<Explanation>("/api/routing/explain", &query)?;
    let is_wide = context.format == Format::Wide;
    context.print_text(&response.json, || route_tree::format(&response, is_wide))?;
    match response.error.as_deref().and_then(|e| e.split_once(" - ")) {
        Some(("NOT_FOUND", detail)) => Err(Failure::Data(format!(
            "{detail}; see `warrenctl exchange list {}`",
            vhost_option(&options.vhost)
        ))),
        // Any other error is part of the explanation and not a failure of this command.
        Some(_) | None => Ok(()),
    }
}
