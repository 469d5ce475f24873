//! Exports the definitions of the whole cluster, including users and permissions, or of one virtual
//! host.
//!
//! As in RabbitMQ, built-in exchanges (the default exchange and `amq.*`) and exclusive queues are
//! omitted. Exchanges, queues and bindings can be numerous, so they are streamed. The routing table
//! is read in chunks and may change during the export. A binding is therefore exported only if each
//! of its endpoints was exported or is built in.
//!
//! Users who are not administrators get only the topology, which they can also list. Parameters hold
//! the passwords of links, and the author of a policy may include another user's address and scopes.

use super::authors::with_author;
use super::previous;
use crate::api::restore::links::with_progress;
use crate::api::topology::bindings::{collect_bindings, put_destination};
use crate::api::topology::{globals, parameters, policies, vhosts};
use crate::api::users;
use crate::api::users::{permissions, topic_permissions};
use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::CHUNK_SIZE;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::{
    ChunkSender, ClientDisconnected, FieldSink, JsonWriter, RowSource, run_blocking,
    streamed_response,
};
use axum::Extension;
use axum::extract::State;
use axum::http::header::CONTENT_DISPOSITION;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use serde_json::{Value, json};
use std::ops::Deref;
use std::sync::Arc;
use warren_definitions::exact_arguments::put_arguments;
use warren_model::command::Destination;
use warren_node::{COMPATIBLE_VERSION, Node};
use warren_routing::{BindingCopy, BindingFilter, Table};

/// The definitions that an export covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Cluster,
    Vhost,
    /// The exchanges, queues, bindings and policies of a virtual host.
    Topology,
}

/// Exports the definitions of the whole cluster.
pub(crate) async fn export_cluster(
    State(node): NodeState,
    parameters: QueryParams,
) -> Result<(HeaderMap, Response), Error> {
    let headers = download_headers(&parameters)?;
    let (document, vhosts) = cluster_document(&node.metadata().table().read());
    Ok((
        headers,
        stream_export(node, document, vhosts, Extent::Cluster),
    ))
}

/// Exports all definitions in a routing table that no node is using, as the JSON text of a backup.
pub fn export_definitions(table: &Table) -> Vec<u8> {
    let (document, vhosts) = cluster_document(table);
    let mut export = Export::begin(|| table, document, &vhosts, Extent::Cluster, with_progress);
    export.includes_previous_arguments = true;
    let mut vhosts: Vec<_> = vhosts.into_iter().map(ExportedVhost::new).collect();
    export.text.write_raw(",\"exchanges\":[");
    for vhost in &mut vhosts {
        let mut after = String::new();
        while export.put_exchanges(table, vhost, &mut after) {}
    }
    export.text.write_raw("],\"queues\":[");
    for vhost in &mut vhosts {
        let mut after = String::new();
        while export.put_queues(table, vhost, &mut after) {}
    }
    export.text.write_raw("],\"bindings\":[");
    for vhost in &vhosts {
        let bindings = table.binding_copies(&vhost.name);
        for binding in bindings.filter(|binding| vhost.has_endpoints_of(binding)) {
            export.rows.write_rows(&[binding], &mut export.text);
        }
    }
    export.text.write_raw("]}");
    export.text.take()
}

/// Returns the definitions that belong to no virtual host, and the names of all virtual hosts.
fn cluster_document(table: &Table) -> (Value, Vec<String>) {
    let names: Vec<String> = table.vhosts().map(str::to_owned).collect();
    let document = json!({
        "users": table.users().map(|user| users::user_json(table, user)).collect::<Vec<_>>(),
        "vhosts": names.iter().map(|name| vhosts::export_json(table, name)).collect::<Vec<_>>(),
        "permissions": table.permissions().map(permissions::permission_json).collect::<Vec<_>>(),
        "topic_permissions": table.topic_permissions().map(topic_permissions::topic_permission_json).collect::<Vec<_>>(),
        "global_parameters": table.global_parameters().map(globals::global_parameter_json).collect::<Vec<_>>(),
    });
    (document, names)
}

/// Builds the `Content-Disposition` header if the `download` parameter gives a file name.
fn download_headers(parameters: &QueryParams) -> Result<HeaderMap, Error> {
    let mut headers = HeaderMap::new();
    if let Some(name) = parameters.get("download") {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || " .-_@+()".contains(c);
        if name.is_empty() || !name.chars().all(is_allowed) {
            return Err(Error::bad_request(format!(
                "invalid download file name '{name}': use letters, digits and .-_@+()"
            )));
        }
        let value = HeaderValue::from_str(&format!("attachment; filename=\"{name}\""))
            .map_err(|error| Error::bad_request(error.to_string()))?;
        headers.insert(CONTENT_DISPOSITION, value);
    }
    Ok(headers)
}

/// Exports the definitions of one virtual host, without its name.
pub(crate) async fn export_vhost(
    State(node): NodeState,
    Extension(caller): Extension<Access>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Result<(HeaderMap, Response), Error> {
    let headers = download_headers(&parameters)?;
    permissions::check_vhost_and_user_exist(&node.metadata().table().read(), Some(&vhost), None)?;
    let extent = match caller.is_administrator() {
        true => Extent::Vhost,
        false => Extent::Topology,
    };
    Ok((headers, stream_export(node, json!({}), vec![vhost], extent)))
}

/// Returns whether `exchange` names a built-in exchange.
fn is_built_in(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}

/// Streams the fields of `document`, followed by the definitions of `vhosts`.
fn stream_export(
    node: Arc<Node>,
    document: Value,
    vhosts: Vec<String>,
    extent: Extent,
) -> Response {
    let export = Export::begin(
        || node.metadata().table().read(),
        document,
        &vhosts,
        extent,
        |_, row| row,
    );
    let vhosts = vhosts.into_iter().map(ExportedVhost::new).collect();
    streamed_response(|sender| export.write(node, vhosts, sender))
}

/// An export in progress.
struct Export {
    rows: ExportRows,
    text: JsonWriter,
    includes_previous_arguments: bool,
}

/// A virtual host and the sorted names of its exchanges and queues exported so far.
struct ExportedVhost {
    name: String,
    exchanges: Vec<String>,
    queues: Vec<String>,
}

impl ExportedVhost {
    fn new(name: String) -> Self {
        Self {
            name,
            exchanges: Vec::new(),
            queues: Vec::new(),
        }
    }

    /// Returns whether both endpoints of a binding were exported or are built in.
    fn has_endpoints_of(&self, binding: &BindingCopy) -> bool {
        let is_in = |names: &[String], name: &str| {
            let found = names.binary_search_by(|candidate| candidate.as_str().cmp(name));
            found.is_ok()
        };
        let has_exchange = |name: &str| is_built_in(name) || is_in(&self.exchanges, name);
        let has_destination = if binding.to_exchange {
            has_exchange(&binding.destination)
        } else {
            is_in(&self.queues, &binding.destination)
        };
        has_exchange(&binding.source) && has_destination
    }
}

impl Export {
    /// Writes the fields of `document`, and the parameters and policies of `vhosts`. The table is
    /// read once for each virtual host.
    fn begin<T: Deref<Target = Table>>(
        read_table: impl Fn() -> T,
        mut document: Value,
        vhosts: &[String],
        extent: Extent,
        extend_parameter: fn(&Table, Value) -> Value,
    ) -> Self {
        let includes_vhost = extent == Extent::Cluster;
        document["rabbit_version"] = COMPATIBLE_VERSION.into();
        document["rabbitmq_version"] = COMPATIBLE_VERSION.into();
        document["product_name"] = "Warren".into();
        document["product_version"] = env!("CARGO_PKG_VERSION").into();
        let strip_vhost = |mut row: Value| {
            if let Some(fields) = row.as_object_mut().filter(|_| !includes_vhost) {
                fields.remove("vhost");
            }
            row
        };
        let (mut all_parameters, mut all_policies) = (Vec::new(), Vec::new());
        for vhost in vhosts {
            let table = read_table();
            let policies = table.policies(vhost, false).map(policies::policy_json);
            if extent == Extent::Topology {
                all_policies.extend(policies.map(strip_vhost));
                continue;
            }
            let export_row = |row| strip_vhost(with_author(&table, vhost, row));
            let parameters = parameters::parameter_rows(&table, vhost).into_iter();
            let parameters = parameters.map(|row| extend_parameter(&table, row));
            all_parameters.extend(parameters.map(export_row));
            all_policies.extend(policies.map(export_row));
        }
        document["parameters"] = all_parameters.into();
        document["policies"] = all_policies.into();
        let mut prefix = document.to_string();
        // Remove the closing brace, because more lists follow.
        prefix.pop();
        let mut text = JsonWriter::default();
        text.write_raw(&prefix);
        let rows = ExportRows { includes_vhost };
        Self {
            rows,
            text,
            includes_previous_arguments: false,
        }
    }

    async fn write(
        mut self,
        node: Arc<Node>,
        mut vhosts: Vec<ExportedVhost>,
        sender: ChunkSender,
    ) -> Result<(), ClientDisconnected> {
        self.text.write_raw(",\"exchanges\":[");
        for vhost in &mut vhosts {
            let mut after = String::new();
            while self.put_exchanges(&node.metadata().table().read(), vhost, &mut after) {
                sender.send(&mut self.text).await?;
            }
        }
        self.text.write_raw("],\"queues\":[");
        for vhost in &mut vhosts {
            let mut after = String::new();
            while self.put_queues(&node.metadata().table().read(), vhost, &mut after) {
                sender.send(&mut self.text).await?;
            }
        }
        self.text.write_raw("],\"bindings\":[");
        for vhost in vhosts {
            let mut bindings = collect_bindings(&node, &vhost.name, BindingFilter::All).await;
            let filter_bindings = move || {
                bindings.retain(|binding| vhost.has_endpoints_of(binding));
                bindings
            };
            let bindings = run_blocking(filter_bindings).await;
            sender
                .send_rows(&self.rows, bindings, &mut self.text)
                .await?;
        }
        self.text.write_raw("]}");
        sender.send(&mut self.text).await
    }

    /// Writes the next chunk of exchanges. Returns whether more may follow.
    fn put_exchanges(
        &mut self,
        table: &Table,
        vhost: &mut ExportedVhost,
        after: &mut String,
    ) -> bool {
        let (from, mut visited) = (std::mem::take(after), 0);
        for exchange in table.exchanges_after(&vhost.name, &from).take(CHUNK_SIZE) {
            visited += 1;
            exchange.name.clone_into(after);
            if is_built_in(exchange.name) {
                continue;
            }
            vhost.exchanges.push(exchange.name.to_owned());
            let fields = &mut self.text;
            fields.begin_row(visited);
            fields.put("name", || exchange.name);
            fields.put("type", || exchange.kind);
            fields.put("durable", || exchange.durable);
            fields.put("auto_delete", || exchange.auto_delete);
            fields.put("internal", || exchange.internal);
            if self.includes_previous_arguments {
                let object = Destination::Exchange(exchange.name.to_owned());
                previous::put_field(table, exchange.vhost, &object, fields);
            }
            self.rows
                .put_common_fields(exchange.vhost, exchange.arguments, fields);
        }
        visited == CHUNK_SIZE
    }

    /// Writes the next chunk of queues. Returns whether more may follow.
    fn put_queues(&mut self, table: &Table, vhost: &mut ExportedVhost, after: &mut String) -> bool {
        let (from, mut visited) = (std::mem::take(after), 0);
        for queue in table.queues_after(&vhost.name, &from).take(CHUNK_SIZE) {
            visited += 1;
            queue.name.clone_into(after);
            if queue.exclusive.is_some() {
                continue;
            }
            vhost.queues.push(queue.name.to_owned());
            let fields = &mut self.text;
            fields.begin_row(visited);
            fields.put("name", || queue.name);
            fields.put("durable", || queue.durable);
            fields.put("auto_delete", || queue.auto_delete);
            if self.includes_previous_arguments {
                let object = Destination::Queue(queue.name.to_owned());
                previous::put_field(table, queue.vhost, &object, fields);
            }
            let arguments = table.redeclarable_arguments(&queue);
            self.rows.put_common_fields(queue.vhost, &arguments, fields);
        }
        visited == CHUNK_SIZE
    }
}

/// Writes bindings in the export format.
struct ExportRows {
    /// Whether rows include the `vhost` field.
    includes_vhost: bool,
}

impl ExportRows {
    /// Writes the `arguments` and `vhost` fields with which every exported row ends.
    fn put_common_fields(&self, vhost: &str, arguments: &[u8], fields: &mut impl FieldSink) {
        if arguments.is_empty() {
            fields.put("arguments", || json!({}));
        } else {
            let mut row = json!({});
            put_arguments(&mut row, arguments);
            fields.put_all(row);
        }
        if self.includes_vhost {
            fields.put("vhost", || vhost);
        }
    }
}

impl RowSource for ExportRows {
    type Item = BindingCopy;

    fn write_rows(&self, items: &[BindingCopy], fields: &mut impl FieldSink) {
        for (item, binding) in items.iter().enumerate() {
            fields.begin_row(item);
            fields.put("source", || &*binding.source);
            put_destination(binding, fields);
            self.put_common_fields(&binding.vhost, &binding.arguments, fields);
        }
    }
}
