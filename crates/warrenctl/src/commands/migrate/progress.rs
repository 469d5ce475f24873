//! The state of a migration, read from both brokers.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use warren_api_types::migration::{
    ExclusiveQueue, MigratedQueue, MigrationStatus, OrphanedCopy, SourceClient,
};
use warren_model::link::RECEIVER_HANDLE;

use super::copies::{Copies, QueueName, name_of};
use super::link_status::{LinkStatus, LinkStatuses};
use super::links::{LinkKind, Links, NAME, is_own};
use super::source::Source;
use super::steps::{Obstacle, Remainder};
use super::topology::{Object, QueueKind, Topology};
use super::{list, setting, text};
use crate::client::Client;
use crate::commands::Context;
use crate::failure::Failure;
use crate::output;

/// A queue of the source, and its counterpart in this cluster.
#[derive(Default, Debug)]
pub(super) struct QueueProgress {
    pub(super) vhost: String,
    pub(super) name: String,
    pub(super) kind: QueueKind,
    /// All of the source's messages. Unknown while the queue is new or unavailable.
    pub(super) remaining: Option<u64>,
    /// The source's consumers, apart from links.
    pub(super) old_consumers: usize,
    /// Whether its dead letters may reach a queue that has consumers on the source.
    pub(super) feeds_old_consumers: bool,
    /// Whether this cluster has the queue.
    pub(super) is_copied: bool,
    pub(super) messages: Option<u64>,
    pub(super) consumers: Option<u64>,
    /// The policy that applies in this cluster, or the empty string.
    pub(super) policy: String,
    pub(super) link: Option<LinkKind>,
    pub(super) status: LinkStatus,
}

/// A queue that the migration has created, that no client uses, and whose original is gone.
#[derive(Debug)]
pub(super) struct Orphan {
    pub(super) vhost: String,
    pub(super) name: String,
    pub(super) messages: Option<u64>,
}

/// The state of a migration.
pub(super) struct Progress {
    /// The source's queues and streams in order of their names, apart from the exclusive ones.
    pub(super) queues: Vec<QueueProgress>,
    /// An exclusive queue ends with its connection, which counts as a client.
    exclusive_queues: Vec<ExclusiveQueue>,
    pub(super) orphans: Vec<Orphan>,
    obstacles: Vec<Obstacle>,
    /// The number of the source's connections by user and host, apart from links.
    clients: BTreeMap<(String, String), usize>,
    pub(super) links: Links,
    pub(super) copies: Copies,
}

impl Progress {
    pub(super) fn read(client: &Client, source: &Source) -> Result<Self, Failure> {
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
        let topology = Topology::read(source)?;
        let copies = Copies::read(client, source.vhost(), &links)?;
        let exclusive = topology
            .queues
            .iter()
            .filter(|row| row["exclusive"] == true);
        let exclusive = exclusive.map(|row| ExclusiveQueue {
            vhost: text(row, "vhost").to_owned(),
            queue: text(row, "name").to_owned(),
            remaining: remaining(row),
        });
        Ok(Self {
            queues: read_queues(client, source, &topology, &copies)?,
            exclusive_queues: exclusive.collect(),
            orphans: find_orphans(&topology, &copies),
            obstacles: find_obstacles(client, source, &topology)?,
            clients,
            links,
            copies,
        })
    }

    /// Returns the queues and streams that exist on both sides and can be linked.
    pub(super) fn linkable(&self) -> impl Iterator<Item = &QueueProgress> {
        self.queues
            .iter()
            .filter(|queue| queue.kind != QueueKind::Temporary && queue.is_copied)
    }

    /// Returns the operator's next step, or `None` if nothing is left or unexplained. Objects
    /// whose names are in `skipped` do not count.
    pub(super) fn next_step(&self, skipped: &[String]) -> Option<String> {
        let counts = |name: &String| !skipped.contains(name);
        let remainder = Remainder {
            queues: self
                .queues
                .iter()
                .filter(|queue| counts(&queue.name))
                .collect(),
            orphans: self
                .orphans
                .iter()
                .filter(|orphan| counts(&orphan.name))
                .collect(),
            obstacles: self
                .obstacles
                .iter()
                .filter(|obstacle| counts(&obstacle.name))
                .collect(),
            clients: self.clients.values().sum(),
        };
        remainder.next_step()
    }

    pub(super) fn print(&self, context: &Context, skipped: &[String]) -> Result<(), Failure> {
        let status = self.status(skipped);
        context.print_text(&json!(status), || format_status(context, &status))
    }

    fn status(&self, skipped: &[String]) -> MigrationStatus {
        let clients = self
            .clients
            .iter()
            .map(|((user, host), connections)| SourceClient {
                user: user.clone(),
                host: host.clone(),
                connections: *connections,
            });
        let orphans = self.orphans.iter().map(|orphan| OrphanedCopy {
            vhost: orphan.vhost.clone(),
            queue: orphan.name.clone(),
            messages: orphan.messages,
        });
        let next_step = self.next_step(skipped);
        MigrationStatus {
            queues: self.queues.iter().map(QueueProgress::describe).collect(),
            exclusive_queues: self.exclusive_queues.clone(),
            orphans: orphans.collect(),
            clients: clients.collect(),
            complete: next_step.is_none(),
            next_step,
        }
    }
}

fn format_status(context: &Context, status: &MigrationStatus) -> String {
    let columns = [
        "vhost",
        "queue",
        "kind",
        "remaining",
        "old_consumers",
        "messages",
        "consumers",
        "link",
        "state",
    ];
    let mut text = context.table(&columns, &[], &output::to_rows(&status.queues));
    for (heading, rows, columns) in [
        (
            "Exclusive queues of RabbitMQ",
            output::to_rows(&status.exclusive_queues),
            ["vhost", "queue", "remaining"],
        ),
        (
            "Unused copies of queues that RabbitMQ no longer has",
            output::to_rows(&status.orphans),
            ["vhost", "queue", "messages"],
        ),
        (
            "Clients of RabbitMQ",
            output::to_rows(&status.clients),
            ["user", "host", "connections"],
        ),
    ] {
        if !rows.is_empty() {
            text += &format!("\n{heading}:\n{}", context.table(&columns, &[], &rows));
        }
    }
    let done = "RabbitMQ is empty and unused; run `warrenctl migrate finish`";
    text + "\n" + &output::wrap("Next: ", status.next_step.as_deref().unwrap_or(done))
}

fn read_queues(
    client: &Client,
    source: &Source,
    topology: &Topology,
    copies: &Copies,
) -> Result<Vec<QueueProgress>, Failure> {
    let consumers = source.list("consumers")?;
    let mut old_consumers = BTreeMap::<Object<'_>, usize>::new();
    for consumer in consumers
        .iter()
        .filter(|row| !is_link_consumer(source, row))
    {
        *old_consumers
            .entry(Object::queue(&consumer["queue"]))
            .or_default() += 1;
    }
    let feeders = topology.upstream_of(old_consumers.keys().copied());
    let statuses = LinkStatuses::read(client)?;
    let progress = |queue: &Value| {
        let object @ Object { vhost, name, .. } = Object::queue(queue);
        let copy = copies.get(&name_of(queue)).unwrap_or(&Value::Null);
        let (link, status) = match statuses.of_shovel(vhost, name) {
            Some(status) => (Some(LinkKind::Shovel), Some(status)),
            None => (
                is_own(text(copy, "policy")).then_some(LinkKind::Federation),
                statuses.of_federation(vhost, name),
            ),
        };
        QueueProgress {
            vhost: vhost.to_owned(),
            name: name.to_owned(),
            kind: QueueKind::of(queue),
            remaining: remaining(queue),
            old_consumers: old_consumers.get(&object).copied().unwrap_or(0),
            feeds_old_consumers: feeders.contains(&object),
            is_copied: !copy.is_null(),
            messages: copy["messages"].as_u64(),
            consumers: copy["consumers"].as_u64(),
            policy: text(copy, "policy").to_owned(),
            link,
            status: status.cloned().unwrap_or_default(),
        }
    };
    let originals = topology
        .queues
        .iter()
        .filter(|queue| queue["exclusive"] != true);
    let mut queues: Vec<_> = originals.map(progress).collect();
    queues.sort_by(|a, b| (&a.vhost, &a.name).cmp(&(&b.vhost, &b.name)));
    Ok(queues)
}

/// Returns the number of messages in a queue of the source, if it is known.
fn remaining(queue: &Value) -> Option<u64> {
    // An unavailable queue may still show its last statistics.
    if matches!(
        text(queue, "state"),
        "down" | "crashed" | "stopped" | "minority" | "terminated"
    ) {
        return None;
    }
    // Whether `messages` includes these depends on the broker and its version.
    let waiting = ["messages_dlx", "messages_dead_lettering", "messages_parked"];
    let waiting = waiting.iter().filter_map(|key| queue[*key].as_u64()).sum();
    Some(queue["messages"].as_u64()?.max(waiting))
}

fn find_orphans(topology: &Topology, copies: &Copies) -> Vec<Orphan> {
    let lasting = topology
        .queues
        .iter()
        .filter(|row| QueueKind::of(row) != QueueKind::Temporary);
    let lasting: BTreeSet<QueueName> = lasting.map(name_of).collect();
    let is_positive = |count: &Value| count.as_u64().is_some_and(|count| count > 0);
    let orphans = copies.created().filter(|(name, copy)| {
        let is_used =
            is_positive(&copy["consumers"]) || is_positive(&copy["message_stats"]["deliver_get"]);
        // A client may be keeping it alive with declarations. Otherwise it deletes itself.
        let expires_empty = copy["messages"] == 0 && !setting(copy, "expires").is_null();
        !lasting.contains(*name) && !is_used && !expires_empty
    });
    let orphan = |((vhost, name), copy): (&QueueName, &Value)| Orphan {
        vhost: vhost.clone(),
        name: name.clone(),
        messages: copy["messages"].as_u64(),
    };
    orphans.map(orphan).collect()
}

fn find_obstacles(
    client: &Client,
    source: &Source,
    topology: &Topology,
) -> Result<Vec<Obstacle>, Failure> {
    let (nodes, bindings) = (
        source.get("/api/nodes")?,
        list(client, "/api/bindings", &[])?,
    );
    let stopped = nodes
        .as_array()
        .into_iter()
        .flatten()
        .filter(|node| node["running"] == false);
    let delaying = topology.exchanges.iter().filter(|row| {
        row["messages_delayed"]
            .as_u64()
            .is_some_and(|count| count > 0)
    });
    let mut obstacles: Vec<_> = stopped
        .map(|node| Obstacle::stopped_node(text(node, "name")))
        .collect();
    obstacles.extend(
        topology
            .lacking_bindings(&bindings)
            .into_iter()
            .map(Obstacle::missing_binding),
    );
    obstacles.extend(delaying.map(|row| Obstacle::delayed_messages(Object::exchange(row))));
    Ok(obstacles)
}

/// Whether a consumer of the source is one of the migration's links.
fn is_link_consumer(source: &Source, consumer: &Value) -> bool {
    let options = source
        .stored
        .by_vhost
        .get(text(&consumer["queue"], "vhost"));
    let tag = text(consumer, "consumer_tag");
    tag == NAME
        || (tag.parse() == Ok(RECEIVER_HANDLE)
            && options.is_some_and(|options| options.amqp10.is_some()))
}

/// Whether a connection of the source belongs to one of the migration's links.
fn is_link(connection: &Value) -> bool {
    text(&connection["client_properties"], "connection_name").contains(NAME)
}

impl Orphan {
    pub(super) fn object(&self) -> Object<'_> {
        Object {
            kind: "queue",
            vhost: &self.vhost,
            name: &self.name,
        }
    }
}

impl QueueProgress {
    pub(super) fn object(&self) -> Object<'_> {
        let kind = if self.kind == QueueKind::Stream {
            "stream"
        } else {
            "queue"
        };
        Object {
            kind,
            vhost: &self.vhost,
            name: &self.name,
        }
    }

    /// Returns why a shovel must not replace the queue's link yet, if there is a reason.
    pub(super) fn reason_not_to_drain(&self) -> Option<&'static str> {
        if self.link == Some(LinkKind::Shovel) || self.kind == QueueKind::Stream {
            None
        } else if self.old_consumers > 0 {
            Some("has consumers on RabbitMQ")
        } else if self.status.holds_stalled_messages() {
            Some("its link holds messages that it cannot forward yet")
        } else if self.status.is_halted {
            // A new shovel would know nothing of the failed deliveries, and add to them.
            Some("its link has halted")
        } else {
            // A retry queue has no consumers anywhere.
            let is_waiting = self.feeds_old_consumers && self.consumers.unwrap_or(0) == 0;
            is_waiting.then_some("its dead letters have consumers on RabbitMQ")
        }
    }

    fn describe(&self) -> MigratedQueue {
        let link = self.link.map(|link| match link {
            LinkKind::Federation => "federation",
            LinkKind::Shovel => "shovel",
        });
        let kind = match self.kind {
            QueueKind::Linkable => "queue",
            QueueKind::Temporary => "temporary",
            QueueKind::Stream => "stream",
        };
        MigratedQueue {
            vhost: self.vhost.clone(),
            queue: self.name.clone(),
            kind: kind.to_owned(),
            remaining: self.remaining,
            old_consumers: self.old_consumers,
            messages: self.messages,
            consumers: self.consumers,
            link: link.map(str::to_owned),
            state: self.status.state.clone(),
            error: self.status.error.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unavailable_queue_has_no_count_and_waiting_dead_letters_count() {
        assert_eq!(
            remaining(&json!({"state": "running", "messages": 0})),
            Some(0)
        );
        assert_eq!(
            remaining(&json!({"state": "minority", "messages": 0})),
            None
        );
        assert_eq!(
            remaining(&json!({"messages": 0, "messages_dlx": 2})),
            Some(2)
        );
    }
}
