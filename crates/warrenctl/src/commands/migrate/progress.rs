//! The state of a migration, read from both brokers, and the next step that follows from it.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::links::{LinkKind, Links, NAME, is_own, shovel_name};
use super::source::Source;
use super::{list, text};
use crate::client::Client;
use crate::commands::Context;
use crate::failure::Failure;
use crate::output::{self, count};

/// What a migration can do with a queue of the source.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum QueueKind {
    #[default]
    Linkable,
    /// A link is refused by an exclusive queue, and would delete an auto-delete queue by
    /// disconnecting.
    Temporary,
    /// Consuming does not remove a stream's messages.
    Stream,
}

impl QueueKind {
    pub(super) fn of(queue: &Value) -> Self {
        let is_internal = !queue["arguments"]["x-internal-purpose"].is_null();
        match text(queue, "type") {
            "stream" => Self::Stream,
            _ if queue["exclusive"] == true || queue["auto_delete"] == true || is_internal => {
                Self::Temporary
            }
            _ => Self::Linkable,
        }
    }
}

/// A queue of the source, and its counterpart in this cluster.
#[derive(Default, Debug)]
pub(super) struct QueueProgress {
    pub(super) vhost: String,
    pub(super) name: String,
    pub(super) kind: QueueKind,
    /// The source's ready and unacked messages. Unknown while the queue is new or unavailable.
    pub(super) remaining: Option<u64>,
    /// The source's consumers, apart from links.
    pub(super) old_consumers: usize,
    /// Whether this cluster has the queue.
    pub(super) is_copied: bool,
    pub(super) messages: Option<u64>,
    pub(super) consumers: Option<u64>,
    /// The policy that applies in this cluster, or the empty string.
    pub(super) policy: String,
    pub(super) link: Option<LinkKind>,
    pub(super) link_state: Option<String>,
    pub(super) link_error: Option<String>,
}

/// The state of a migration.
pub(super) struct Progress {
    queues: Vec<QueueProgress>,
    /// The number of the source's connections by user and host, apart from links.
    clients: BTreeMap<(String, String), usize>,
    pub(super) links: Links,
}

/// Rows by virtual host and name.
struct Index<'a>(BTreeMap<(&'a str, &'a str), &'a Value>);

impl<'a> Index<'a> {
    fn new(rows: impl IntoIterator<Item = &'a Value>, name_key: &str) -> Self {
        let entry = |row| ((text(row, "vhost"), text(row, name_key)), row);
        Self(rows.into_iter().map(entry).collect())
    }

    fn get(&self, vhost: &str, name: &str) -> Option<&'a Value> {
        self.0.get(&(vhost, name)).copied()
    }
}

impl Progress {
    pub(super) fn read(client: &Client, source: &Source<'_>) -> Result<Self, Failure> {
        let links = Links::read(client, source.vhost())?;
        // Clients come first: one that publishes and leaves then shows in at least one list.
        let mut clients = BTreeMap::<(String, String), usize>::new();
        for connection in source
            .list("connections")?
            .iter()
            .filter(|row| !is_link(row))
        {
            let key = ["user", "peer_host"].map(|key| output::cell(&connection[key]));
            *clients.entry(key.into()).or_default() += 1;
        }
        let queues = read_queues(client, source)?;
        Ok(Self {
            queues,
            clients,
            links,
        })
    }

    /// Returns the queues that exist on both sides and can be linked, in order of their names.
    pub(super) fn linkable(&self) -> impl Iterator<Item = &QueueProgress> {
        (self.queues.iter()).filter(|queue| queue.kind == QueueKind::Linkable && queue.is_copied)
    }

    /// Returns what the operator must do next, or `None` if the source is empty and unused.
    pub(super) fn next_step(&self) -> Option<String> {
        next_step(&self.queues, self.clients.values().sum())
    }

    pub(super) fn print(&self, context: &Context) -> Result<(), Failure> {
        let queues: Vec<Value> = self.queues.iter().map(QueueProgress::to_json).collect();
        let clients = self.clients.iter().map(|((user, host), connections)| {
            json!({"user": user, "host": host, "connections": connections})
        });
        let clients: Vec<Value> = clients.collect();
        let step = self.next_step();
        let status = json!({"queues": queues, "clients": clients, "complete": step.is_none(), "next_step": step});
        context.print_text(&status, || {
            let columns = [
                "vhost",
                "queue",
                "remaining",
                "old_consumers",
                "messages",
                "consumers",
                "link",
                "state",
            ];
            let mut text = context.table(&columns, &[], &queues);
            if !clients.is_empty() {
                text += "\nClients of RabbitMQ:\n";
                text += &context.table(&["user", "host", "connections"], &[], &clients);
            }
            let done = "RabbitMQ is empty and unused; run `warrenctl migrate finish`";
            text + "\n" + &output::wrap("Next: ", step.as_deref().unwrap_or(done))
        })
    }
}

fn read_queues(client: &Client, source: &Source<'_>) -> Result<Vec<QueueProgress>, Failure> {
    let consumers = source.list("consumers")?;
    let mut old_consumers = BTreeMap::<_, usize>::new();
    for consumer in consumers.iter().filter(|row| row["consumer_tag"] != NAME) {
        let queue = ["vhost", "name"].map(|key| text(&consumer["queue"], key));
        *old_consumers.entry(queue).or_default() += 1;
    }
    let columns = [("columns", "vhost,name,messages,consumers,policy")];
    let copies = list(client, "/api/queues", &columns)?;
    let (shovels, federation) = (
        list(client, "/api/shovels", &[])?,
        list(client, "/api/federation-links", &[])?,
    );
    let (copies, shovels) = (Index::new(&copies, "name"), Index::new(&shovels, "name"));
    let federation = Index::new(
        federation.iter().filter(|row| row["upstream"] == NAME),
        "queue",
    );
    let progress = |queue: &Value| {
        let (vhost, name) = (text(queue, "vhost"), text(queue, "name"));
        let copy = copies.get(vhost, name).unwrap_or(&Value::Null);
        let (link, status, [state, error]) = match shovels.get(vhost, &shovel_name(name)) {
            Some(shovel) => (Some(LinkKind::Shovel), Some(shovel), ["state", "reason"]),
            None => {
                let link = is_own(text(copy, "policy")).then_some(LinkKind::Federation);
                (link, federation.get(vhost, name), ["status", "error"])
            }
        };
        let status_field = |key: &str| status.and_then(|row| row[key].as_str()).map(str::to_owned);
        QueueProgress {
            vhost: vhost.to_owned(),
            name: name.to_owned(),
            kind: QueueKind::of(queue),
            remaining: queue["messages"].as_u64(),
            old_consumers: old_consumers.get(&[vhost, name]).copied().unwrap_or(0),
            is_copied: !copy.is_null(),
            messages: copy["messages"].as_u64(),
            consumers: copy["consumers"].as_u64(),
            policy: text(copy, "policy").to_owned(),
            link,
            link_state: status_field(state),
            link_error: status_field(error),
        }
    };
    // An exclusive queue ends with its connection, which counts as a client.
    let originals = source.list("queues")?;
    let originals = originals.iter().filter(|queue| queue["exclusive"] != true);
    let mut queues: Vec<_> = originals.map(progress).collect();
    queues.retain(|queue| queue.kind != QueueKind::Stream);
    queues.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    Ok(queues)
}

/// Whether a connection of the source belongs to one of the migration's links.
fn is_link(connection: &Value) -> bool {
    text(&connection["client_properties"], "connection_name").contains(NAME)
}

fn next_step(queues: &[QueueProgress], clients: usize) -> Option<String> {
    let find = |is_match: &dyn Fn(&QueueProgress) -> bool| {
        let mut matching = queues.iter().filter(|queue| is_match(queue));
        let first = matching.next()?;
        let named = format!("queue '{}' in vhost '{}'", first.name, first.vhost);
        Some(match matching.count() {
            0 => (first, named),
            more => (first, format!("{named} and {more} more")),
        })
    };
    let has_messages = |queue: &QueueProgress| queue.remaining != Some(0);
    let is_linkable = |queue: &QueueProgress| queue.kind == QueueKind::Linkable;
    let is_in_use = |queue: &QueueProgress| has_messages(queue) || queue.old_consumers > 0;
    if let Some((_, named)) = find(&|q| is_linkable(q) && !q.is_copied && is_in_use(q)) {
        return Some(format!(
            "run `warrenctl migrate start` to copy and link {named}"
        ));
    }
    if let Some((first, named)) = find(&|q| q.link_error.is_some() && is_in_use(q)) {
        let error = first.link_error.as_deref().unwrap_or_default();
        return Some(format!("repair the link of {named}: {error}"));
    }
    if let Some((_, named)) = find(&|q| q.old_consumers > 0) {
        return Some(format!("move the consumers of {named} to Warren"));
    }
    if let Some((_, named)) =
        find(&|q| is_linkable(q) && has_messages(q) && q.link != Some(LinkKind::Shovel))
    {
        return Some(format!(
            "run `warrenctl migrate drain` to move the messages of {named}"
        ));
    }
    if clients > 0 {
        let connections = count(clients, "connection");
        return Some(format!(
            "move the publishers to Warren; RabbitMQ still has {connections} from clients"
        ));
    }
    if let Some((_, named)) = find(&|q| !is_linkable(q) && has_messages(q)) {
        return Some(format!(
            "consume or purge the messages of {named}; a temporary queue cannot be linked"
        ));
    }
    let (_, named) = find(&has_messages)?;
    Some(format!("wait for the remaining messages of {named}"))
}

impl QueueProgress {
    fn to_json(&self) -> Value {
        let link = self.link.map(|link| match link {
            LinkKind::Federation => "federation",
            LinkKind::Shovel => "shovel",
        });
        json!({
            "vhost": self.vhost, "queue": self.name, "remaining": self.remaining,
            "old_consumers": self.old_consumers, "messages": self.messages, "consumers": self.consumers,
            "link": link, "state": self.link_state, "error": self.link_error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_is_complete_only_if_source_is_known_to_be_empty_and_unused() {
        let step = |remaining, kind, clients| {
            let queue = QueueProgress {
                remaining,
                kind,
                is_copied: true,
                link: Some(LinkKind::Shovel),
                ..QueueProgress::default()
            };
            next_step(&[queue], clients).unwrap_or_default()
        };
        assert_eq!(step(Some(0), QueueKind::Linkable, 0), "");
        assert!(step(None, QueueKind::Linkable, 0).starts_with("wait"));
        assert!(step(Some(0), QueueKind::Linkable, 1).starts_with("move the publishers"));
        assert!(step(Some(1), QueueKind::Temporary, 0).starts_with("consume or purge"));
    }
}
