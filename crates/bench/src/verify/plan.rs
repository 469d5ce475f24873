//! The topology of a load test, and the expected destination of each message.
//!
//! Each producer publishes one stream of numbered messages. Message n uses route n modulo the
//! number of routes. The checker can therefore derive a message's queue, and its position in that
//! queue, from its number ([`Plan::position`]). Positions are dense, which keeps their bitmaps
//! small.

use crate::cli::{ExchangeType, LoadOptions};

/// The routing key and header of one message in the route cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The routing key.
    pub key: String,
    /// Value of the header `n`, for a headers exchange.
    pub header: Option<i32>,
}

/// A binding from the plan's exchange to one of its queues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// Index of the queue.
    pub queue: u32,
    /// The binding key.
    pub key: String,
    /// Value of the header `n` that the binding matches.
    pub header: Option<i32>,
}

/// How messages are distributed over the queues.
#[derive(Clone, Debug)]
enum Distribution {
    /// Each message goes to one queue: route i leads to queue i modulo the number of queues.
    RoundRobin(RoundRobinTable),
    /// Every queue receives every message.
    All,
    /// Each message goes to one queue that the broker chooses.
    Any,
}

/// Lookup tables for round-robin routing. They avoid divisions, which would dominate the cost of
/// recording a delivery.
#[derive(Clone, Debug)]
struct RoundRobinTable {
    /// For each route, its queue and its index among that queue's routes.
    by_route: Vec<(u32, u32)>,
    /// For each queue, the number of routes that lead to it.
    per_round: Vec<u64>,
}

impl RoundRobinTable {
    fn new(routes: u32, queues: u32) -> Self {
        let mut per_round = vec![0; queues as usize];
        let by_route: Vec<(u32, u32)> = (0..routes)
            .map(|route| (route % queues, route / queues))
            .collect();
        for (queue, _) in &by_route {
            per_round[*queue as usize] += 1;
        }
        Self {
            by_route,
            per_round,
        }
    }

    /// Returns the number of completed cycles before message `seq`, its queue, and its index among
    /// that queue's routes.
    #[inline]
    fn locate(&self, seq: u64) -> (u64, u32, u32) {
        let routes = self.by_route.len() as u64;
        let (queue, row) = self.by_route[(seq % routes) as usize];
        (seq / routes, queue, row)
    }
}

/// The queues, exchange, bindings and routes of a load test.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The queues' names.
    pub queues: Vec<String>,
    /// The exchange to publish to; empty for the default exchange.
    pub exchange: String,
    /// The exchange type, or `None` for the default exchange.
    pub kind: Option<ExchangeType>,
    /// The bindings.
    pub bindings: Vec<Binding>,
    /// The cycle of routes.
    pub routes: Vec<Route>,
    /// Number of producers, each with its own stream of messages.
    pub streams: u16,
    /// The run id that is stamped into every message.
    pub run: u16,
    distribution: Distribution,
}

impl Plan {
    /// Builds the plan. `unique` is included in the names to avoid collisions with other runs.
    pub fn new(options: &LoadOptions, unique: &str, run: u16) -> Self {
        let queues: Vec<String> = (0..options.queues)
            .map(|queue| format!("bench.{unique}.{queue}"))
            .collect();
        let Some(kind) = options.exchange_type else {
            let routes = queues
                .iter()
                .map(|name| Route {
                    key: name.clone(),
                    header: None,
                })
                .collect();
            return Self {
                queues,
                exchange: String::new(),
                kind: None,
                bindings: Vec::new(),
                routes,
                streams: options.producers,
                run,
                distribution: Distribution::RoundRobin(RoundRobinTable::new(
                    options.queues,
                    options.queues,
                )),
            };
        };
        let count = options.bindings.unwrap_or(0).max(options.queues);
        Self {
            exchange: options
                .exchange
                .clone()
                .unwrap_or_else(|| format!("bench.{unique}")),
            kind: Some(kind),
            bindings: (0..count)
                .map(|index| binding(kind, index, options.queues))
                .collect(),
            routes: (0..count).map(|index| route(kind, index)).collect(),
            queues,
            streams: options.producers,
            run,
            distribution: match kind {
                ExchangeType::Direct | ExchangeType::Topic | ExchangeType::Headers => {
                    Distribution::RoundRobin(RoundRobinTable::new(count, options.queues))
                }
                ExchangeType::Fanout => Distribution::All,
                ExchangeType::ConsistentHash => Distribution::Any,
            },
        }
    }

    /// Returns the position of message `seq` among its stream's messages in `queue`, or `None` if
    /// it does not belong in that queue.
    #[inline]
    pub fn position(&self, queue: u32, seq: u64) -> Option<u64> {
        match &self.distribution {
            Distribution::All | Distribution::Any => Some(seq),
            Distribution::RoundRobin(table) => {
                let (round, target_queue, row) = table.locate(seq);
                (target_queue == queue)
                    .then(|| round * table.per_round[queue as usize] + u64::from(row))
            }
        }
    }

    /// Returns the number of deliveries per message.
    pub fn deliveries_per_message(&self) -> u64 {
        match self.distribution {
            Distribution::RoundRobin(_) | Distribution::Any => 1,
            Distribution::All => self.queues.len() as u64,
        }
    }

    /// Returns whether the broker chooses the queue.
    pub const fn broker_chooses_queue(&self) -> bool {
        matches!(self.distribution, Distribution::Any)
    }

    /// Returns the queues that message `seq` must reach: one or all. If the broker chooses the
    /// queue, returns all candidates.
    pub fn expected_queues(&self, seq: u64) -> std::ops::Range<u32> {
        match &self.distribution {
            Distribution::All | Distribution::Any => {
                0..u32::try_from(self.queues.len()).unwrap_or(u32::MAX)
            }
            Distribution::RoundRobin(table) => {
                let (_, queue, _) = table.locate(seq);
                queue..queue + 1
            }
        }
    }
}

fn header(kind: ExchangeType, index: u32) -> Option<i32> {
    (kind == ExchangeType::Headers).then(|| index.cast_signed())
}

fn route(kind: ExchangeType, index: u32) -> Route {
    Route {
        key: format!("bench.{index}.key"),
        header: header(kind, index),
    }
}

/// Returns binding `index`, which only route `index` matches. Topic bindings cycle through exact,
/// `*` and `#` patterns.
pub fn binding(kind: ExchangeType, index: u32, queues: u32) -> Binding {
    let key = match kind {
        ExchangeType::Topic => match index % 4 {
            0 => format!("bench.{index}.*"),
            1 => format!("*.{index}.key"),
            2 => format!("bench.{index}.#"),
            _ => format!("bench.{index}.key"),
        },
        ExchangeType::Direct | ExchangeType::Fanout => format!("bench.{index}.key"),
        // The headers determine the routing; distinct keys only keep the bindings distinct.
        ExchangeType::Headers => format!("{index}"),
        // The key is the binding's weight.
        ExchangeType::ConsistentHash => "1".to_owned(),
    };
    Binding {
        queue: index % queues,
        key,
        header: header(kind, index),
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser as _;

    pub fn options(arguments: &str) -> LoadOptions {
        let line = ["warren-bench", "load"]
            .into_iter()
            .chain(arguments.split_whitespace());
        let Command::Load(options) = Cli::try_parse_from(line).unwrap().command else {
            panic!("expected the load command")
        };
        options
    }

    pub fn plan(arguments: &str) -> Plan {
        Plan::new(&options(arguments), "t", 7)
    }

    /// Each message has one position in its queue, and a queue's positions count up from 0 without
    /// gaps.
    #[test]
    fn queue_positions_are_dense() {
        for arguments in [
            "--queues 3",
            "--queues 3 --exchange-type topic --bindings 8",
            "--queues 1",
            "--queues 4 --exchange-type direct",
        ] {
            let plan = plan(arguments);
            let mut next = vec![0; plan.queues.len()];
            for seq in 0..100 {
                let expected = plan.expected_queues(seq);
                for queue in 0..u32::try_from(plan.queues.len()).unwrap() {
                    let position = plan.position(queue, seq);
                    assert_eq!(
                        position.is_some(),
                        expected.contains(&queue),
                        "{arguments} {seq}"
                    );
                    if let Some(position) = position {
                        assert_eq!(position, next[queue as usize], "{arguments} {seq}");
                        next[queue as usize] += 1;
                    }
                }
            }
        }
    }

    #[test]
    fn route_targets_queue_of_its_binding() {
        let plan = plan("--queues 3 --exchange-type topic --bindings 8");
        assert_eq!(plan.bindings.len(), plan.routes.len());
        for (index, binding) in plan.bindings.iter().enumerate() {
            assert_eq!(
                plan.expected_queues(index as u64),
                binding.queue..binding.queue + 1
            );
        }
    }

    #[test]
    fn fanout_delivers_to_every_queue() {
        let plan = plan("--queues 5 --exchange-type fanout");
        assert_eq!(plan.deliveries_per_message(), 5);
        assert_eq!(plan.expected_queues(9), 0..5);
    }
}
