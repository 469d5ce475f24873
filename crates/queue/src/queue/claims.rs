//! Resolves conflicts in which several consumers claim the same unacked message after a leader
//! change.
//!
//! An earlier leader may have timed out a node and redelivered its consumers' messages. If that
//! node is back at the next election, both consumers claim them, in either order. The most recent
//! delivery, identified by the smallest unacked age, wins, and the other consumer is notified.
//!
//! Invariant: claims are kept only while the queue is suspended. A node that reports later has been
//! timed out by this leader as well.

use super::unacked::UnackedMessage;
use super::{Queue, QueueEnv, ServiceMode};
use crate::protocol::UnackedAge;
use std::collections::BTreeMap;
use warren_model::{ConsumerId, ConsumerOptions};

/// Unresolved claims, by position.
pub(super) type Claims = BTreeMap<u64, Claim>;

#[derive(Debug)]
pub(super) struct Claim {
    holder: ConsumerId,
    /// All consumers that claim the message.
    claimants: BTreeMap<ConsumerId, ConsumerOptions>,
    /// The most recent delivery time that any claimant has reported.
    since_ms: Option<u64>,
}

impl Queue {
    /// Registers a consumer's claim to a message. Returns false if the claim is definitely
    /// rejected.
    pub(super) fn register_claim(
        &mut self,
        (id, holder, options): (ConsumerId, u32, ConsumerOptions),
        position: u64,
        context: &mut impl QueueEnv,
    ) -> bool {
        let is_granted = self.claim(holder, position, context);
        if is_granted && self.mode == ServiceMode::Suspended {
            let first = Claim {
                holder: id,
                claimants: BTreeMap::new(),
                since_ms: None,
            };
            self.claims.insert(position, first);
        }
        let Some(claim) = self.claims.get_mut(&position) else {
            return is_granted;
        };
        claim.claimants.insert(id, options);
        true
    }

    /// Transfers to a consumer the messages that were delivered to it more recently than to the
    /// other claimants.
    pub(crate) fn resolve_claims(
        &mut self,
        id: ConsumerId,
        ages: &[UnackedAge],
        context: &mut impl QueueEnv,
    ) {
        for &UnackedAge {
            position,
            unacked_ms,
        } in ages
        {
            let since_ms = Some(context.now_ms().saturating_sub(unacked_ms));
            let wins =
                |claim: &&mut Claim| claim.claimants.contains_key(&id) && claim.since_ms < since_ms;
            let Some(claim) = self.claims.get_mut(&position).filter(wins) else {
                continue;
            };
            claim.since_ms = since_ms;
            if let Some(&options) = claim.claimants.get(&id).filter(|_| claim.holder != id) {
                self.transfer_claim((id, options), position, context);
            }
        }
    }

    /// Ends claim resolution when the queue resumes. Returns each consumer's rejected positions.
    pub(crate) fn close_claims(&mut self) -> BTreeMap<ConsumerId, Vec<u64>> {
        let mut lost: BTreeMap<ConsumerId, Vec<u64>> = BTreeMap::new();
        for (position, claim) in std::mem::take(&mut self.claims) {
            for loser in claim.claimants.into_keys().filter(|id| *id != claim.holder) {
                lost.entry(loser).or_default().push(position);
            }
        }
        lost
    }

    /// Whether any claims are unresolved.
    pub(crate) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// Detaches a message from the consumer that currently holds it through a claim.
    pub(super) fn take_claimed(&mut self, position: u64) -> Option<UnackedMessage> {
        let holder = self
            .consumers
            .index_of(self.claims.get(&position)?.holder)?;
        let unacked = self.take_unacked(holder, position)?;
        self.consumers.refresh(holder);
        Some(unacked)
    }

    fn transfer_claim(
        &mut self,
        (to, options): (ConsumerId, ConsumerOptions),
        position: u64,
        context: &mut impl QueueEnv,
    ) {
        let taken = self.take_claimed(position);
        // A getter or cancelled consumer without other unacked messages has been removed, so
        // re-create it.
        let holder = self.consumers.index_or_insert(to);
        if let Some(consumer) = self.consumers.get_mut(holder) {
            consumer.options = options;
        }
        match taken.zip(self.consumers.get_mut(holder)) {
            Some((unacked, consumer)) => {
                let since_ms = context.now_ms();
                consumer.unacked.insert(UnackedMessage {
                    since_ms,
                    ..unacked
                });
                self.unacked += 1;
                self.unacked_bytes += u64::from(unacked.body_bytes);
            }
            // The previous holder has released the message in the meantime.
            None => drop(self.claim(holder, position, context)),
        }
        self.consumers.refresh(holder);
        if let Some(claim) = self.claims.get_mut(&position) {
            claim.holder = to;
        }
    }
}
