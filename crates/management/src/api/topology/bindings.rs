//! Handlers for bindings. Listings include the default exchange's implicit binding of every queue
//! under its own name. As in RabbitMQ, a missing queue or exchange has an empty list of bindings,
//! which tells tools such as Terraform to create them again.
//!
//! A binding is identified by its source, destination and properties key (see
//! `properties_key`). The key is already escaped, and must be percent-encoded again in a
//! path. A key that lacks the second encoding is accepted if it is unambiguous.

use crate::api::propose_if_permitted;
use crate::api::topology::{exchanges, queues};
use crate::api::traffic::usage::UsageFields;
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::{arguments, phash};
use crate::limits::CHUNK_SIZE;
use crate::names::{check_name, exchange_name};
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams, Scope};
use crate::server::listing::{
    FieldSink, JsonWriter, Listing, RowSource, Selection, raw_json_response, run_blocking,
};
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{
    AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode, utf8_percent_encode,
};
use std::sync::Arc;
use warren_amqp091::Table as FieldTable;
use warren_model::Command;
use warren_model::command::{Binding, Destination};
use warren_node::Node;
use warren_node::traffic::BindingScope;
use warren_routing::{BindingCopy, BindingFilter, BindingScan, QueueView, Table};

/// The characters that are escaped in a properties key and in a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Path parameters: virtual host, source, destination type (`q` or `e`) and destination.
type BindingPath = (String, String, String, String);

/// Writes the rows of a binding listing, with their traffic if that was requested.
struct BindingRows(Option<UsageFields>);

impl BindingRows {
    /// RabbitMQ's tools list bindings often, so only the parameter `traffic` makes this query the nodes.
    async fn new(
        node: &Arc<Node>,
        parameters: &QueryParams,
        scope: BindingScope,
    ) -> Result<Self, Error> {
        Ok(Self(match parameters.flag("traffic")? {
            true => Some(UsageFields::collect(node, &scope).await),
            false => None,
        }))
    }
}

impl RowSource for BindingRows {
    type Item = BindingCopy;

    fn write_rows(&self, items: &[BindingCopy], fields: &mut impl FieldSink) {
        for (item, binding) in items.iter().enumerate() {
            fields.begin_row(item);
            put_binding(binding, fields);
            if let Some(usage) = &self.0 {
                usage.put(binding, fields);
            }
        }
    }
}

/// Writes all fields of a binding.
pub(crate) fn put_binding(binding: &BindingCopy, fields: &mut impl FieldSink) {
    fields.put("source", || &*binding.source);
    fields.put("vhost", || &*binding.vhost);
    put_destination(binding, fields);
    fields.put("arguments", || arguments::to_json(&binding.arguments));
    fields.put("properties_key", || properties_key(binding));
}

/// Writes a binding's destination and routing key.
pub(crate) fn put_destination(binding: &BindingCopy, fields: &mut impl FieldSink) {
    let kind = if binding.to_exchange {
        "exchange"
    } else {
        "queue"
    };
    fields.put("destination", || &*binding.destination);
    fields.put("destination_type", || kind);
    fields.put("routing_key", || String::from_utf8_lossy(&binding.key));
}

/// Returns the properties key in RabbitMQ's format: the escaped routing key, followed by a hash of
/// the arguments if there are any.
fn properties_key(binding: &BindingCopy) -> String {
    // Form encoding writes a space as `+`.
    let key = percent_encode(&binding.key, ESCAPED)
        .to_string()
        .replace("%20", "+");
    if binding.arguments.is_empty() {
        return match key.as_str() {
            "" => "~".to_owned(),
            // HTTP clients resolve these path segments, even if they are percent-encoded once.
            "." | ".." => key.replace('.', "%2E"),
            _ => key,
        };
    }
    let hash = phash::hash_table(FieldTable::parse(&binding.arguments).unwrap_or_default());
    let hash = URL_SAFE_NO_PAD.encode(hash.to_be_bytes());
    format!("{key}~{hash}")
}

fn binding_response(binding: BindingCopy) -> Response {
    let mut text = JsonWriter::default();
    BindingRows(None).write_rows(&[binding], &mut text);
    raw_json_response(text.take())
}

/// Returns the implicit binding from the default exchange to `queue`.
fn implicit_binding(vhost: &Arc<str>, queue: &str) -> BindingCopy {
    BindingCopy {
        vhost: vhost.clone(),
        source: "".into(),
        to_exchange: false,
        destination: queue.into(),
        key: queue.as_bytes().into(),
        arguments: Box::default(),
    }
}

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    parameters: QueryParams,
    listing: Listing,
) -> Result<Response, Error> {
    let vhosts = access.listed_vhosts(&node.metadata().table().read(), scope.vhost.as_deref());
    let mut all = Vec::new();
    for vhost in &vhosts {
        all.extend(implicit_bindings(&node, vhost).await);
        all.extend(collect_bindings(&node, vhost, BindingFilter::All).await);
    }
    let scope = match &vhosts[..] {
        [only] => BindingScope::Vhost(only.clone()),
        _ => BindingScope::All,
    };
    let rows = BindingRows::new(&node, &parameters, scope).await?;
    listing_response(&listing, rows, all).await
}

async fn listing_response(
    listing: &Listing,
    rows: BindingRows,
    bindings: Vec<BindingCopy>,
) -> Result<Response, Error> {
    // Bindings have no name for the filter to match.
    let (mut selection, is_match) = (Selection::default(), listing.matches_name(""));
    for binding in bindings {
        selection.add(binding, is_match);
    }
    let selected = listing.select_page(&rows, selection).await?;
    Ok(listing.respond(rows, selected))
}

async fn implicit_bindings(node: &Node, vhost: &str) -> Vec<BindingCopy> {
    let (mut all, name) = (Vec::new(), vhost.into());
    let add = |queue: &QueueView<'_>| all.push(implicit_binding(&name, queue.name));
    queues::for_each(node, vhost, add).await;
    all
}

/// Copies the selected bindings out of the routing table, a chunk at a time, and returns them in
/// table order. Bindings created or deleted concurrently may be missing.
pub(crate) async fn collect_bindings(
    node: &Node,
    vhost: &str,
    wanted: BindingFilter<'_>,
) -> Vec<BindingCopy> {
    let mut walk = BindingScan::new(vhost, wanted);
    while node
        .metadata()
        .table()
        .read()
        .copy_bindings(&mut walk, CHUNK_SIZE)
    {
        tokio::task::yield_now().await;
    }
    let mut copies = walk.into_bindings();
    let sort = move || {
        copies.sort_unstable();
        // A binding that was deleted and recreated may have been copied twice.
        copies.dedup();
        copies
    };
    run_blocking(sort).await
}

pub(crate) async fn list_by_source(
    State(node): NodeState,
    PathParams((vhost, exchange)): PathParams<(String, String)>,
    parameters: QueryParams,
    listing: Listing,
) -> Result<Response, Error> {
    let source = exchange_name(&exchange);
    let scope = BindingScope::From(vhost.clone(), source.to_owned());
    let rows = BindingRows::new(&node, &parameters, scope).await?;
    listing_response(&listing, rows, bindings_from(&node, &vhost, source).await).await
}

/// Returns the bindings from an exchange, which are implicit for the default exchange.
pub(crate) async fn bindings_from(node: &Node, vhost: &str, source: &str) -> Vec<BindingCopy> {
    if source.is_empty() {
        implicit_bindings(node, vhost).await
    } else {
        collect_bindings(node, vhost, BindingFilter::From(source)).await
    }
}

pub(crate) async fn list_to_exchange(
    State(node): NodeState,
    PathParams((vhost, exchange)): PathParams<(String, String)>,
    parameters: QueryParams,
    listing: Listing,
) -> Result<Response, Error> {
    let destination = Destination::Exchange(exchange_name(&exchange).to_owned());
    let rows = BindingRows::new(&node, &parameters, BindingScope::to(&vhost, &destination)).await?;
    listing_response(
        &listing,
        rows,
        bindings_or_none(&node, &vhost, None, &destination).await,
    )
    .await
}

pub(crate) async fn list_to_queue(
    State(node): NodeState,
    PathParams((vhost, queue)): PathParams<(String, String)>,
    parameters: QueryParams,
    listing: Listing,
) -> Result<Response, Error> {
    let destination = Destination::Queue(queue);
    let rows = BindingRows::new(&node, &parameters, BindingScope::to(&vhost, &destination)).await?;
    listing_response(
        &listing,
        rows,
        bindings_or_none(&node, &vhost, None, &destination).await,
    )
    .await
}

pub(crate) async fn list_between(
    State(node): NodeState,
    PathParams(path_params): PathParams<BindingPath>,
    parameters: QueryParams,
    listing: Listing,
) -> Result<Response, Error> {
    let (vhost, source, destination) = parse_binding_path(path_params)?;
    let bindings = bindings_or_none(&node, &vhost, Some(&source), &destination).await;
    let rows = BindingRows::new(&node, &parameters, BindingScope::to(&vhost, &destination)).await?;
    listing_response(&listing, rows, bindings).await
}

/// Like `bindings_to`, but returns no bindings if an endpoint is missing.
pub(crate) async fn bindings_or_none(
    node: &Node,
    vhost: &str,
    source: Option<&str>,
    destination: &Destination,
) -> Vec<BindingCopy> {
    let bindings = bindings_to(node, vhost, source, destination).await;
    bindings.unwrap_or_default()
}

/// Returns the bindings to a queue or exchange, optionally only those from `source`. Fails only if
/// an endpoint is missing.
async fn bindings_to(
    node: &Node,
    vhost: &str,
    source: Option<&str>,
    destination: &Destination,
) -> Result<Vec<BindingCopy>, Error> {
    check_endpoints_exist(&node.metadata().table().read(), vhost, source, destination)?;
    let mut all = match destination {
        Destination::Queue(name) if source.is_none_or(str::is_empty) => {
            vec![implicit_binding(&vhost.into(), name)]
        }
        Destination::Queue(_) | Destination::Exchange(_) => Vec::new(),
    };
    let explicit = collect_bindings(node, vhost, BindingFilter::To(destination))
        .await
        .into_iter();
    all.extend(explicit.filter(|binding| source.is_none_or(|source| *binding.source == *source)));
    Ok(all)
}

fn check_endpoints_exist(
    table: &Table,
    vhost: &str,
    source: Option<&str>,
    destination: &Destination,
) -> Result<(), Error> {
    if let Some(source) = source {
        exchanges::find(table, vhost, source)?;
    }
    match destination {
        Destination::Queue(name) => queues::find(table, vhost, name).map(drop),
        Destination::Exchange(name) => exchanges::find(table, vhost, name).map(drop),
    }
}

fn parse_binding_path(
    (vhost, source, kind, name): BindingPath,
) -> Result<(String, String, Destination), Error> {
    let destination = match kind.as_str() {
        "q" => Destination::Queue(name),
        "e" => Destination::Exchange(exchange_name(&name).to_owned()),
        _ => {
            return Err(Error::not_found(format!(
                "invalid destination type '{kind}': use q for a queue or e for an exchange"
            )));
        }
    };
    Ok((vhost, exchange_name(&source).to_owned(), destination))
}

/// Creates a binding. The `Location` header of the response identifies it.
pub(crate) async fn post(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(path_params): PathParams<BindingPath>,
    body: JsonBody,
) -> Result<(StatusCode, [(HeaderName, String); 1]), Error> {
    let (vhost, source, destination) = parse_binding_path(path_params)?;
    let key = body.optional_str("routing_key")?.unwrap_or_default();
    check_name("routing key", key)?;
    let binding = Binding {
        vhost,
        source,
        destination,
        key: key.as_bytes().to_vec(),
        arguments: body.arguments()?,
        session: node.own_session(),
    };
    check_endpoints_exist(
        &node.metadata().table().read(),
        &binding.vhost,
        Some(&binding.source),
        &binding.destination,
    )?;
    propose_if_permitted(&node, &access, Command::Bind(binding.clone())).await?;
    // The binding may already have been deleted. With an empty key, the location then refers to the
    // list of bindings between the two endpoints.
    let created = node.metadata().table().read().binding(&binding);
    let properties_key = created.as_ref().map(properties_key).unwrap_or_default();
    let (Destination::Queue(name) | Destination::Exchange(name)) = &binding.destination;
    let location = format!(
        "{}/{}",
        utf8_percent_encode(name, ESCAPED),
        utf8_percent_encode(&properties_key, ESCAPED)
    );
    Ok((StatusCode::CREATED, [(header::LOCATION, location)]))
}

pub(crate) async fn get(
    State(node): NodeState,
    PathParams((vhost, source, kind, name, requested_key)): PathParams<(
        String,
        String,
        String,
        String,
        String,
    )>,
) -> Result<Response, Error> {
    let (vhost, source, destination) = parse_binding_path((vhost, source, kind, name))?;
    let all = bindings_to(&node, &vhost, Some(&source), &destination).await?;
    find_by_properties_key(all, &requested_key).map(binding_response)
}

pub(crate) async fn delete(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, source, kind, name, requested_key)): PathParams<(
        String,
        String,
        String,
        String,
        String,
    )>,
) -> Result<StatusCode, Error> {
    let (vhost, source, destination) = parse_binding_path((vhost, source, kind, name))?;
    let all = bindings_to(&node, &vhost, Some(&source), &destination).await?;
    if source.is_empty() {
        return Err(Error::not_authorised(
            "operation not permitted on the default exchange",
        ));
    }
    let existing = find_by_properties_key(all, &requested_key)?;
    let binding = Binding {
        vhost,
        source,
        destination,
        key: existing.key.into(),
        arguments: existing.arguments.into(),
        session: node.own_session(),
    };
    propose_if_permitted(&node, &access, Command::Unbind(binding)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Finds a binding by its properties key. Without an exact match, compares against the unescaped
/// keys and accepts the result only if it is unique.
fn find_by_properties_key(
    bindings: Vec<BindingCopy>,
    requested_key: &str,
) -> Result<BindingCopy, Error> {
    let unescaped = |key: &str| {
        percent_decode_str(key)
            .decode_utf8_lossy()
            .replace('+', " ")
    };
    let normalized = requested_key.replace('+', " ");
    let mut candidates = Vec::new();
    for binding in bindings {
        let key = properties_key(&binding);
        if key == requested_key {
            return Ok(binding);
        }
        if unescaped(&key) == normalized {
            candidates.push(binding);
        }
    }
    match candidates.pop() {
        Some(binding) if candidates.is_empty() => Ok(binding),
        Some(_) | None => Err(binding_not_found(requested_key)),
    }
}

fn binding_not_found(properties_key: &str) -> Error {
    Error::not_found(format!(
        "no binding '{properties_key}' between this source and destination"
    ))
}
