//! Who gets a message that several consumers tell a new leader they hold.
//!
//! An earlier leader may have given up on a node, and delivered its consumers' messages again. If
//! that node is back at the next election, both claim them, in any order. The later delivery
//! counts, which is taken to be the one with the lesser age; the other consumer is told so.
//! Invariant: claims are kept only while the queue is suspended. A node that is later than that has
//! been given up on by this leader, too.

use super::holdings::Holding;
use super::{Context, Queue, Service};
use crate::calls::Age;
use std::collections::BTreeMap;
use warren_model::{ConsumerId, Terms};

/// By position.
pub(super) type Claims = BTreeMap<u64, Claim>;

#[derive(Debug)]
pub(super) struct Claim {
    holder: ConsumerId,
    /// All who say that they hold it.
    claimants: BTreeMap<ConsumerId, Terms>,
    /// The latest delivery that one of them has told of.
    since_ms: Option<u64>,
}

impl Queue {
    /// A consumer says that it holds a message. False if it surely does not.
    pub(super) fn lay_claim(
        &mut self,
        (id, holder, terms): (ConsumerId, u32, Terms),
        position: u64,
        context: &mut impl Context,
    ) -> bool {
        let is_given = self.claim(holder, position, context);
        if is_given && self.service == Service::Suspended {
            let first = Claim {
                holder: id,
                claimants: BTreeMap::new(),
                since_ms: None,
            };
            self.claims.insert(position, first);
        }
        let Some(claim) = self.claims.get_mut(&position) else {
            return is_given;
        };
        claim.claimants.insert(id, terms);
        true
    }

    /// Gives a consumer the messages that it has held for a shorter time than their other claimants.
    pub(crate) fn weigh_claims(
        &mut self,
        id: ConsumerId,
        ages: &[Age],
        context: &mut impl Context,
    ) {
        for &Age { position, held_ms } in ages {
            let since_ms = Some(context.now_ms().saturating_sub(held_ms));
            let wins =
                |claim: &&mut Claim| claim.claimants.contains_key(&id) && claim.since_ms < since_ms;
            let Some(claim) = self.claims.get_mut(&position).filter(wins) else {
                continue;
            };
            claim.since_ms = since_ms;
            if let Some(&terms) = claim.claimants.get(&id).filter(|_| claim.holder != id) {
                self.pass_claim((id, terms), position, context);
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
    pub(super) fn unhold_claimed(&mut self, position: u64) -> Option<Holding> {
        let holder = self
            .consumers
            .index_of(self.claims.get(&position)?.holder)?;
        let holding = self.unhold(holder, position)?;
        self.consumers.relieved(holder);
        Some(holding)
    }

    fn pass_claim(
        &mut self,
        (to, terms): (ConsumerId, Terms),
        position: u64,
        context: &mut impl Context,
    ) {
        let taken = self.unhold_claimed(position);
        // One that held nothing else has been forgotten.
        let holder = self.consumers.holder_at(to);
        if let Some(consumer) = self.consumers.get_mut(holder) {
            consumer.terms = terms;
        }
        match taken.zip(self.consumers.get_mut(holder)) {
            Some((holding, consumer)) => {
                let since_ms = context.now_ms();
                consumer.holdings.insert(Holding {
                    since_ms,
                    ..holding
                });
                self.unacked += 1;
                self.unacked_bytes += u64::from(holding.body_bytes);
            }
            // The other has let go of it meanwhile.
            None => drop(self.claim(holder, position, context)),
        }
        self.consumers.relieved(holder);
        if let Some(claim) = self.claims.get_mut(&position) {
            claim.holder = to;
        }
    }
}
