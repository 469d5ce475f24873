//! Follows the restored messages that are dead-lettered at once to their targets, where they may push
//! other messages out.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::to_raw_value;
use warren_api_types::restore::{RestoreState, RestoreTarget};
use warren_backup::{List, QueueInfo, QueueKind, QueueNumber, Row, StoredQueue};

use super::tally::{Size, Tally};
use super::{Forecast, with_settings};
use crate::commands::backup::restore::api::{PAGE_QUEUES, RestoreApi, Step};
use crate::commands::backup::restore::definitions::Document;
use crate::commands::backup::restore::source::{Skip, describe_queue};
use crate::failure::Failure;

/// The dead letters for each virtual host and queue, and the queues that they come from.
type Arrivals = BTreeMap<(String, String), (Size, BTreeSet<QueueNumber>)>;

impl Forecast {
    /// Tells each restored queue which dead letters it gets.
    pub(super) fn distribute_dead_letters(&mut self) {
        let arrivals = self.route_dead_letters(|_| true);
        for tally in self.tallies.values_mut() {
            if tally.queue.info.kind == QueueKind::Queue
                && let Some((size, _)) = arrivals.get(&names_of(&tally.queue.info))
            {
                tally.set_arrivals(*size);
            }
        }
    }

    /// Returns the queues whose dead letters would displace live messages. `api` must append, so that
    /// its checks count the ready messages.
    pub(super) fn dead_letter_conflicts(&self, api: &RestoreApi<'_>) -> Result<Vec<Skip>, Failure> {
        let arrivals = self.route_dead_letters(|tally| {
            tally.target.state != RestoreState::Loaded && !tally.displaces_live_messages()
        });
        let mut queues: Vec<StoredQueue> = Vec::new();
        for (vhost, name) in arrivals.keys().cloned() {
            let number = QueueNumber(queues.len() as u64);
            queues.push(StoredQueue::new(QueueInfo::new(
                number,
                vhost,
                name,
                QueueKind::Queue,
            )));
        }
        let restored: BTreeMap<(String, String), &Tally> = (self.tallies.values())
            .filter(|tally| tally.queue.info.kind == QueueKind::Queue)
            .map(|tally| (names_of(&tally.queue.info), tally))
            .collect();
        let (targets, mut conflicts) = (self.check_live(&queues, api)?, Vec::new());
        for ((queue, target), (size, senders)) in
            queues.iter().zip(targets).zip(arrivals.into_values())
        {
            // The messages that an earlier attempt has loaded are not live.
            let (loaded, unloaded) = (restored.get(&names_of(&queue.info)))
                .map_or((0, Size::default()), |tally| {
                    (tally.target.messages, tally.unloaded)
                });
            if target.ready > loaded
                && target.rules.segment_bytes.is_none()
                && (Size::ready_in(&target) + unloaded + size).exceeds(&target.rules)
            {
                let reason = format!(
                    "its dead letters would exceed the length limit of {}, and displace some of the {} there",
                    describe_queue(&queue.info),
                    target.ready
                );
                for sender in &senders {
                    conflicts.push(Skip::of_queue(&self.tallies[sender].queue.info, &reason));
                }
            }
        }
        Ok(conflicts)
    }

    fn route_dead_letters(&self, is_sender: fn(&Tally) -> bool) -> Arrivals {
        let mut arrivals = Arrivals::new();
        for tally in self.tallies.values() {
            let info = &tally.queue.info;
            let exchange = tally.target.rules.dead_letter_exchange.as_deref();
            let (Some(exchange), Some(topology), true) =
                (exchange, self.topologies.get(&info.vhost), is_sender(tally))
            else {
                continue;
            };
            for (key, size) in &tally.dead_letters {
                let mut targets = topology.route(exchange, key.as_deref());
                // Cycle detection drops a dead letter that returns to its queue.
                targets.remove(&info.name);
                for target in targets {
                    let (total, senders) =
                        arrivals.entry((info.vhost.clone(), target)).or_default();
                    *total += *size;
                    senders.insert(info.number);
                }
            }
        }
        arrivals
    }

    /// Returns the lengths of live queues, and their limits under the backup's policies.
    fn check_live(
        &self,
        queues: &[StoredQueue],
        api: &RestoreApi<'_>,
    ) -> Result<Vec<RestoreTarget>, Failure> {
        let mut targets = Vec::new();
        for page in queues.chunks(PAGE_QUEUES) {
            let mut document = Document::default();
            for row in page.iter().filter_map(|queue| self.live_row(&queue.info)) {
                document.push(List::Queues, &row);
            }
            let text = with_settings(document, page, &self.settings).to_json();
            targets.extend(api.targets(Step::Check, page, Some(&text))?.queues);
        }
        Ok(targets)
    }

    fn live_row(&self, queue: &QueueInfo) -> Option<Row> {
        let mut fields = self
            .topologies
            .get(&queue.vhost)?
            .live_queues
            .get(&queue.name)?
            .clone();
        fields
            .as_object_mut()?
            .insert("vhost".to_owned(), queue.vhost.clone().into());
        let json = to_raw_value(&fields).ok()?;
        Some(Row {
            json,
            ..Row::default()
        })
    }
}

fn names_of(queue: &QueueInfo) -> (String, String) {
    (queue.vhost.clone(), queue.name.clone())
}
