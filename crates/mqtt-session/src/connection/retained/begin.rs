//! The end of a SUBSCRIBE: it finds the position at which its subscriptions begin, and a persistent
//! session stores that their retained messages are due. The SUBACK waits for both.

use super::{Connection, RetainedReads, channel};
use std::collections::BTreeMap;
use warren_model::mqtt::Qos;
use warren_session_host::{Host, StoredPage};

/// A filter that matches nothing, because no topic contains this character.
const NO_TOPIC: &[u8] = b"\0";

#[derive(Debug, Default)]
pub(super) struct Beginning {
    /// The filters that want their retained messages, and whether each subscription is new.
    filters: BTreeMap<Vec<u8>, bool>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Binding,
    Requested(u64),
    Found {
        /// `None` if the host does not order publishes.
        position: Option<u64>,
        /// Whether the request has found no value, and was the last one for its filter.
        is_empty: bool,
    },
    /// The number of writes that are not committed.
    Saving(usize),
}

impl Beginning {
    pub(super) fn record_page(&mut self, id: u64, page: &StoredPage) {
        if matches!(self.stage, Stage::Requested(request) if request == id) {
            self.stage = Stage::Found {
                position: page.order.as_ref().map(|order| order.end),
                is_empty: page.records.is_empty() && page.next.is_none(),
            };
        }
    }
}

impl RetainedReads {
    /// Adds a filter of the current SUBSCRIBE.
    pub(in crate::connection) fn add(&mut self, filter: &[u8], is_new: bool) {
        let filters = &mut self.beginning.get_or_insert_default().filters;
        *filters.entry(filter.to_vec()).or_default() |= is_new;
    }

    pub(in crate::connection) fn record_saved(&mut self) {
        if let Some(Beginning {
            stage: Stage::Saving(writes),
            ..
        }) = self.beginning.as_deref_mut()
        {
            *writes -= 1;
        }
    }
}

impl Connection {
    /// Continues once a SUBSCRIBE has its bindings. Returns whether it may be answered.
    pub(in crate::connection) fn begin_retained(&mut self, host: &mut impl Host) -> bool {
        let Some(mut beginning) = self.retained.beginning.take() else {
            return true;
        };
        beginning.stage = match beginning.stage {
            Stage::Binding => Stage::Requested(self.request_position(&beginning, host)),
            Stage::Found { position, is_empty } => {
                Stage::Saving(self.begin_reads(&beginning, position, is_empty))
            }
            waiting @ (Stage::Requested(_) | Stage::Saving(_)) => waiting,
        };
        self.retained.beginning = Some(beginning).filter(|b| !matches!(b.stage, Stage::Saving(0)));
        self.retained.beginning.is_none()
    }

    /// Any page has the position. Unless another read is in progress, it is the first filter's own.
    fn request_position(&mut self, beginning: &Beginning, host: &mut impl Host) -> u64 {
        let retained = &mut self.retained;
        // The reads of these filters begin again.
        retained
            .page
            .take_if(|page| beginning.filters.contains_key(&page.filter));
        match beginning
            .filters
            .keys()
            .next()
            .filter(|_| retained.page.is_none())
        {
            Some(first) => self.request_page(first.clone(), None, host),
            None => self.request_values(NO_TOPIC.to_vec(), None, host),
        }
    }

    /// Returns the number of writes that the SUBACK must wait for.
    fn begin_reads(&mut self, beginning: &Beginning, start: Option<u64>, is_empty: bool) -> usize {
        let new = beginning.filters.iter().filter(|(_, is_new)| **is_new);
        let new = new.map(|(filter, _)| &filter[..]);
        if start.is_some_and(|position| !self.begin_subscriptions(new, position)) {
            self.retained.delivered_end = 0;
        }
        let mut writes = 0;
        for filter in beginning.filters.keys() {
            let has_page = self
                .retained
                .page
                .as_ref()
                .is_some_and(|page| page.filter == *filter);
            let has_no_store = start == Some(0);
            if has_no_store || (has_page && is_empty) {
                self.end_read(filter);
                continue;
            }
            match has_page {
                true => self.retained.waiting.remove(filter),
                false => self.retained.waiting.insert(filter.clone()),
            };
            let qos = self
                .subscriptions
                .get(filter)
                .map(|found| found.options.qos);
            let read = self.retained.reads.entry(filter.clone()).or_default();
            read.start = start;
            read.progress.restart();
            read.is_stored |=
                start.is_some() && self.packet_ids.is_persistent() && qos > Some(Qos::AtMostOnce);
            writes += usize::from(self.save_read(filter, channel::RETAINED));
        }
        writes
    }
}
