//! Bindings, the default exchange's implicit ones among them: every queue under its own name.
//!
//! A binding is named by its two ends and its properties key (see [`name_of`]). In a path that key
//! stands percent-encoded once more; a client that forgets that is understood, too, where it is
//! clear what it means.

use crate::access::Access;
use crate::error::Error;
use crate::extract::{Body, Names, Parameters};
use crate::listing::{Chosen, Fields, Listing, Rows, Text, aside, json};
use crate::{
    CHUNK, Shared, arguments, change_for, check_name, exchange_name, exchanges, phash, queues,
};
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::sync::Arc;
use warren_model::Command;
use warren_model::command::{Binding, Destination};
use warren_node::Node;
use warren_protocol::Table as FieldTable;
use warren_routing::{BindingCopy, QueueView, Table, Walk, Wanted, properties_key};

/// The characters escaped in a properties key and in a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Virtual host, source, `q` or `e`, destination.
type Ends = (String, String, String, String);

/// Bindings as they are listed.
struct Bindings;

impl Rows for Bindings {
    type Item = BindingCopy;

    fn describe(&self, items: &[BindingCopy], fields: &mut impl Fields) {
        for (item, binding) in items.iter().enumerate() {
            fields.row(item);
            fields.put("source", || &*binding.source);
            fields.put("vhost", || &*binding.vhost);
            put_end(binding, fields);
            fields.put("arguments", || arguments::to_json(&binding.arguments));
            fields.put("properties_key", || name_of(binding));
        }
    }
}

/// Where a binding leads, and under which key.
pub(crate) fn put_end(binding: &BindingCopy, fields: &mut impl Fields) {
    let kind = if binding.to_exchange {
        "exchange"
    } else {
        "queue"
    };
    fields.put("destination", || &*binding.destination);
    fields.put("destination_type", || kind);
    fields.put("routing_key", || String::from_utf8_lossy(&binding.key));
}

/// The properties key as RabbitMQ has it: the escaped routing key, and a hash of any arguments.
fn name_of(binding: &BindingCopy) -> String {
    let key = properties_key(&binding.key, &[]);
    if binding.arguments.is_empty() {
        return key;
    }
    let hash = phash::of_table(FieldTable::parse(&binding.arguments).unwrap_or_default());
    let hash = URL_SAFE_NO_PAD.encode(hash.to_be_bytes());
    format!("{}~{hash}", key.trim_end_matches('~'))
}

fn one(binding: BindingCopy) -> Response {
    let mut text = Text::default();
    Bindings.describe(&[binding], &mut text);
    json(text.take())
}

/// The default exchange's binding of a queue.
fn implicit(vhost: &Arc<str>, queue: &str) -> BindingCopy {
    BindingCopy {
        vhost: vhost.clone(),
        source: "".into(),
        to_exchange: false,
        destination: queue.into(),
        key: queue.as_bytes().into(),
        arguments: Box::default(),
    }
}

pub(crate) async fn list_all(
    State(node): Shared,
    Extension(access): Extension<Access>,
    parameters: Parameters,
) -> Result<Response, Error> {
    listed(&node, &access, None, &parameters).await
}

pub(crate) async fn list(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Names(vhost): Names<String>,
    parameters: Parameters,
) -> Result<Response, Error> {
    listed(&node, &access, Some(&vhost), &parameters).await
}

async fn listed(
    node: &Node,
    access: &Access,
    vhost: Option<&str>,
    parameters: &Parameters,
) -> Result<Response, Error> {
    let listing = Listing::new(parameters)?;
    let vhosts = access.vhosts(&node.metadata().table().read(), vhost);
    let mut all = Vec::new();
    for vhost in &vhosts {
        all.extend(implicit_ones(node, vhost).await);
        all.extend(copied(node, vhost, Wanted::All).await);
    }
    answer(&listing, all).await
}

async fn answer(listing: &Listing, bindings: Vec<BindingCopy>) -> Result<Response, Error> {
    // They have no names.
    let (mut chosen, fits) = (Chosen::default(), listing.fits(""));
    for binding in bindings {
        chosen.add(binding, fits);
    }
    let shown = listing.shown(&Bindings, chosen).await?;
    Ok(listing.written(Bindings, shown))
}

async fn implicit_ones(node: &Node, vhost: &str) -> Vec<BindingCopy> {
    let (mut all, name) = (Vec::new(), vhost.into());
    let add = |queue: &QueueView<'_>| all.push(implicit(&name, queue.name));
    queues::for_each(node, vhost, add).await;
    all
}

/// Bindings in the table's order. Bindings that come or go meanwhile may be missing.
pub(crate) async fn copied(node: &Node, vhost: &str, wanted: Wanted<'_>) -> Vec<BindingCopy> {
    let mut walk = Walk::new(vhost, wanted);
    while node
        .metadata()
        .table()
        .read()
        .copy_bindings(&mut walk, CHUNK)
    {
        tokio::task::yield_now().await;
    }
    let mut copies = walk.copies();
    let sort = move || {
        copies.sort_unstable();
        // One that went and came back may have been copied twice.
        copies.dedup();
        copies
    };
    aside(sort).await
}

pub(crate) async fn of_source(
    State(node): Shared,
    Names((vhost, exchange)): Names<(String, String)>,
    parameters: Parameters,
) -> Result<Response, Error> {
    let (listing, source) = (Listing::new(&parameters)?, exchange_name(&exchange));
    {
        let table = node.metadata().table().read();
        let known = table.exchange(&vhost, source);
        known.ok_or_else(|| exchanges::none(&vhost, source))?;
    }
    let bindings = if source.is_empty() {
        implicit_ones(&node, &vhost).await
    } else {
        copied(&node, &vhost, Wanted::From(source)).await
    };
    answer(&listing, bindings).await
}

pub(crate) async fn of_exchange(
    State(node): Shared,
    Names((vhost, exchange)): Names<(String, String)>,
    parameters: Parameters,
) -> Result<Response, Error> {
    let listing = Listing::new(&parameters)?;
    let end = Destination::Exchange(exchange_name(&exchange).to_owned());
    answer(&listing, to(&node, &vhost, None, &end).await?).await
}

pub(crate) async fn of_queue(
    State(node): Shared,
    Names((vhost, queue)): Names<(String, String)>,
    parameters: Parameters,
) -> Result<Response, Error> {
    let listing = Listing::new(&parameters)?;
    let end = Destination::Queue(queue);
    answer(&listing, to(&node, &vhost, None, &end).await?).await
}

pub(crate) async fn between(
    State(node): Shared,
    Names(ends): Names<Ends>,
    parameters: Parameters,
) -> Result<Response, Error> {
    let listing = Listing::new(&parameters)?;
    let (vhost, source, end) = understood(ends)?;
    let bindings = to(&node, &vhost, Some(&source), &end).await?;
    answer(&listing, bindings).await
}

/// The bindings that lead to a queue or exchange, from everywhere or from one exchange.
async fn to(
    node: &Node,
    vhost: &str,
    source: Option<&str>,
    end: &Destination,
) -> Result<Vec<BindingCopy>, Error> {
    check_ends(&node.metadata().table().read(), vhost, source, end)?;
    let mut all = match end {
        Destination::Queue(name) if source.is_none_or(str::is_empty) => {
            vec![implicit(&vhost.into(), name)]
        }
        Destination::Queue(_) | Destination::Exchange(_) => Vec::new(),
    };
    let explicit = copied(node, vhost, Wanted::To(end)).await.into_iter();
    all.extend(explicit.filter(|binding| source.is_none_or(|source| *binding.source == *source)));
    Ok(all)
}

fn check_ends(
    table: &Table,
    vhost: &str,
    source: Option<&str>,
    end: &Destination,
) -> Result<(), Error> {
    if let Some(source) = source {
        table
            .exchange(vhost, source)
            .ok_or_else(|| exchanges::none(vhost, source))?;
    }
    match end {
        Destination::Queue(name) => table
            .queue(vhost, name)
            .map(drop)
            .ok_or_else(|| queues::none(vhost, name)),
        Destination::Exchange(name) => table
            .exchange(vhost, name)
            .map(drop)
            .ok_or_else(|| exchanges::none(vhost, name)),
    }
}

fn understood((vhost, source, kind, name): Ends) -> Result<(String, String, Destination), Error> {
    let end = match kind.as_str() {
        "q" => Destination::Queue(name),
        "e" => Destination::Exchange(exchange_name(&name).to_owned()),
        _ => {
            return Err(Error::not_found(format!(
                "'{kind}' is no kind of destination: q stands for a queue, e for an exchange"
            )));
        }
    };
    Ok((vhost, exchange_name(&source).to_owned(), end))
}

/// Binds. The answer says in `Location` where the binding is found.
pub(crate) async fn post(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Names(ends): Names<Ends>,
    body: Body,
) -> Result<(StatusCode, [(HeaderName, String); 1]), Error> {
    let (vhost, source, destination) = understood(ends)?;
    let key = body.optional_text("routing_key")?.unwrap_or_default();
    check_name("routing key", key)?;
    let binding = Binding {
        vhost,
        source,
        destination,
        key: key.as_bytes().to_vec(),
        arguments: body.arguments()?,
        session: node.own_session(),
    };
    check_ends(
        &node.metadata().table().read(),
        &binding.vhost,
        Some(&binding.source),
        &binding.destination,
    )?;
    change_for(&node, &access, Command::Bind(binding.clone())).await?;
    // Somebody may have taken it away again; without a name it would still be found among those between the two ends.
    let made = node.metadata().table().read().binding(&binding);
    let properties_key = made.as_ref().map(name_of).unwrap_or_default();
    let (Destination::Queue(name) | Destination::Exchange(name)) = &binding.destination;
    let location = format!(
        "{}/{}",
        utf8_percent_encode(name, ESCAPED),
        utf8_percent_encode(&properties_key, ESCAPED)
    );
    Ok((StatusCode::CREATED, [(header::LOCATION, location)]))
}

pub(crate) async fn get(
    State(node): Shared,
    Names((vhost, source, kind, name, given)): Names<(String, String, String, String, String)>,
) -> Result<Response, Error> {
    let (vhost, source, end) = understood((vhost, source, kind, name))?;
    let all = to(&node, &vhost, Some(&source), &end).await?;
    find(all, &given).map(one)
}

pub(crate) async fn delete(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Names((vhost, source, kind, name, given)): Names<(String, String, String, String, String)>,
) -> Result<StatusCode, Error> {
    let (vhost, source, destination) = understood((vhost, source, kind, name))?;
    let all = to(&node, &vhost, Some(&source), &destination).await?;
    if source.is_empty() {
        return Err(Error::not_authorised(
            "operation not permitted on the default exchange",
        ));
    }
    let known = find(all, &given)?;
    let binding = Binding {
        vhost,
        source,
        destination,
        key: known.key.into(),
        arguments: known.arguments.into(),
        session: node.own_session(),
    };
    change_for(&node, &access, Command::Unbind(binding)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The binding whose properties key is given, exactly or, if there is no such one and only one that it can mean, unescaped.
fn find(bindings: Vec<BindingCopy>, given: &str) -> Result<BindingCopy, Error> {
    let unescaped = |key: &str| {
        percent_decode_str(key)
            .decode_utf8_lossy()
            .replace('+', " ")
    };
    let loosely = given.replace('+', " ");
    let mut alike = Vec::new();
    for binding in bindings {
        // Tools may have kept the key that an earlier release gave them.
        let names = [
            name_of(&binding),
            properties_key(&binding.key, &binding.arguments),
        ];
        if names.iter().any(|name| name == given) {
            return Ok(binding);
        }
        if names.iter().any(|name| unescaped(name) == loosely) {
            alike.push(binding);
        }
    }
    match alike.pop() {
        Some(binding) if alike.is_empty() => Ok(binding),
        Some(_) | None => Err(none(given)),
    }
}

fn none(properties_key: &str) -> Error {
    Error::not_found(format!("no binding '{properties_key}' between these two"))
}
