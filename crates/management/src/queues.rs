//! Queues: definitions from this node's table, counts from the queues' owners.
//!
//! Flow of a listing: queues are chosen by name, a chunk of the table at a time, and only for those that are shown are owners asked and rows written. Of all queues
//! only what they are sorted by is asked for.
//! A queue without an owner that answers is listed with state `down` and without counts.

use crate::access::{Access, Login};
use crate::amqp::Client;
use crate::error::Error;
use crate::extract::{Body, Names, Parameters};
use crate::growth::{self, Growth, Object};
use crate::listing::{Chosen, Fields, Listing, Rows, Text, json};
use crate::{
    CHANGE_DEADLINE, CHUNK, PEERS_DEADLINE, Shared, arguments, change_for, check_name, connections,
    effects, policies, put_status, queue_details,
};
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use std::sync::Arc;
use tokio::time::Instant;
use warren_model::command::{DeclareQueue, Place};
use warren_model::{Command, Definition, Outcome, QueueId, SessionId, ShardId};
use warren_node::{Node, Ownership, QueueCounts};
use warren_routing::{NodeRecord, QueueView, Table};

/// The fields of [`policies::InRow`].
const POLICIES: [&str; 3] = ["policy", "operator_policy", "effective_policy_definition"];

pub(crate) async fn list_all(
    State(node): Shared,
    Extension(growth): Extension<Growth>,
    Extension(access): Extension<Access>,
    parameters: Parameters,
) -> Result<Response, Error> {
    listed(&node, growth, &access, None, &parameters).await
}

pub(crate) async fn list(
    State(node): Shared,
    Extension(growth): Extension<Growth>,
    Extension(access): Extension<Access>,
    Names(vhost): Names<String>,
    parameters: Parameters,
) -> Result<Response, Error> {
    listed(&node, growth, &access, Some(&vhost), &parameters).await
}

async fn listed(
    node: &Arc<Node>,
    growth: Growth,
    access: &Access,
    vhost: Option<&str>,
    parameters: &Parameters,
) -> Result<Response, Error> {
    let listing = Listing::new(parameters)?;
    let detail = Detail::asked(parameters);
    let vhosts = access.vhosts(&node.metadata().table().read(), vhost);
    let mut chosen = Chosen::default();
    for vhost in &vhosts {
        let choose = |queue: &QueueView<'_>| chosen.add(queue.id, listing.fits(queue.name));
        for_each(node, vhost, choose).await;
    }
    let mut queues = Queues::uncounted(node, growth);
    if !listing.sorted_by().is_empty() {
        let detail = detail.enough_for(listing.sorted_by());
        queues = queues.counted(&chosen.items, detail).await;
    }
    chosen = listing.shown(&queues, chosen).await?;
    let detail = detail.enough_for(listing.columns());
    if queues.detail != detail {
        queues = queues.counted(&chosen.items, detail).await;
    }
    Ok(listing.written(queues, chosen))
}

/// Looks at the queues of a virtual host in the order of their names.
pub(crate) async fn for_each(
    node: &Node,
    vhost: &str,
    mut look: impl FnMut(&QueueView<'_>) + Send,
) {
    let mut after = String::new();
    loop {
        let mut seen = 0;
        {
            let table = node.metadata().table().read();
            let mut last = None;
            for queue in table.queues_after(vhost, &after).take(CHUNK) {
                seen += 1;
                look(&queue);
                last = Some(queue.name);
            }
            after = last.unwrap_or_default().to_owned();
        }
        if seen < CHUNK {
            return;
        }
        tokio::task::yield_now().await;
    }
}

/// How much is told of queues, by RabbitMQ's parameters `disable_stats` and `enable_queue_totals`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Detail {
    All,
    /// How many messages they have.
    Totals,
    /// Their declarations only: no owner is asked.
    Nothing,
}

/// Fields that no owner has to be asked for.
const DECLARED: [&str; 10] = [
    "name",
    "vhost",
    "type",
    "durable",
    "auto_delete",
    "exclusive",
    "arguments",
    "node",
    "members",
    "leader",
];

impl Detail {
    fn asked(parameters: &Parameters) -> Self {
        match ["disable_stats", "enable_queue_totals"].map(|name| parameters.is_true(name)) {
            [false, _] => Self::All,
            [true, true] => Self::Totals,
            [true, false] => Self::Nothing,
        }
    }

    /// As little as these fields need; none stand for all.
    fn enough_for(self, fields: &[String]) -> Self {
        let is_declared = |field: &String| DECLARED.contains(&field.as_str());
        if !fields.is_empty() && fields.iter().all(is_declared) {
            Self::Nothing
        } else {
            self
        }
    }
}

/// Queues as they are listed, with what owners have said of them.
struct Queues {
    node: Arc<Node>,
    detail: Detail,
    counts: QueueCounts,
    growth: Growth,
    asked: Instant,
}

impl Rows for Queues {
    type Item = QueueId;

    fn describe(&self, items: &[QueueId], fields: &mut impl Fields) {
        let table = self.node.metadata().table().read();
        let ownership = self.node.ownership(&table);
        for (item, id) in items.iter().enumerate() {
            if let Some(queue) = table.queue_by_id(*id) {
                fields.row(item);
                self.put(&queue, &table, &ownership, fields);
            }
        }
    }
}

impl Queues {
    /// Nobody has been asked yet.
    fn uncounted(node: &Arc<Node>, growth: Growth) -> Self {
        Self {
            node: node.clone(),
            growth,
            asked: Instant::now(),
            detail: Detail::Nothing,
            counts: QueueCounts::default(),
        }
    }

    /// The same with counts of these queues, or more.
    async fn counted(self, ids: &[QueueId], detail: Detail) -> Self {
        // An owner names what it has faster than it is told what to name, if that is much.
        let ids = (ids.len() <= CHUNK).then(|| ids.to_vec());
        let counts = match detail {
            Detail::All | Detail::Totals => {
                self.node
                    .operators()
                    .queue_counts(ids, PEERS_DEADLINE)
                    .await
            }
            Detail::Nothing => QueueCounts::default(),
        };
        Self {
            detail,
            counts,
            ..self
        }
    }

    /// A queue's fields, by RabbitMQ's names. Fields that are unknown or not asked for are left
    /// out.
    fn put(
        &self,
        queue: &QueueView<'_>,
        table: &Table,
        ownership: &Ownership,
        fields: &mut impl Fields,
    ) {
        let known = ownership.of_place(queue.place);
        let owner = match self.detail {
            Detail::Nothing => known,
            Detail::All | Detail::Totals => self.counts.owner(queue.place, ownership),
        };
        let runs = owner.is_some();
        let node = owner.or(known).and_then(|owner| table.node(owner));
        let node = node.map(|node| node.name.as_str());
        fields.put("name", || queue.name);
        fields.put("vhost", || queue.vhost);
        fields.put("type", || queue.kind);
        fields.put("durable", || queue.durable);
        fields.put("auto_delete", || queue.auto_delete);
        fields.put("exclusive", || queue.exclusive.is_some());
        fields.put("arguments", || arguments::to_json(queue.arguments));
        fields.put("node", || node);
        fields.put("state", || if runs { "running" } else { "down" });
        if POLICIES.iter().any(|field| fields.wants(field)) {
            let effective = table.policy_of_queue(queue.vhost, queue.name, queue.kind);
            if let Some(applied) = policies::InRow::of(&effective) {
                fields.put_all(serde_json::to_value(applied).unwrap_or_default());
            }
        }
        if let Place::Shard(shard) = queue.place {
            self.put_replicas(shard, table, fields);
            fields.put("leader", || node);
        }
        if runs && self.detail != Detail::Nothing {
            self.put_numbers(queue, fields);
        }
        if runs && self.detail == Detail::All {
            self.put_growth(queue.id, fields);
        }
    }

    fn put_growth(&self, queue: QueueId, fields: &mut impl Fields) {
        if !growth::FIELDS.iter().any(|field| fields.wants(field)) {
            return;
        }
        let counted = self.counts.queues.get(&queue);
        let lengths = counted.map_or([0; 2], |(counts, ..)| [counts.ready, counts.unacked]);
        for (field, details) in self
            .growth
            .details(Object::Queue(queue), lengths, self.asked)
        {
            fields.put(field, || details);
        }
    }

    /// Where the queue's replicas are, and which of them run.
    fn put_replicas(&self, shard: ShardId, table: &Table, fields: &mut impl Fields) {
        let members = || {
            let placed = table.placement(shard).map(|placed| &placed.replicas[..]);
            let ids = placed.unwrap_or_default().iter();
            ids.filter_map(|id| table.node(*id))
        };
        let runs = |member: &&NodeRecord| member.up && !self.counts.silent.contains(&member.id);
        fields.put("members", || names(members()));
        fields.put("online", || names(members().filter(runs)));
    }

    fn put_numbers(&self, queue: &QueueView<'_>, fields: &mut impl Fields) {
        // Of a queue that has not been used, its owner knows nothing.
        let (counts, stats) = self
            .counts
            .queues
            .get(&queue.id)
            .copied()
            .unwrap_or_default();
        fields.put("messages", || {
            counts.ready + counts.unacked + stats.details().delayed
        });
        fields.put("messages_ready", || counts.ready);
        fields.put("messages_unacknowledged", || counts.unacked);
        if self.detail == Detail::Totals {
            return;
        }
        let now_ms = (self.node.settings().wall_clock_ms)();
        queue_details::put(queue.place, stats.details(), now_ms, fields);
        fields.put("consumers", || counts.consumers);
        if fields.wants("message_stats") {
            let stats = stats.messages();
            if !stats.is_empty() {
                fields.put("message_stats", || crate::stats::described(&stats));
            }
        }
    }
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodeRecord>) -> Vec<&'a str> {
    nodes.map(|node| node.name.as_str()).collect()
}

pub(crate) async fn get(
    State(node): Shared,
    Extension(growth): Extension<Growth>,
    Names((vhost, name)): Names<(String, String)>,
) -> Result<Response, Error> {
    let (id, rules) = {
        let table = node.metadata().table().read();
        let queue = table.queue(&vhost, &name);
        let queue = queue.ok_or_else(|| none(&vhost, &name))?;
        (queue.id, queue_details::rules(&table, &queue))
    };
    let queues = Queues::uncounted(&node, growth)
        .counted(&[id], Detail::All)
        .await;
    let consumers = connections::consumers_of_queue(&node, id).await;
    let mut text = Text::default();
    queues.describe(&[id], &mut text);
    if text.rows() == 0 {
        return Err(none(&vhost, &name));
    }
    text.put("rules", || rules);
    text.put("consumer_details", || consumers);
    Ok(json(text.take()))
}

/// Declares a queue: 201 if it is new, 204 if it is there already as asked.
pub(crate) async fn put(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Names((vhost, name)): Names<(String, String)>,
    body: Body,
) -> Result<(StatusCode, HeaderMap), Error> {
    check_name("name of the queue", &name)?;
    if body.flag("exclusive")? {
        return Err(Error::bad_request(
            "an exclusive queue belongs to a connection: declare it over AMQP",
        ));
    }
    let (durable, auto_delete, arguments) = (
        body.flag("durable")?,
        body.flag("auto_delete")?,
        body.arguments()?,
    );
    let queue = NewQueue {
        vhost,
        name,
        durable,
        auto_delete,
        server_named: false,
        arguments,
    };
    // Where it lives does not matter.
    let declared = queue.at(Place::Shard(ShardId(0)), node.own_session());
    let command = Command::DeclareQueue(declared.clone());
    node.access().check_change(&access.name, &command)?;
    node.metadata().table().read().check_obeyed(&declared)?;
    let is_new = declare(&node, &access, &queue).await?;
    let told = effects::told(&Definition::Queue(declared));
    Ok((put_status(!is_new), told))
}

/// A queue to be declared by the node itself.
#[derive(Clone, Debug)]
pub(crate) struct NewQueue {
    pub(crate) vhost: String,
    pub(crate) name: String,
    pub(crate) durable: bool,
    pub(crate) auto_delete: bool,
    /// Its name was made by a server once, so that its prefix `amq.` is allowed.
    pub(crate) server_named: bool,
    pub(crate) arguments: Vec<u8>,
}

impl NewQueue {
    pub(crate) fn at(&self, place: Place, session: SessionId) -> DeclareQueue {
        DeclareQueue {
            vhost: self.vhost.clone(),
            name: self.name.clone(),
            durable: self.durable,
            exclusive: false,
            auto_delete: self.auto_delete,
            server_named: self.server_named,
            arguments: self.arguments.clone(),
            session,
            place,
        }
    }
}

/// Declares a queue. Says whether it is new.
async fn declare(node: &Arc<Node>, access: &Access, queue: &NewQueue) -> Result<bool, Error> {
    let NewQueue { vhost, name, .. } = queue;
    let mut declare = queue.at(Place::Shard(ShardId(0)), node.own_session());
    let until = Instant::now() + CHANGE_DEADLINE;
    while Instant::now() < until {
        let place = node.place_of_new(&node.metadata().table().read(), &declare);
        let Some(place) = place else { break };
        declare.place = place;
        match change_for(node, access, Command::DeclareQueue(declare.clone())).await? {
            Outcome::Queue { created, .. } => return Ok(created),
            Outcome::Done | Outcome::Refused(_) => return Ok(false),
            // The node that was chosen has gone down meanwhile, which the table shows by now.
            Outcome::Retry => {}
        }
    }
    Err(Error::unavailable(format!(
        "no node is up that could take queue '{name}' in vhost '{vhost}'"
    )))
}

/// Deletes a queue. Its owner decides on `if-empty` and `if-unused`, asked by a session of the
/// user's.
pub(crate) async fn delete(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Extension(login): Extension<Login>,
    Names((vhost, name)): Names<(String, String)>,
    parameters: Parameters,
) -> Result<StatusCode, Error> {
    let only = {
        let table = node.metadata().table().read();
        let queue = table
            .queue(&vhost, &name)
            .ok_or_else(|| none(&vhost, &name))?;
        if queue.exclusive.is_some() {
            return Err(Error::bad_request(format!(
                "cannot obtain exclusive access to locked queue '{name}' in vhost '{vhost}'"
            )));
        }
        queue.id
    };
    let [if_empty, if_unused] = ["if-empty", "if-unused"].map(|name| parameters.is_true(name));
    if if_empty || if_unused {
        let mut client = Client::open(&node, &login, &vhost).await?;
        client.delete(&name, if_unused, if_empty).await?;
        client.close().await;
        return Ok(StatusCode::NO_CONTENT);
    }
    let delete = Command::DeleteQueue {
        vhost,
        name,
        only: Some(only),
        session: node.own_session(),
    };
    change_for(&node, &access, delete).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// RabbitMQ's actions on mirrored queues. Replicas here are always brought up to date by themselves, so that there is nothing to start or stop.
pub(crate) async fn act(
    State(node): Shared,
    Names((vhost, name)): Names<(String, String)>,
    body: Result<Body, Error>,
) -> Result<StatusCode, Error> {
    let is_there = {
        let table = node.metadata().table().read();
        table.queue(&vhost, &name).is_some()
    };
    if !is_there {
        return Err(none(&vhost, &name));
    }
    match body?.text("action")? {
        "sync" | "cancel_sync" => Ok(StatusCode::NO_CONTENT),
        other => Err(Error::bad_request(format!(
            "unknown action '{other}': there are sync and cancel_sync"
        ))),
    }
}

pub(crate) fn none(vhost: &str, name: &str) -> Error {
    Error::not_found(format!("no queue '{name}' in vhost '{vhost}'"))
}
