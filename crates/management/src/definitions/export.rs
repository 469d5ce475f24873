//! The export: of all virtual hosts with users and permissions, or of one virtual host.
//!
//! As in RabbitMQ, what is there without having been declared (the default exchange, `amq.*` exchanges) and what goes with a connection (exclusive queues)
//! is left out. The table is read in pieces, so things may change meanwhile; a binding is listed only if both its ends are, or are always there.
//! Exchanges, queues and bindings, of which there may be many, are written while they are sent.

use super::put_arguments;
use crate::bindings::{copied, put_end};
use crate::error::Error;
use crate::extract::{Names, Parameters};
use crate::listing::{Fields, Gone, Pieces, Rows, Text, aside, streamed};
use crate::{
    CHUNK, Shared, globals, parameters, permissions, policies, topic_permissions, users, vhosts,
};
use axum::extract::State;
use axum::http::header::CONTENT_DISPOSITION;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use serde_json::{Value, json};
use std::sync::Arc;
use warren_node::Node;
use warren_routing::{BindingCopy, Wanted};

/// All that the cluster has.
pub(crate) async fn all(
    State(node): Shared,
    parameters: Parameters,
) -> Result<(HeaderMap, Response), Error> {
    let headers = download(&parameters)?;
    let (answer, vhosts) = {
        let table = node.metadata().table().read();
        let names: Vec<String> = table.vhosts().map(str::to_owned).collect();
        let answer = json!({
            "users": table.users().map(|user| users::described(&table, user)).collect::<Vec<_>>(),
            "vhosts": names.iter().map(|name| vhosts::exported(&table, name)).collect::<Vec<_>>(),
            "permissions": table.permissions().map(permissions::described).collect::<Vec<_>>(),
            "topic_permissions": table.topic_permissions().map(topic_permissions::described).collect::<Vec<_>>(),
            "global_parameters": table.global_parameters().map(globals::described).collect::<Vec<_>>(),
        });
        (answer, names)
    };
    Ok((headers, exported(node, answer, vhosts, true)))
}

/// Under which name whoever asks wants to save the answer.
fn download(parameters: &Parameters) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    if let Some(name) = parameters.get("download") {
        let plain = |c: char| c.is_ascii_alphanumeric() || " .-_@+()".contains(c);
        if name.is_empty() || !name.chars().all(plain) {
            return Err(Error::bad_request(format!(
                "'{name}' is no name of a file to download: use letters, digits and .-_@+()"
            )));
        }
        let value = HeaderValue::from_str(&format!("attachment; filename=\"{name}\""))
            .map_err(|error| Error::bad_request(error.to_string()))?;
        headers.insert(CONTENT_DISPOSITION, value);
    }
    Ok(headers)
}

/// All that a virtual host has, without saying which one it is.
pub(crate) async fn vhost(
    State(node): Shared,
    Names(vhost): Names<String>,
    parameters: Parameters,
) -> Result<(HeaderMap, Response), Error> {
    let headers = download(&parameters)?;
    permissions::check_ends(&node.metadata().table().read(), Some(&vhost), None)?;
    Ok((headers, exported(node, json!({}), vec![vhost], false)))
}

/// Whether every virtual host has an exchange of that name from the start.
fn is_given(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}

/// The definitions of virtual hosts, after what is in `answer` already.
fn exported(node: Arc<Node>, mut answer: Value, vhosts: Vec<String>, says_vhost: bool) -> Response {
    let version = node.compatible_version();
    answer["rabbit_version"] = version.as_str().into();
    answer["rabbitmq_version"] = version.into();
    answer["product_name"] = "Warren".into();
    answer["product_version"] = env!("CARGO_PKG_VERSION").into();
    let narrowed = |mut row: Value| {
        if let Some(fields) = row.as_object_mut().filter(|_| !says_vhost) {
            fields.remove("vhost");
        }
        row
    };
    let (mut all_parameters, mut all_policies) = (Vec::new(), Vec::new());
    for vhost in &vhosts {
        let table = node.metadata().table().read();
        let parameters = parameters::rows(&table, vhost).into_iter();
        all_parameters.extend(parameters.map(narrowed));
        let policies = table.policies(vhost, false).map(policies::described);
        all_policies.extend(policies.map(narrowed));
    }
    answer["parameters"] = all_parameters.into();
    answer["policies"] = all_policies.into();
    let mut begun = answer.to_string();
    // Lists follow, within the braces.
    begun.pop();
    let mut text = Text::default();
    text.between(&begun);
    let export = Export {
        node,
        rows: Bindings { says_vhost },
        text,
    };
    let vhosts = vhosts.into_iter().map(Vhost::new).collect();
    streamed(|pieces| export.write(vhosts, pieces))
}

/// An export that is being written.
struct Export {
    node: Arc<Node>,
    rows: Bindings,
    text: Text,
}

/// A virtual host, and the names of what is written of it, in order.
struct Vhost {
    name: String,
    exchanges: Vec<String>,
    queues: Vec<String>,
}

impl Vhost {
    fn new(name: String) -> Self {
        Self {
            name,
            exchanges: Vec::new(),
            queues: Vec::new(),
        }
    }

    /// Whether both ends of a binding are written, or always there.
    fn has_ends_of(&self, binding: &BindingCopy) -> bool {
        let is_in = |names: &[String], name: &str| {
            let found = names.binary_search_by(|known| known.as_str().cmp(name));
            found.is_ok()
        };
        let has_exchange = |name: &str| is_given(name) || is_in(&self.exchanges, name);
        let has_destination = if binding.to_exchange {
            has_exchange(&binding.destination)
        } else {
            is_in(&self.queues, &binding.destination)
        };
        has_exchange(&binding.source) && has_destination
    }
}

impl Export {
    async fn write(mut self, mut vhosts: Vec<Vhost>, pieces: Pieces) -> Result<(), Gone> {
        self.text.between(",\"exchanges\":[");
        for vhost in &mut vhosts {
            let mut after = String::new();
            while self.put_exchanges(vhost, &mut after) {
                pieces.send(&mut self.text).await?;
            }
        }
        self.text.between("],\"queues\":[");
        for vhost in &mut vhosts {
            let mut after = String::new();
            while self.put_queues(vhost, &mut after) {
                pieces.send(&mut self.text).await?;
            }
        }
        self.text.between("],\"bindings\":[");
        for vhost in vhosts {
            let mut bindings = copied(&self.node, &vhost.name, Wanted::All).await;
            let listed = move || {
                bindings.retain(|binding| vhost.has_ends_of(binding));
                bindings
            };
            let bindings = aside(listed).await;
            pieces.rows(&self.rows, bindings, &mut self.text).await?;
        }
        self.text.between("]}");
        pieces.send(&mut self.text).await
    }

    /// Writes the next exchanges; whether there may be more.
    fn put_exchanges(&mut self, vhost: &mut Vhost, after: &mut String) -> bool {
        let table = self.node.metadata().table().read();
        let (from, mut seen) = (std::mem::take(after), 0);
        for exchange in table.exchanges_after(&vhost.name, &from).take(CHUNK) {
            seen += 1;
            exchange.name.clone_into(after);
            if is_given(exchange.name) {
                continue;
            }
            vhost.exchanges.push(exchange.name.to_owned());
            let fields = &mut self.text;
            fields.row(seen);
            fields.put("name", || exchange.name);
            fields.put("type", || exchange.kind);
            fields.put("durable", || exchange.durable);
            fields.put("auto_delete", || exchange.auto_delete);
            fields.put("internal", || exchange.internal);
            self.rows
                .put_rest(exchange.vhost, exchange.arguments, fields);
        }
        seen == CHUNK
    }

    /// Writes the next queues; whether there may be more.
    fn put_queues(&mut self, vhost: &mut Vhost, after: &mut String) -> bool {
        let table = self.node.metadata().table().read();
        let (from, mut seen) = (std::mem::take(after), 0);
        for queue in table.queues_after(&vhost.name, &from).take(CHUNK) {
            seen += 1;
            queue.name.clone_into(after);
            if queue.exclusive.is_some() {
                continue;
            }
            vhost.queues.push(queue.name.to_owned());
            let fields = &mut self.text;
            fields.row(seen);
            fields.put("name", || queue.name);
            fields.put("durable", || queue.durable);
            fields.put("auto_delete", || queue.auto_delete);
            let arguments = table.redeclarable_arguments(&queue);
            self.rows.put_rest(queue.vhost, &arguments, fields);
        }
        seen == CHUNK
    }
}

/// Bindings as they are exported.
struct Bindings {
    /// Whether rows say which virtual host they are of.
    says_vhost: bool,
}

impl Bindings {
    /// The fields that all exported rows end with.
    fn put_rest(&self, vhost: &str, arguments: &[u8], fields: &mut impl Fields) {
        if arguments.is_empty() {
            fields.put("arguments", || json!({}));
        } else {
            let mut row = json!({});
            put_arguments(&mut row, arguments);
            fields.put_all(row);
        }
        if self.says_vhost {
            fields.put("vhost", || vhost);
        }
    }
}

impl Rows for Bindings {
    type Item = BindingCopy;

    fn describe(&self, items: &[BindingCopy], fields: &mut impl Fields) {
        for (item, binding) in items.iter().enumerate() {
            fields.row(item);
            fields.put("source", || &*binding.source);
            put_end(binding, fields);
            self.put_rest(&binding.vhost, &binding.arguments, fields);
        }
    }
}
