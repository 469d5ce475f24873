//! `GET /api/top`: the busiest virtual hosts, users, clients, queues or shards.
//!
//! Invariant: a figure that no node has reported is omitted, and never shown as zero.
//!
//! Cost: each node groups its own connections or ranks its own active queues, and sends only the
//! result. No connection and no idle queue is woken, except on a node of release 1.1.0.

use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, QueryParams};
use axum::Json;
use axum::extract::State;
use warren_api_types::top::{COUNT_DEFAULT, COUNT_MAX, Top, TopRow, TopView};
use warren_model::command::QueueLocation;
use warren_model::{NodeId, QueueId, ShardId};
use warren_node::{
    ClientGrouping, ClientLoad, Node, QueueCounts, QueueLoad, QueueOrder, QueueRanking,
};
use warren_routing::Table;

struct TopRequest<'a> {
    view: TopView,
    /// One of [`TopView::sort_columns`], or `None` for publishes and deliveries together.
    sort: Option<&'a str>,
    count: usize,
}

pub(crate) async fn get(
    State(node): NodeState,
    parameters: QueryParams,
) -> Result<Json<Top>, Error> {
    let request = TopRequest::parse(&parameters)?;
    Ok(Json(match request.view {
        TopView::Vhost => of_clients(&node, &request, ClientGrouping::Vhost).await,
        TopView::User => of_clients(&node, &request, ClientGrouping::User).await,
        TopView::Client => of_clients(&node, &request, ClientGrouping::Client).await,
        TopView::Queue | TopView::Shard => of_queues(&node, &request).await,
    }))
}

impl<'a> TopRequest<'a> {
    fn parse(parameters: &'a QueryParams) -> Result<Self, Error> {
        let by = parameters.get("by").unwrap_or(TopView::Vhost.name());
        let view = TopView::named(by).ok_or_else(|| {
            let views = TopView::NAMES.join(", ");
            Error::bad_request(format!("by must be one of {views}, not '{by}'"))
        })?;
        let sort = parameters.get("sort");
        if let Some(reason) = sort.and_then(|column| view.sort_refusal(column)) {
            return Err(Error::bad_request(reason));
        }
        let count = match parameters.number::<u16>("count") {
            Ok(None) => COUNT_DEFAULT,
            Ok(Some(count @ 1..=COUNT_MAX)) => count,
            Ok(Some(_)) | Err(_) => {
                let reason = format!("count must be a number from 1 to {COUNT_MAX}");
                return Err(Error::bad_request(reason));
            }
        };
        let count = count.into();
        Ok(Self { view, sort, count })
    }

    /// Returns the figures that rank a group of connections, most significant first.
    fn client_rank(&self, load: &ClientLoad) -> [f64; 4] {
        let (traffic, connections) = (
            load.publish_rate + load.deliver_rate,
            load.connections as f64,
        );
        let first = match self.sort {
            Some("connections") => connections,
            Some("publish_rate") => load.publish_rate,
            Some("deliver_rate") => load.deliver_rate,
            Some("bytes_in_rate") => load.bytes_in_rate,
            Some("bytes_out_rate") => load.bytes_out_rate,
            Some(_) | None => traffic,
        };
        let bytes = load.bytes_in_rate + load.bytes_out_rate;
        [first, traffic, bytes, connections]
    }

    fn queue_ranking(&self) -> QueueRanking {
        let order = match self.sort {
            Some("publish_rate") => QueueOrder::Publishes,
            Some("deliver_rate") => QueueOrder::Deliveries,
            Some("messages") => QueueOrder::Messages,
            Some(_) | None => QueueOrder::Traffic,
        };
        let count = self.count;
        QueueRanking { order, count }
    }
}

async fn of_clients(node: &Node, request: &TopRequest<'_>, grouping: ClientGrouping) -> Top {
    let (groups, silent) = node.admin().client_loads(grouping, PEER_TIMEOUT).await;
    let (mut groups, mut total) = (Vec::from_iter(groups), ClientLoad::default());
    for (_, load) in &groups {
        total += *load;
    }
    // The sort is stable, so equal rows stay in the order of their names.
    groups.sort_by(|(_, a), (_, b)| {
        let (a, b) = (request.client_rank(a), request.client_rank(b));
        b.iter()
            .partial_cmp(&a)
            .unwrap_or(std::cmp::Ordering::Equal)
    });
    let rows = groups.into_iter().take(request.count);
    let rows = rows.map(|(name, load)| TopRow {
        name: Some(name),
        ..client_row(&load)
    });
    let table = node.metadata().table().read();
    // A node's own connections count even while it is marked down.
    let is_silent = |id| silent.contains(&id) || (id != node.id() && is_down(&table, id));
    Top {
        by: request.view.name().to_owned(),
        rows: rows.collect(),
        total: client_row(&total),
        silent_nodes: node_names(&table, is_silent),
        unavailable_shards: Vec::new(),
    }
}

async fn of_queues(node: &Node, request: &TopRequest<'_>) -> Top {
    let (ranking, lists_queues) = (request.queue_ranking(), request.view == TopView::Queue);
    let wanted = lists_queues.then_some(ranking);
    let counts = node.admin().queue_loads(wanted, PEER_TIMEOUT).await;
    let table = node.metadata().table().read();
    let is_unavailable = |shard: &u16| {
        table.placement(ShardId(*shard)).is_some() && !counts.has_leader(ShardId(*shard))
    };
    let shards = 0..node.queue_leaders(&table).shards();
    let unavailable_shards = Vec::from_iter(shards.filter(is_unavailable));
    let rows = match lists_queues {
        true => queue_rows(&table, &counts, ranking),
        false => shard_rows(&table, &counts, ranking, &unavailable_shards),
    };
    let is_silent = |id| counts.unresponsive.contains(&id) || is_down(&table, id);
    Top {
        by: request.view.name().to_owned(),
        rows,
        total: queue_row(&QueueLoad::from(&counts.total(|_| true))),
        silent_nodes: node_names(&table, is_silent),
        unavailable_shards,
    }
}

fn queue_rows(table: &Table, counts: &QueueCounts, ranking: QueueRanking) -> Vec<TopRow> {
    let leaders = counts.busiest_queues(table, ranking).into_iter();
    let rows = leaders.filter_map(|(leader, (id, load))| {
        let queue = table.queue_by_id(QueueId(id))?;
        Some(TopRow {
            vhost: Some(queue.vhost.to_owned()),
            name: Some(queue.name.to_owned()),
            shard: match queue.place {
                QueueLocation::Shard(shard) => Some(shard.0),
                QueueLocation::Node(..) => None,
            },
            leader: table.node(leader).map(|member| member.name.clone()),
            ..queue_row(&load)
        })
    });
    rows.collect()
}

/// Returns a row for each shard, and for the in-memory queues of each node that has a load on them.
fn shard_rows(
    table: &Table,
    counts: &QueueCounts,
    ranking: QueueRanking,
    unavailable: &[u16],
) -> Vec<TopRow> {
    let loads = counts
        .totals_by_leader()
        .map(|(shard, leader, totals)| (shard, leader, QueueLoad::from(totals)));
    let mut loads =
        Vec::from_iter(loads.filter(|(shard, _, load)| shard.is_some() || !load.is_zero()));
    loads.sort_by(|a, b| ranking.order.compare(&a.2, &b.2));
    let known = loads.into_iter().map(|(shard, leader, load)| TopRow {
        shard: shard.map(|shard| shard.0),
        leader: table.node(leader).map(|member| member.name.clone()),
        ..queue_row(&load)
    });
    let unknown = unavailable.iter().map(|shard| TopRow {
        shard: Some(*shard),
        ..TopRow::default()
    });
    known.chain(unknown).take(ranking.count).collect()
}

fn client_row(load: &ClientLoad) -> TopRow {
    TopRow {
        connections: Some(load.connections),
        publish_rate: Some(load.publish_rate),
        deliver_rate: Some(load.deliver_rate),
        bytes_in_rate: Some(load.bytes_in_rate),
        bytes_out_rate: Some(load.bytes_out_rate),
        ..TopRow::default()
    }
}

fn queue_row(load: &QueueLoad) -> TopRow {
    TopRow {
        publish_rate: Some(load.publish_rate),
        deliver_rate: Some(load.deliver_rate),
        messages: Some(load.messages),
        consumers: Some(load.consumers),
        ..TopRow::default()
    }
}

/// Whether a node is marked down. It is not asked then, although it may only be paused.
fn is_down(table: &Table, id: NodeId) -> bool {
    table.node(id).is_some_and(|member| !member.up)
}

fn node_names(table: &Table, includes: impl Fn(NodeId) -> bool) -> Vec<String> {
    let members = table.nodes().filter(|member| includes(member.id));
    members.map(|member| member.name.clone()).collect()
}
