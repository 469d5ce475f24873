//! `warrenctl retained`: lists, shows and deletes retained MQTT messages.

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};
use warren_model::mqtt::topic;

use crate::client::{Method, segment};
use crate::commands::{Context, listing};
use crate::failure::Failure;
use crate::units;

const COLUMNS: [&str; 6] = [
    "topic",
    "qos",
    "payload_bytes",
    "payload",
    "expires_ms",
    "properties",
];
const WIDE_ONLY: [&str; 2] = ["expires_ms", "properties"];
/// The most messages that a node returns at once.
const PAGE_MESSAGES: usize = 1000;

/// Subcommands of `warrenctl retained`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List retained messages, sorted by topic.
    #[command(after_help = "Example: warrenctl retained list 'sensors/+/temperature'")]
    List(ListOptions),
    /// Show the retained message of one topic, with its whole payload.
    #[command(after_help = "Example: warrenctl retained show sensors/7/temperature")]
    Show {
        /// The MQTT topic.
        #[arg(value_parser = parse_topic)]
        topic: String,
        /// Virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
    },
    /// Delete the retained messages that match a filter. Subscribers receive nothing.
    #[command(after_help = "Example: warrenctl retained delete 'sensors/7/#'")]
    Delete {
        /// An MQTT topic or filter.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        filter: String,
        /// Virtual host.
        #[arg(long, default_value = "/")]
        vhost: String,
    },
}

/// Arguments of `retained list`.
#[derive(Debug, clap::Args)]
pub struct ListOptions {
    /// An MQTT topic or filter; the default is all topics.
    filter: Option<String>,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    vhost: String,
    /// Maximum number of messages to show.
    #[arg(long, default_value_t = 100)]
    count: usize,
    /// Show the messages whose topics follow this one.
    #[arg(long, value_name = "TOPIC")]
    after: Option<String>,
    /// Show at most SIZE of each payload.
    #[arg(long, value_name = "SIZE", value_parser = units::size::<u32>, default_value_t = 1000)]
    truncate: u32,
}

fn parse_topic(text: &str) -> Result<String, String> {
    match topic::is_valid_topic(text) {
        true => Ok(text.to_owned()),
        false => Err("expected a topic of 1 to 255 bytes, without '+' or '#'".to_owned()),
    }
}

/// Runs a verb of `warrenctl retained`.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(options) => list(context, options),
        Verb::Show { topic, vhost } => show(context, topic, vhost),
        Verb::Delete { filter, vhost } => delete(context, filter, vhost),
    }
}

fn list(context: &Context, options: &ListOptions) -> Result<(), Failure> {
    let (path, truncate) = (path_of(&options.vhost), options.truncate.to_string());
    let (mut rows, mut next) = (Vec::new(), Some(options.after.clone().unwrap_or_default()));
    while let Some(after) = next.take_if(|_| rows.len() < options.count) {
        let count = (options.count - rows.len()).min(PAGE_MESSAGES).to_string();
        let mut query = vec![
            ("after", &*after),
            ("count", &count),
            ("truncate", &truncate),
        ];
        query.extend(options.filter.as_deref().map(|filter| ("filter", filter)));
        let page = context.client.get(&path, &query)?;
        rows.extend_from_slice(listing::rows(&page["messages"], &path)?);
        next = next_of(&page);
    }
    context.print_narrowed_list(&rows.into(), &path, &COLUMNS, &WIDE_ONLY)?;
    if next.is_some() {
        context.print_status("more messages may match; use --count or --after to see them");
    }
    Ok(())
}

fn show(context: &Context, topic: &str, vhost: &str) -> Result<(), Failure> {
    let page = context.client.get(&path_of(vhost), &[("filter", topic)])?;
    match page["messages"].get(0) {
        Some(message) => context.print_object(message),
        None => Err(Failure::Data(format!(
            "no retained message for topic '{topic}' in vhost '{vhost}'; see `warrenctl retained list`"
        ))),
    }
}

fn delete(context: &Context, filter: &str, vhost: &str) -> Result<(), Failure> {
    let prompt = format!("Delete the retained messages that match '{filter}' in vhost '{vhost}'");
    context.confirm_counted(&prompt, || {
        post_deletion(context, vhost, json!({"filter": filter, "dry_run": true})).ok()
    })?;
    let deleted = post_deletion(context, vhost, json!({"filter": filter}))?;
    let noun = if deleted == 1 { "message" } else { "messages" };
    context.print_text(&json!({"deleted": deleted}), || {
        format!("{deleted} retained {noun} deleted\n")
    })
}

/// Repeats a deletion until it has covered all topics, and returns its number of messages.
fn post_deletion(context: &Context, vhost: &str, mut body: Value) -> Result<u64, Failure> {
    let path = format!("{}/delete", path_of(vhost));
    let (mut deleted, mut next) = (0, Some(String::new()));
    while let Some(after) = next {
        body["after"] = after.into();
        let response = context.client.send(Method::Post, &path, Some(&body))?;
        deleted += response["deleted"].as_u64().unwrap_or(0);
        next = next_of(&response);
    }
    Ok(deleted)
}

fn path_of(vhost: &str) -> String {
    format!("/api/retained/{}", segment(vhost))
}

fn next_of(response: &Value) -> Option<String> {
    response["next"].as_str().map(str::to_owned)
}
