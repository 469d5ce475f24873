//! Handlers for queues. Definitions come from the local routing table, and counts from the queue
//! leaders.
//!
//! A listing first selects queues by name, reading the table a chunk at a time. It then fetches
//! counts and writes rows only for the queues in the response. Counts of all selected queues are
//! fetched only if sorting needs them.
//!
//! A queue whose leader does not respond is listed with state `down` and without counts.

use crate::api::clients::consumers;
use crate::api::messages::amqp::LocalClient;
use crate::api::topology::queue_holders::QueueHolders;
use crate::api::topology::{effects, queue_details};
use crate::api::{propose_if_permitted, put_status};
use crate::auth::access::{Access, HttpLogin};
use crate::error::Error;
use crate::json::arguments;
use crate::json::growth::{self, GrowthTracker, RateScope};
use crate::limits::{CHANGE_TIMEOUT, CHUNK_SIZE, PEER_TIMEOUT};
use crate::names::check_name;
use crate::server::bounds::{ResourceLimits, SessionSlot};
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams, Scope};
use crate::server::listing::{
    FieldSink, JsonWriter, Listing, RowSource, Selection, raw_json_response,
};
use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::Instant;
use warren_definitions::objects::remove_unset_type;
use warren_model::command::{DeclareQueue, Destination, QueueLocation};
use warren_model::{Command, CommandOutcome, Definition, QueueId, ShardId};
use warren_node::{LeaderDirectory, Node, QueueCounts, ReplicaState, ShardHealth};
use warren_routing::{NodeRecord, QUORUM, QueueView, Table};

/// The fields that describe the policies applied to a queue.
const POLICY_FIELDS: [&str; 3] = ["policy", "operator_policy", "effective_policy_definition"];

pub(crate) async fn list(
    State(node): NodeState,
    Extension(growth): Extension<GrowthTracker>,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    parameters: QueryParams,
) -> Result<Response, Error> {
    let listing = Listing::new(&parameters)?;
    let detail = StatsDetail::from_query(&parameters);
    let vhosts = access.listed_vhosts(&node.metadata().table().read(), scope.vhost.as_deref());
    let mut selection = Selection::default();
    for vhost in &vhosts {
        let select =
            |queue: &QueueView<'_>| selection.add(queue.id, listing.matches_name(queue.name));
        for_each(&node, vhost, select).await;
    }
    let mut queues = QueueRows::without_counts(&node, growth);
    if !listing.sorted_by().is_empty() {
        let detail = detail.required_for(listing.sorted_by());
        queues = queues.fetch_counts(&selection.items, detail).await;
    }
    selection = listing.select_page(&queues, selection).await?;
    let detail = detail.required_for(listing.columns());
    let columns = listing.columns();
    let lists_online = detail != StatsDetail::Disabled
        && (columns.is_empty() || columns.iter().any(|column| column == "online"));
    let surveyed = if lists_online {
        &selection.items[..]
    } else {
        &[]
    };
    let counted = async {
        match queues.detail == detail {
            true => queues,
            false => queues.fetch_counts(&selection.items, detail).await,
        }
    };
    let holders = async {
        match detail {
            StatsDetail::All => QueueHolders::for_listing(&node, &selection.items, columns).await,
            StatsDetail::Totals | StatsDetail::Disabled => QueueHolders::default(),
        }
    };
    // Run these concurrently, because each may wait for an unresponsive node.
    let (queues, shards, holders) = tokio::join!(counted, survey_shards(&node, surveyed), holders);
    Ok(listing.respond(
        QueueRows {
            shards,
            holders,
            ..queues
        },
        selection,
    ))
}

/// Returns the state of at least the shards of the given queues, in ascending order.
async fn survey_shards(node: &Node, ids: &[QueueId]) -> Vec<ShardHealth> {
    if ids.len() > CHUNK_SIZE {
        return node.placement().survey().await.shards;
    }
    let shards: BTreeSet<ShardId> = {
        let table = node.metadata().table().read();
        let shard_of = |id: &QueueId| match table.queue_by_id(*id)?.place {
            QueueLocation::Shard(shard) => Some(shard),
            QueueLocation::Node(..) => None,
        };
        ids.iter().filter_map(shard_of).collect()
    };
    match shards.first().copied() {
        None => Vec::new(),
        Some(only) if shards.len() == 1 => {
            Vec::from_iter(node.placement().survey_shard(only).await)
        }
        Some(_) => node.placement().survey().await.shards,
    }
}

/// Calls `visit` for each queue of a virtual host in name order, releasing the table lock between
/// chunks.
pub(crate) async fn for_each(
    node: &Node,
    vhost: &str,
    mut visit: impl FnMut(&QueueView<'_>) + Send,
) {
    let mut after = String::new();
    // Release 1.0.0 accepted a queue without a name, which sorts before the first cursor.
    if let Some(queue) = node.metadata().table().read().queue(vhost, "") {
        visit(&queue);
    }
    loop {
        let mut visited = 0;
        {
            let table = node.metadata().table().read();
            let mut last = None;
            for queue in table.queues_after(vhost, &after).take(CHUNK_SIZE) {
                visited += 1;
                visit(&queue);
                last = Some(queue.name);
            }
            after = last.unwrap_or_default().to_owned();
        }
        if visited < CHUNK_SIZE {
            return;
        }
        tokio::task::yield_now().await;
    }
}

/// The statistics to report for queues, selected by RabbitMQ's `disable_stats` and
/// `enable_queue_totals` parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StatsDetail {
    All,
    /// Message counts only.
    Totals,
    /// Definitions only, without contacting the queue leaders.
    Disabled,
}

/// Fields that are available without contacting the queue leaders.
const LOCAL_FIELDS: [&str; 10] = [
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

impl StatsDetail {
    fn from_query(parameters: &QueryParams) -> Self {
        match ["disable_stats", "enable_queue_totals"].map(|name| parameters.is_true(name)) {
            [false, _] => Self::All,
            [true, true] => Self::Totals,
            [true, false] => Self::Disabled,
        }
    }

    /// Returns `Disabled` if `fields` need no statistics, otherwise `self`. An empty slice means
    /// all fields.
    fn required_for(self, fields: &[String]) -> Self {
        let is_local = |field: &String| LOCAL_FIELDS.contains(&field.as_str());
        if !fields.is_empty() && fields.iter().all(is_local) {
            Self::Disabled
        } else {
            self
        }
    }
}

/// Writes the rows of a queue listing, using the counts fetched from the queue leaders.
struct QueueRows {
    node: Arc<Node>,
    detail: StatsDetail,
    counts: QueueCounts,
    /// The state of the queues' shards, in ascending order. Empty unless `online` is requested.
    shards: Vec<ShardHealth>,
    holders: QueueHolders,
    growth: GrowthTracker,
    requested_at: Instant,
}

impl RowSource for QueueRows {
    type Item = QueueId;

    fn write_rows(&self, items: &[QueueId], fields: &mut impl FieldSink) {
        let table = self.node.metadata().table().read();
        let ownership = self.node.queue_leaders(&table);
        for (item, id) in items.iter().enumerate() {
            if let Some(queue) = table.queue_by_id(*id) {
                fields.begin_row(item);
                self.put_queue(&queue, &table, &ownership, fields);
            }
        }
    }
}

impl QueueRows {
    /// Creates a row source that has not fetched any counts.
    fn without_counts(node: &Arc<Node>, growth: GrowthTracker) -> Self {
        Self {
            node: node.clone(),
            growth,
            requested_at: Instant::now(),
            detail: StatsDetail::Disabled,
            counts: QueueCounts::default(),
            shards: Vec::new(),
            holders: QueueHolders::default(),
        }
    }

    /// Fetches the counts of at least the queues in `ids`.
    async fn fetch_counts(self, ids: &[QueueId], detail: StatsDetail) -> Self {
        // For many queues, requesting all counts is faster than sending the list of ids.
        let ids = (ids.len() <= CHUNK_SIZE).then(|| ids.to_vec());
        let counts = match detail {
            StatsDetail::All | StatsDetail::Totals => {
                self.node.admin().queue_counts(ids, PEER_TIMEOUT).await
            }
            StatsDetail::Disabled => QueueCounts::default(),
        };
        Self {
            detail,
            counts,
            ..self
        }
    }

    /// Writes a queue's fields under RabbitMQ's names, omitting those that are unknown or not
    /// requested.
    fn put_queue(
        &self,
        queue: &QueueView<'_>,
        table: &Table,
        ownership: &LeaderDirectory,
        fields: &mut impl FieldSink,
    ) {
        let assigned = ownership.leader_of(queue.place);
        let leader = match self.detail {
            StatsDetail::Disabled => assigned,
            StatsDetail::All | StatsDetail::Totals => {
                self.counts.reporting_node(queue.place, ownership)
            }
        };
        let is_running = leader.is_some();
        let node = leader.or(assigned).and_then(|leader| table.node(leader));
        let node = node.map(|node| node.name.as_str());
        fields.put("name", || queue.name);
        fields.put("vhost", || queue.vhost);
        fields.put("type", || {
            match is_mqtt_qos0(queue.name, queue.exclusive.is_some()) {
                true => warren_definitions::objects::MQTT,
                false => queue.kind,
            }
        });
        fields.put("durable", || queue.durable);
        fields.put("auto_delete", || queue.auto_delete);
        fields.put("exclusive", || queue.exclusive.is_some());
        fields.put("arguments", || arguments::to_json(queue.arguments));
        fields.put("node", || node);
        fields.put("state", || match self.counts.queues.get(&queue.id) {
            _ if !is_running => "down",
            Some((_, stats)) if stats.is_restoring() => "restoring",
            Some(_) | None => "running",
        });
        if POLICY_FIELDS.iter().any(|field| fields.wants(field)) {
            let effective = table.policy_of_queue(queue.vhost, queue.name, queue.kind);
            // rabbitmqadmin fails to print a table that contains null.
            if effective.policy.is_some() || effective.operator_policy.is_some() {
                fields.put("policy", || effective.policy);
                fields.put("operator_policy", || effective.operator_policy);
            }
            fields.put("effective_policy_definition", || {
                arguments::to_json(&effective.definition)
            });
        }
        self.holders.put(queue, fields);
        if queue.kind == QUORUM {
            fields.put("delivery_limit", || {
                let limit = table.queue_settings(queue).delivery_limit;
                limit.map_or_else(|| "unlimited".into(), Value::from)
            });
        }
        if let QueueLocation::Shard(shard) = queue.place {
            fields.put("shard", || shard.0);
            self.put_replicas(shard, table, fields);
            fields.put("leader", || node.filter(|_| is_running));
        }
        if is_running && self.detail != StatsDetail::Disabled {
            self.put_counts(queue, fields);
        }
        if is_running && self.detail == StatsDetail::All {
            self.put_growth(queue.id, fields);
        }
    }

    fn put_growth(&self, queue: QueueId, fields: &mut impl FieldSink) {
        if !growth::RATE_FIELDS.iter().any(|field| fields.wants(field)) {
            return;
        }
        let queue_counts = self.counts.queues.get(&queue);
        let lengths = queue_counts.map_or([0; 2], |(counts, ..)| [counts.ready, counts.unacked]);
        for (field, details) in self.growth.record_and_compute_rates(
            RateScope::Queue(queue),
            lengths,
            self.requested_at,
        ) {
            fields.put(field, || details);
        }
    }

    /// Writes the nodes that should have a replica of the queue, and those of them that vote with one.
    fn put_replicas(&self, shard: ShardId, table: &Table, fields: &mut impl FieldSink) {
        let members = || {
            let placed = table.placement(shard).map(|placed| &placed.replicas[..]);
            let ids = placed.unwrap_or_default().iter();
            ids.filter_map(|id| table.node(*id))
        };
        let at = self.shards.binary_search_by_key(&shard, |health| health.id);
        let replicas = at.map_or(&[][..], |at| &self.shards[at].replicas[..]);
        let is_running = |member: &&NodeRecord| {
            let replica = replicas.iter().find(|replica| replica.node == member.id);
            // The counts may be later than the survey, so a replica that was starting may run by now.
            let votes = replica.is_none_or(|replica| {
                replica.is_voter
                    && (replica.state.is_working() || replica.state == ReplicaState::Starting)
            });
            votes && member.up && !self.counts.unresponsive.contains(&member.id)
        };
        fields.put("members", || node_names(members()));
        fields.put("online", || node_names(members().filter(is_running)));
    }

    fn put_counts(&self, queue: &QueueView<'_>, fields: &mut impl FieldSink) {
        // The leader has no state for a queue that has never been used.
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
        if self.detail == StatsDetail::Totals {
            return;
        }
        queue_details::put_details(queue.place, stats.details(), &self.node, fields);
        fields.put("messages_persistent", || match queue.place {
            QueueLocation::Shard(_) => counts.ready + counts.unacked + stats.details().delayed,
            QueueLocation::Node(..) => 0,
        });
        fields.put("consumers", || counts.consumers);
        if fields.wants("message_stats") {
            let stats = stats.messages();
            if !stats.is_empty() {
                fields.put("message_stats", || {
                    crate::json::stats::message_stats_json(&stats)
                });
            }
        }
    }
}

fn node_names<'a>(nodes: impl Iterator<Item = &'a NodeRecord>) -> Vec<&'a str> {
    nodes.map(|node| node.name.as_str()).collect()
}

pub(crate) async fn get(
    State(node): NodeState,
    Extension(growth): Extension<GrowthTracker>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    let (id, settings, previous) = {
        let table = node.metadata().table().read();
        let queue = find(&table, &vhost, &name)?;
        let previous = table.previous_arguments(&vhost, &Destination::Queue(name.clone()));
        (
            queue.id,
            queue_details::settings_json(&table, &queue),
            previous.map(arguments::to_json),
        )
    };
    let ids = [id];
    let counted = QueueRows::without_counts(&node, growth).fetch_counts(&ids, StatsDetail::All);
    let holders = QueueHolders::fetch(&node, &ids, true);
    let (queues, shards, (holders, connections)) =
        tokio::join!(counted, survey_shards(&node, &ids), holders);
    let queues = QueueRows {
        shards,
        holders,
        ..queues
    };
    let consumers = consumers::of_queue(&node, connections, id);
    let mut text = JsonWriter::default();
    queues.write_rows(&ids, &mut text);
    if text.row_count() == 0 {
        return Err(queue_not_found(&vhost, &name));
    }
    text.put("rules", || settings);
    if let Some(previous) = previous {
        text.put("previous_arguments", || previous);
    }
    text.put("consumer_details", || &consumers);
    // RabbitMQ fills these only in its detailed rates mode.
    for field in ["incoming", "deliveries"] {
        text.put(field, Vec::<Value>::new);
    }
    Ok(raw_json_response(text.take()))
}

/// Declares a queue. Responds with 201 if it is new and 204 if an equivalent one exists.
pub(crate) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    mut body: JsonBody,
) -> Result<(StatusCode, HeaderMap), Error> {
    check_name("queue name", &name)?;
    if let Some(Value::Object(arguments)) = body.0.get_mut("arguments") {
        remove_unset_type(arguments);
    }
    if body.flag("exclusive")? {
        return Err(Error::bad_request(
            "an exclusive queue belongs to a connection: declare it over AMQP",
        ));
    }
    // An omitted `durable` matches an existing queue of either kind.
    let is_durable = {
        let table = node.metadata().table().read();
        table.queue(&vhost, &name).is_none_or(|queue| queue.durable)
    };
    let mut declared = DeclareQueue {
        vhost,
        name,
        durable: body.flag_or("durable", is_durable)?,
        exclusive: false,
        auto_delete: body.flag("auto_delete")?,
        server_named: false,
        arguments: body.arguments()?,
        session: node.own_session(),
        // The checks below ignore this placeholder.
        location: QueueLocation::Shard(ShardId(0)),
    };
    {
        let table = node.metadata().table().read();
        table.translate_queue(&mut declared);
        table.add_node_default_type(&mut declared, node.settings().default_queue_type);
    }
    let command = Command::DeclareQueue(declared.clone());
    node.access()
        .check_change(&access.principal, &command)
        .await?;
    node.metadata()
        .table()
        .read()
        .check_supported_values(&declared)?;
    let is_new = declare_queue(&node, &access, declared.clone()).await?;
    let level = node.metadata().table().level();
    let headers = effects::without_effect_header(&Definition::Queue(declared), level);
    Ok((put_status(!is_new), headers))
}

/// Chooses a location for the queue and declares it. Returns whether the queue is new.
async fn declare_queue(
    node: &Arc<Node>,
    access: &Access,
    mut declare: DeclareQueue,
) -> Result<bool, Error> {
    let (deadline, mut last_found) = (Instant::now() + CHANGE_TIMEOUT, None);
    while Instant::now() < deadline {
        let place = node.locate_new_queue(&node.metadata().table().read(), &declare);
        let Some(place) = place else { break };
        declare.location = place;
        match propose_if_permitted(node, access, Command::DeclareQueue(declare.clone())).await? {
            CommandOutcome::Queue { created: true, .. } => return Ok(true),
            CommandOutcome::Queue { id, location, .. } => {
                let queue = warren_model::QueueRef { id, location };
                let is_repeat = last_found.replace(id) == Some(id);
                if is_repeat || !node.admin().await_pending_deletion(queue).await {
                    return Ok(false);
                }
            }
            CommandOutcome::Done | CommandOutcome::Refused(_) => return Ok(false),
            // The chosen node has gone down. The table now reflects that, so choose again.
            CommandOutcome::Retry => {}
        }
    }
    let DeclareQueue { vhost, name, .. } = declare;
    Err(Error::unavailable(format!(
        "failed to declare queue '{name}' in vhost '{vhost}': no running node can host it"
    )))
}

/// Deletes a queue. A conditional delete (`if-empty`, `if-unused`) runs in an AMQP session of the
/// user, so that the queue leader evaluates the condition.
pub(crate) async fn delete(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    Extension(login): Extension<HttpLogin>,
    Extension(bounds): Extension<ResourceLimits>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<StatusCode, Error> {
    // A path cannot have an empty name, so it has the same alias as for the default exchange.
    let name = crate::names::exchange_name(&name).to_owned();
    let queue_id = {
        let table = node.metadata().table().read();
        let queue = find(&table, &vhost, &name)?;
        if queue.exclusive.is_some() {
            return Err(Error::bad_request(format!(
                "cannot obtain exclusive access to locked queue '{name}' in vhost '{vhost}'"
            )));
        }
        queue.id
    };
    let [if_empty, if_unused] = ["if-empty", "if-unused"].map(|name| parameters.is_true(name));
    if if_empty || if_unused {
        // The route has no budget of sessions, because other deletions open none.
        let _session = SessionSlot::take(&bounds, &vhost)?;
        let mut client = LocalClient::open(&node, &login, &vhost).await?;
        client.delete(&name, if_unused, if_empty).await?;
        client.close().await;
        return Ok(StatusCode::NO_CONTENT);
    }
    let delete = Command::DeleteQueue {
        vhost,
        name,
        only: Some(queue_id),
        session: node.own_session(),
    };
    propose_if_permitted(&node, &access, delete).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Accepts RabbitMQ's sync actions for mirrored queues and does nothing. Warren's replicas always
/// synchronize automatically.
pub(crate) async fn run_action(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: Result<JsonBody, Error>,
) -> Result<StatusCode, Error> {
    find(&node.metadata().table().read(), &vhost, &name)?;
    match body?.required_str("action")? {
        "sync" | "cancel_sync" => Ok(StatusCode::NO_CONTENT),
        other => Err(Error::bad_request(format!(
            "unknown action '{other}': use sync or cancel_sync"
        ))),
    }
}

pub(crate) fn find<'a>(table: &'a Table, vhost: &str, name: &str) -> Result<QueueView<'a>, Error> {
    let queue = table.queue(vhost, name);
    queue.ok_or_else(|| queue_not_found(vhost, name))
}

pub(crate) fn queue_not_found(vhost: &str, name: &str) -> Error {
    Error::not_found(format!("no queue '{name}' in vhost '{vhost}'"))
}

/// Whether RabbitMQ would give the queue the type for clean MQTT sessions. Warren only displays it.
pub(crate) fn is_mqtt_qos0(name: &str, is_exclusive: bool) -> bool {
    use warren_model::mqtt::queues::QueueKind;
    is_exclusive && QueueKind::of(name) == Some(QueueKind::Qos0)
}
