//! Determines what becomes of a backup's messages once their queues are in service.
//!
//! The node computes each queue's settings, which may come from a policy of the backup or of the
//! cluster. The messages are here, so `tally` applies those settings to them.
//!
//! Cost: one pass over the sections of the queues that may lose a message, and another for those that
//! may exceed a limit. Other sections are not read.

mod dead_letters;
mod tally;
mod topology;

use std::collections::{BTreeMap, BTreeSet};

use warren_backup::{List, MessageFrame, Placement, QueueNumber, StoredQueue};

use super::api::{PAGE_QUEUES, RestoreApi, Step};
use super::definitions::{Document, RowsByVhost, Stage, rows_by_vhost};
use super::object::Object;
use super::source::{Skip, Source};
use crate::failure::Failure;
pub(super) use tally::Departures;
use tally::Tally;
use topology::Topology;

/// How many bounded queues in a row dead letters are followed through.
const DEAD_LETTER_HOPS_MAX: usize = 4;

/// The fate of the messages of each queue that has any.
pub(super) struct Forecast {
    tallies: BTreeMap<QueueNumber, Tally>,
    /// The backup's virtual hosts and policies.
    settings: RowsByVhost,
    /// The virtual hosts that get dead letters.
    topologies: BTreeMap<String, Topology>,
}

impl Forecast {
    pub(super) fn new(
        source: &Source,
        api: &RestoreApi<'_>,
        restarts_ttl: bool,
    ) -> Result<Self, Failure> {
        let mut tallies: BTreeMap<QueueNumber, Tally> = BTreeMap::new();
        let settings = rows_by_vhost(source, &[Stage::Vhosts, Stage::Policies])?;
        for_each_page(source, &mut |page, document| {
            let text = with_settings(document, page, &settings).to_json();
            let targets = api.targets(Step::Check, page, Some(&text))?;
            for (queue, target) in page.iter().zip(targets.queues) {
                let tally = Tally::new(queue, target, targets.now_ms, restarts_ttl);
                tallies.insert(queue.info.number, tally);
            }
            Ok(())
        })?;
        let mut forecast = Self {
            tallies,
            settings,
            topologies: BTreeMap::new(),
        };
        forecast.count(source)?;
        let senders = (forecast.tallies.values()).filter(|tally| !tally.dead_letters.is_empty());
        let vhosts: BTreeSet<String> = senders
            .map(|tally| tally.queue.info.vhost.clone())
            .collect();
        forecast.topologies = topology::load(source, api, vhosts)?;
        for _ in 0..DEAD_LETTER_HOPS_MAX {
            forecast.distribute_dead_letters();
            forecast.count(source)?;
        }
        Ok(forecast)
    }

    /// Completes the tallies that are not counted yet.
    fn count(&mut self, source: &Source) -> Result<(), Failure> {
        self.scan(source, Tally::may_exceed_limits, Tally::measure)?;
        let uncounted = self.tallies.values_mut().filter(|tally| !tally.is_counted);
        uncounted.for_each(Tally::end_measuring);
        self.scan(source, Tally::may_lose_messages, Tally::count)?;
        (self.tallies.values_mut()).for_each(|tally| tally.is_counted = true);
        Ok(())
    }

    fn scan(
        &mut self,
        source: &Source,
        is_selected: fn(&Tally) -> bool,
        visit: fn(&mut Tally, &MessageFrame, &Placement),
    ) -> Result<(), Failure> {
        let mut tallies = BTreeMap::from_iter(
            self.tallies
                .iter_mut()
                .filter(|(_, tally)| !tally.is_counted && is_selected(tally)),
        );
        let sections = tallies.values().flat_map(|tally| &tally.queue.sections);
        for section in BTreeSet::from_iter(sections.copied()) {
            source.read_messages(section, &mut |message| {
                for placement in &message.placements {
                    if let Some(tally) = tallies.get_mut(&placement.queue) {
                        visit(tally, &message, placement);
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns the queues whose messages would push live ones out, or leave a copy.
    pub(super) fn conflicts(
        &self,
        source: &Source,
        api: &RestoreApi<'_>,
    ) -> Result<Vec<Skip>, Failure> {
        let mut conflicts = self.dead_letter_conflicts(&api.appending(source.restore_id(&[])))?;
        for tally in self.tallies.values() {
            let reason = if tally.displaces_live_messages() {
                format!(
                    "the backup's messages would exceed its length limit, and displace some of the {} that it has",
                    tally.target.ready
                )
            } else if source.is_copy && tally.target.rules.dead_letter_exchange.is_some() {
                "a policy would give the copy a dead-letter exchange; choose a name that it does not match, or upgrade all nodes".to_owned()
            } else {
                continue;
            };
            conflicts.push(Skip::of_queue(&tally.queue.info, &reason));
        }
        Ok(conflicts)
    }

    /// Returns the departures from those queues of `source` that have any.
    pub(super) fn departures(&self, source: &Source) -> Vec<&Departures> {
        let tallies =
            (source.queues.iter()).filter_map(|queue| self.tallies.get(&queue.info.number));
        (tallies
            .map(|tally| &tally.departures)
            .filter(|departures| departures.total() > 0))
        .collect()
    }

    /// Whether a later forecast may differ.
    pub(super) fn depends_on_time(&self) -> bool {
        (self.tallies.values())
            .any(|tally| tally.target.ttl_ms.is_some() || tally.may_lose_messages())
    }
}

type PageVisitor<'a> = &'a mut dyn FnMut(&[StoredQueue], Document) -> Result<(), Failure>;

/// Passes the queues that have messages to `visit` in pages, each with their definitions.
pub(super) fn for_each_page(source: &Source, visit: PageVisitor<'_>) -> Result<(), Failure> {
    let queues = source.queues.iter().filter(|queue| queue.messages > 0);
    let mut queues =
        BTreeMap::from_iter(queues.map(|queue| (Object::of_queue(&queue.info), queue)));
    let (mut page, mut document) = (Vec::new(), Document::default());
    source.read_definitions(&mut |list, row| {
        if matches!(list, List::Queues | List::Exchanges)
            && let Some(queue) =
                Object::of_row(list, &row).and_then(|object| queues.remove(&object))
        {
            page.push(queue.clone());
            document.push(list, &row);
            if page.len() == PAGE_QUEUES || document.is_full() || queues.is_empty() {
                visit(&std::mem::take(&mut page), std::mem::take(&mut document))?;
            }
        }
        Ok(())
    })
}

/// Adds the virtual hosts of a page, and their policies.
pub(super) fn with_settings(
    mut document: Document,
    page: &[StoredQueue],
    settings: &RowsByVhost,
) -> Document {
    let vhosts = BTreeSet::from_iter(page.iter().map(|queue| &queue.info.vhost));
    for (list, row) in vhosts
        .into_iter()
        .filter_map(|vhost| settings.get(vhost))
        .flatten()
    {
        document.push(*list, row);
    }
    document
}
