//! One node's part of a sample: its counters now, against those of its last reading.

use super::{Busiest, Figures, Load, Sample};
use crate::QueueStats;
use crate::operators::Operators;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::QueueId;

/// A reading serves all nodes that ask within this time, so that queues are counted once a period.
const FRESH: Duration = Duration::from_secs(3);
/// Queues that are looked up in the table at a time.
const CHUNK: usize = 512;
/// Linux tells processor time in these units, whatever the kernel's own tick.
const TICKS_A_SECOND: f32 = 100.0;

/// A node's answer to the question for its part.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Reading {
    all: Figures,
    vhosts: Busiest<String>,
    queues: Busiest<u64>,
    pub(super) load: Load,
    /// The shards whose queues were counted.
    pub(super) led: Vec<u16>,
}

impl Reading {
    pub(super) fn add_to(&self, sample: &mut Sample) {
        sample.all += self.all;
        sample.vhosts.add(&self.vhosts);
        sample.queues.add(&self.queues);
    }
}

/// Messages so far, of a queue or of all clients.
#[derive(Clone, Copy, Default, PartialEq)]
struct Flow {
    publish: u64,
    deliver_get: u64,
}

impl Flow {
    fn of(stats: &QueueStats) -> Self {
        Self {
            publish: stats.total().publish,
            deliver_get: stats.total().deliver_get(),
        }
    }
}

/// The last reading, and the counters that it was made of.
#[derive(Default)]
pub(super) struct Last {
    at: Option<Instant>,
    reading: Reading,
    clients: Flow,
    queues: BTreeMap<QueueId, Flow>,
    processor_ticks: u64,
}

impl Operators<'_> {
    pub(crate) async fn reading(self) -> Reading {
        let mut last = self.node.history.last.lock().await;
        if last.at.is_none_or(|at| at.elapsed() >= FRESH) {
            *last = self.read_after(&last).await;
        }
        last.reading.clone()
    }

    async fn read_after(self, last: &Last) -> Last {
        let told = self.counts_here(None).await;
        let (at, clients) = (Instant::now(), self.flow_of_clients());
        let over = at - last.at.unwrap_or(self.node.started());
        let seconds = over.as_secs_f32().max(f32::EPSILON);
        let mut all = rates(clients, last.clients, seconds);
        let (mut vhosts, mut queues) = (BTreeMap::<String, Figures>::new(), Vec::new());
        for chunk in told.queues.chunks(CHUNK) {
            tokio::task::yield_now().await;
            let table = self.node.metadata().table().read();
            for (id, counts, stats) in chunk {
                let before = last.queues.get(id).copied().unwrap_or_default();
                let figures = Figures {
                    ready: counts.ready,
                    unacked: counts.unacked,
                    consumers: counts.consumers,
                    ..rates(Flow::of(stats), before, seconds)
                };
                if figures.weight() > 0.0
                    && let Some(queue) = table.queue_by_id(*id)
                {
                    all.ready += counts.ready;
                    all.unacked += counts.unacked;
                    *vhosts.entry(queue.vhost.to_owned()).or_default() += figures;
                    queues.push((id.0, figures));
                }
            }
        }
        let processor_ticks = processor_ticks().unwrap_or(0);
        let ticks = processor_ticks.saturating_sub(last.processor_ticks);
        let links = self.links().into_iter();
        let round_trips = links.map(|link| (link.peer, link.rtt.as_secs_f32() * 1000.0));
        let totals = told
            .queues
            .iter()
            .map(|(id, _, stats)| (*id, Flow::of(stats)));
        Last {
            at: Some(at),
            reading: Reading {
                all,
                vhosts: Busiest::of(vhosts.into_iter().collect()),
                queues: Busiest::of(queues),
                led: told.led.iter().map(|shard| shard.0).collect(),
                load: Load {
                    processors_used: ticks as f32 / TICKS_A_SECOND / seconds,
                    round_trips_ms: round_trips.collect(),
                },
            },
            clients,
            queues: totals
                .filter(|(_, flow)| *flow != Flow::default())
                .collect(),
            processor_ticks,
        }
    }

    fn flow_of_clients(self) -> Flow {
        let stats = self.node.counters().message_stats();
        let total = |name: &str| stats.get(name).map_or(0, |rated| rated.total);
        let delivered = ["deliver", "deliver_no_ack", "get", "get_no_ack"];
        Flow {
            publish: total("publish"),
            deliver_get: delivered.into_iter().map(total).sum(),
        }
    }
}

fn rates(now: Flow, before: Flow, seconds: f32) -> Figures {
    // A queue counts from zero again when its leadership has left and come back.
    let rate = |now: u64, before| now.checked_sub(before).unwrap_or(now) as f32 / seconds;
    Figures {
        publish: rate(now.publish, before.publish),
        deliver: rate(now.deliver_get, before.deliver_get),
        ..Figures::default()
    }
}

/// The processor time of this process, in user and kernel mode: fields 14 and 15 of
/// proc_pid_stat(5).
fn processor_ticks() -> Option<u64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;
    let times = after_name.split_whitespace().skip(11).take(2);
    times.map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_that_began_anew_makes_no_spike() {
        let flow = |publish| Flow {
            publish,
            ..Flow::default()
        };
        assert_eq!(rates(flow(1500), flow(1000), 5.0).publish, 100.0);
        assert_eq!(rates(flow(50), flow(1000), 5.0).publish, 10.0);
    }
}
