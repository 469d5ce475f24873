//! `warrenctl message publish`. Properties are checked here, because the API ignores unknown ones,
//! as RabbitMQ's does.

use std::io::Read as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::client::remedies::explain_command;
use crate::client::{Method, exchange_segment, segment};
use crate::commands::{Context, arguments};
use crate::failure::Failure;
use crate::output;

const TEXT_PROPERTIES: [&str; 10] = [
    "app_id",
    "cluster_id",
    "content_encoding",
    "content_type",
    "correlation_id",
    "expiration",
    "message_id",
    "reply_to",
    "type",
    "user_id",
];
const JSON_PROPERTIES: [&str; 4] = ["delivery_mode", "headers", "priority", "timestamp"];

/// Arguments of `message publish`.
#[derive(Debug, clap::Args)]
pub struct Publish {
    /// Exchange; the default exchange routes to the queue named by the routing key.
    #[arg(long, default_value = "amq.default")]
    exchange: String,
    /// Routing key.
    #[arg(long, default_value = "")]
    key: String,
    /// Publish to this queue or stream, through the default exchange.
    #[arg(long, conflicts_with_all = ["exchange", "key"])]
    queue: Option<String>,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Message body; read from standard input if omitted.
    #[arg(long)]
    payload: Option<String>,
    /// Message property, such as delivery_mode=2 or expiration=1m; may be repeated.
    #[arg(long = "property", value_name = "NAME=VALUE", value_parser = property)]
    properties: Vec<(String, Value)>,
    /// Message header; may be repeated.
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = arguments::header)]
    headers: Vec<(String, Value)>,
    /// Publish this many copies, each after the previous one is confirmed.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
}

/// Parses a property, whose name may have hyphens or capitals. The value of a text property is text
/// even if it looks like a number.
fn property(text: &str) -> Result<(String, Value), String> {
    let (given, value) = arguments::pair(text)?;
    let letters = |name: &str| name.replace(['-', '_'], "").to_lowercase();
    let all = [&TEXT_PROPERTIES[..], &JSON_PROPERTIES].concat();
    let Some(name) = all.iter().find(|name| letters(name) == letters(&given)) else {
        let all = all.join(", ");
        return Err(format!(
            "unknown property; use --header for a header, or one of {all}"
        ));
    };
    if *name == "expiration"
        && let Some(ms) = arguments::milliseconds(&text[given.len() + 1..])
    {
        return Ok(((*name).to_owned(), ms.to_string().into()));
    }
    let value = match TEXT_PROPERTIES.contains(name) && !value.is_string() && !value.is_null() {
        true => text[given.len() + 1..].into(),
        false => value,
    };
    Ok(((*name).to_owned(), value))
}

/// Publishes the copies, and stops at the first that fails.
pub fn run(context: &Context, message: &Publish) -> Result<(), Failure> {
    let body = json!({
        "routing_key": message.key(),
        "properties": message.properties()?,
        "payload": STANDARD.encode(message.payload()?),
        "payload_encoding": "base64",
    });
    let count = message.count;
    for done in 0..count {
        publish(context, message, &body).inspect_err(|_| {
            if count > 1 {
                output::write_status(&format!(
                    "{done} of {count} messages were confirmed and routed"
                ));
            }
        })?;
    }
    context.print_status(&match count {
        1 => "published and routed".to_owned(),
        _ => format!("{count} messages published and routed"),
    });
    Ok(())
}

fn publish(context: &Context, message: &Publish, body: &Value) -> Result<(), Failure> {
    let Publish {
        exchange, vhost, ..
    } = message;
    let path = format!(
        "/api/exchanges/{}/{}/publish",
        segment(vhost),
        exchange_segment(exchange)
    );
    if context.client.send(Method::Post, &path, Some(body))?["routed"] == true {
        return Ok(());
    }
    Err(Failure::Data(format!(
        "published, but not routed to any queue; `{}` shows why",
        explain_command(
            vhost,
            exchange,
            message.key(),
            &body["properties"]["headers"]
        )
    )))
}

impl Publish {
    fn key(&self) -> &str {
        self.queue.as_ref().unwrap_or(&self.key)
    }

    fn properties(&self) -> Result<Value, Failure> {
        let mut properties = arguments::object(&self.properties);
        for (name, value) in &self.headers {
            let headers = &mut properties["headers"];
            if !headers.is_null() && !headers.is_object() {
                return Err(Failure::Usage(
                    "the headers property must be a JSON object".to_owned(),
                ));
            }
            headers[name] = value.clone();
        }
        Ok(properties)
    }

    fn payload(&self) -> Result<Vec<u8>, Failure> {
        if let Some(text) = &self.payload {
            return Ok(text.as_bytes().to_vec());
        }
        let mut bytes = Vec::new();
        std::io::stdin().read_to_end(&mut bytes).map_err(|error| {
            Failure::Input(format!(
                "failed to read the body from standard input: {error}"
            ))
        })?;
        Ok(bytes)
    }
}
