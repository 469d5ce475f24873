//! Who gets a message that several consumers tell a new leader they hold.
//!
//! An earlier leader may have given up on a node, and delivered its consumers' messages again. If
//! that node is back at the next election, both claim them, in any order. The later delivery
//! counts, which is taken to be the one with the lesser age; the other consumer is told so.
//! Invariant: claims are kept only while the queue is suspended. A node that is later than that has
//! been given up on by this leader, too.

use super::holdings::UnackedMessage;
use super::{Queue, QueueEnv, ServiceMode};
use crate::calls::UnackedAge;
use std::collections::BTreeMap;
use warren_model::{ConsumerId, ConsumerOptions};

/// By position.
pub(super) type Claims = BTreeMap<u64, Claim>;

#[derive(Debug)]
pub(super) struct Claim {
    holder: ConsumerId,
    /// All who say that they hold it.
    claimants: BTreeMap<ConsumerId, ConsumerOptions>,
    /// The latest delivery that one of them has told of.
    since_ms: Option<u64>,
}

impl Queue {
    /// A consumer says that it holds a message. False if it surely does not.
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

    /// Gives a consumer the messages that it has held for a shorter time than their other claimants.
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

    /// The suspension ends. Returns the positions that consumers have claimed in vain.
    pub(crate) fn close_claims(&mut self) -> BTreeMap<ConsumerId, Vec<u64>> {
        let mut lost: BTreeMap<ConsumerId, Vec<u64>> = BTreeMap::new();
        for (position, claim) in std::mem::take(&mut self.claims) {
            for loser in claim.claimants.into_keys().filter(|id| *id != claim.holder) {
                lost.entry(loser).or_default().push(position);
            }
        }
        lost
    }

    /// Whether it matters yet who has claimed what.
    pub(crate) fn has_claims(&self) -> bool {
        !self.claims.is_empty()
    }

    /// Takes a message from the consumer that has it by a claim.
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
        // One that held nothing else has been forgotten.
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
            // The other has let go of it meanwhile.
            None => drop(self.claim(holder, position, context)),
        }
        self.consumers.refresh(holder);
        if let Some(claim) = self.claims.get_mut(&position) {
            claim.holder = to;
        }
    }
}
