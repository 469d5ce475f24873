//! Chooses the queues of a scrape among those that this node leads. Over the limit, the longest
//! queues come first, so that alerts on backlogs keep working. Queues in use follow, then the oldest.

use super::request::Scrape;
use super::slot::ScrapeSlot;
use crate::error::Error;
use crate::limits::CHUNK_SIZE;
use crate::server::listing::run_blocking;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::time::{Duration, Instant};
use warren_model::QueueId;
use warren_node::{LeaderDirectory, Node};
use warren_routing::Pattern;

/// Maximum size of the compiled `queue` parameter.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Maximum time for matching it against all names.
const MATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Each shard offers twice its share of the limit as its longest idle queues, and at least this many.
const LONGEST_MIN: usize = 256;

/// The chosen queues, and the number of matching queues that are over the limit.
pub(super) struct Choice {
    pub(super) queues: Vec<QueueId>,
    pub(super) left_out: usize,
}

pub(super) async fn choose(
    node: Arc<Node>,
    scrape: Arc<Scrape>,
    slot: ScrapeSlot,
) -> Result<Choice, Error> {
    let (leaders, queue_count) = {
        let table = node.metadata().table().read();
        (node.queue_leaders(&table), table.queue_count())
    };
    let mut backlogs = BTreeMap::new();
    if queue_count > scrape.limit {
        let led = leaders
            .shard_leaders()
            .filter(|id| *id == Some(node.id()))
            .count();
        let longest_max = LONGEST_MIN.max(2 * scrape.limit / led.max(1));
        backlogs = node.admin().local_backlogs(longest_max).await;
    }
    run_blocking(move || {
        let _slot = slot;
        let (mut best, mut left_out) = (BinaryHeap::new(), 0);
        for_each_match(&node, &leaders, &scrape, |id| {
            best.push((Reverse(backlogs.get(&id)), id));
            if best.len() > scrape.limit {
                best.pop();
                left_out += 1;
            }
        })?;
        let queues = best
            .into_sorted_vec()
            .into_iter()
            .map(|(_, id)| id)
            .collect();
        Ok(Choice { queues, left_out })
    })
    .await
}

/// Visits the local queues that pass the filters. A pattern may be slow, so it never runs under the
/// lock of the routing table.
fn for_each_match(
    node: &Node,
    leaders: &LeaderDirectory,
    scrape: &Scrape,
    mut visit: impl FnMut(QueueId),
) -> Result<(), Error> {
    let deadline = Instant::now() + MATCH_TIMEOUT;
    let pattern = scrape.queue_pattern.as_deref().map(compile).transpose()?;
    let table = node.metadata().table();
    let vhosts: Vec<String> = table.read().vhosts().map(str::to_owned).collect();
    for vhost in vhosts.iter().filter(|vhost| scrape.includes_vhost(vhost)) {
        let mut after = String::new();
        loop {
            let mut chunk: Vec<_> = table
                .read()
                .queues_after(vhost, &after)
                .take(CHUNK_SIZE)
                .map(|queue| (queue.name.to_owned(), queue.id, queue.place))
                .collect();
            for (name, id, place) in &chunk {
                if pattern.is_some() && Instant::now() > deadline {
                    return Err(Error::unavailable(
                        "matching the queue parameter took too long; simplify it, or add a vhost parameter",
                    ));
                }
                if leaders.leader_of(*place) == Some(node.id())
                    && pattern
                        .as_ref()
                        .is_none_or(|pattern| pattern.is_match(name))
                {
                    visit(*id);
                }
            }
            let Some((last, ..)) = chunk.pop() else { break };
            after = last;
        }
    }
    Ok(())
}

fn compile(pattern: &str) -> Result<Pattern, Error> {
    Pattern::with_size_limit(pattern, PATTERN_BYTES_MAX).map_err(|error| {
        Error::bad_request(format!("queue is not a valid regular expression: {error}"))
    })
}
