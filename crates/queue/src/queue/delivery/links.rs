//! Serves link consumers: applies their grants, decides when a drain is complete, and keeps the
//! annotations of the messages that they return.
//!
//! Credit is not logged. An echo or a drain is answered in the queue's tick, after the deliveries.
//!
//! | A drain waits for | It does not wait for |
//! |---|---|
//! | A leader and its consumer recovery | A paused or restoring queue, or the next token of its delivery rate |
//! | Disk reads and the delivery horizon | The repair of a damaged message |
//! | Byte credit | Its turn as single active consumer, or the end of a suspension |
//! | The commit that frees a message group | A group whose message is unacked or delayed |
//!
//! A consumer timeout *suspends* a link until its client has settled the overdue deliveries. Meanwhile it
//! is last in line to be the single active consumer.
//!
//! *Annotations* are logged beside the unchanged record, kept in every replica's memory, and merged into
//! the headers for each reader. Delivery counts travel in the header extension, which no publisher can set.

use crate::protocol::link::LinkGrant;
use crate::queue::consumers::Supply;
use crate::queue::{EventSink, Queue, QueueChange, QueueEnv, ServiceMode};
use crate::types::annotations::Annotations;
use crate::types::cause::ChangeCause;
use bytes::Bytes;
use warren_amqp091::Table;
use warren_model::ConsumerId;
use warren_model::consumer::Modification;

/// A queue's annotations may take as much as its cache limit, and at least this. The memory alarm does
/// not stop consumers, so it cannot bound them.
const ANNOTATION_BUDGET_MIN: u64 = 128 << 10;

impl Queue {
    /// Makes the consumer that the next call adds or reattaches a link consumer.
    pub(crate) fn set_initial_grant(&mut self, grant: LinkGrant) {
        self.consumers.initial_grant = Some(Box::new(grant));
    }

    pub(crate) fn update_link(
        &mut self,
        id: ConsumerId,
        grant: LinkGrant,
        context: &mut impl QueueEnv,
    ) {
        self.consumers.update_link(id, grant);
        self.dispatch(context);
    }

    /// Like [`Self::release`], but the unacked deliveries do not count as failed.
    pub(crate) fn detach(&mut self, id: ConsumerId, context: &mut impl QueueEnv) -> bool {
        self.remove_consumers(&[id], ChangeCause::Returned, context)
    }

    /// Sends the reports that are due. A dispatch must precede this.
    #[inline]
    pub(in crate::queue) fn report_to_links(&mut self, context: &mut impl QueueEnv) {
        if self.consumers.owes_reports() {
            let supply = self.supply();
            self.consumers.record_drains(context.now_ms());
            self.consumers
                .send_reports(supply, self.ready.len(), context);
        }
    }

    fn supply(&self) -> Supply {
        if self.paused || self.is_restoring() || !self.has_token() {
            Supply::Exhausted
        } else if self.is_busy() || self.is_behind {
            Supply::Pending
        } else if self.ready.len() == 0 {
            Supply::Exhausted
        // A repair may take any time, and clients give up on a drain without a response.
        } else if self.mode == ServiceMode::Full
            && (self.is_head_unreadable() || self.are_groups_blocked())
        {
            Supply::Blocked
        } else {
            Supply::Pending
        }
    }

    /// Settles a message with annotations or a due time. As in RabbitMQ, only a quorum queue applies
    /// them. `claim_log_space` returns whether the disk has room for that many bytes. Returns
    /// false if the consumer no longer holds the message.
    pub(crate) fn modify(
        &mut self,
        id: ConsumerId,
        (position, modification): (u64, Modification<'_>),
        claim_log_space: impl FnOnce(u64) -> bool,
        context: &mut impl QueueEnv,
    ) -> bool {
        let (holder, settlement) = (
            self.consumers.index_or_insert(id),
            modification.settlement(),
        );
        let taken = self.take_to_settle(holder, position, settlement, context);
        if let Some(unacked) = &taken {
            if self.settings.quorum
                && !self.annotate(position, modification.annotations, claim_log_space)
            {
                self.consumers.report_dropped_annotations(holder, context);
            }
            let due_ms = modification.due_ms.filter(|_| self.settings.quorum);
            self.apply_settlement(unacked, (settlement, due_ms), context);
        }
        self.consumers.refresh(holder);
        taken.is_some()
    }

    /// Adds annotations to a message. Returns false if any were dropped.
    fn annotate(
        &mut self,
        position: u64,
        added: &[u8],
        claim_log_space: impl FnOnce(u64) -> bool,
    ) -> bool {
        let Some(added) = Table::parse(added).ok().filter(|added| !added.is_empty()) else {
            return added.is_empty();
        };
        let earlier = self.annotations.get(position);
        let (merged, is_complete) = Annotations::merge(earlier, added);
        let growth = merged
            .bytes()
            .saturating_sub(earlier.map_or(0, Annotations::bytes));
        let budget = self.cache_limit.bytes().max(ANNOTATION_BUDGET_MIN);
        if growth > budget.saturating_sub(self.annotations.bytes())
            || !claim_log_space(merged.bytes())
        {
            return false;
        }
        self.annotations.insert(position, merged.clone());
        self.log(QueueChange::Annotated(position, merged));
        is_complete
    }

    /// Returns a message's record with its annotations, if the record is in memory.
    pub(in crate::queue) fn annotated_record(
        &mut self,
        position: u64,
        sink: &mut impl EventSink,
    ) -> Option<Bytes> {
        let record = self.records.get(position)?;
        let annotated = self
            .annotations
            .get(position)
            .and_then(|added| added.apply_or_report(record.bytes(), sink));
        Some(annotated.unwrap_or_else(|| record.block.slice_ref(record.bytes())))
    }
}

impl Annotations {
    /// Like [`Self::apply_to`], but reports a failure. The settlement cannot, because the record
    /// may then be on disk.
    pub(super) fn apply_or_report(
        &self,
        record: &[u8],
        sink: &mut impl EventSink,
    ) -> Option<Bytes> {
        let annotated = self.apply_to(record);
        if annotated.is_none() {
            sink.annotations_omitted();
        }
        annotated
    }
}
