//! Resolves conflicts in which several consumers claim the same unacked message after a leader
//! change.
//!
//! An earlier leader may have timed out a node and redelivered its consumers' messages. If that
//! node is back at the next election, both consumers claim them, in either order. The most recent
//! delivery, identified by the smallest unacked age, wins, and the other consumer is notified.
//! A node that was paused may under-report that age, which causes one more flagged redelivery.
//!
//! Invariant: claims are kept only while the queue is suspended. A node that reports later has been
//! timed out by this leader as well.

use super::unacked::UnackedMessage;
use crate::protocol::UnackedAge;
use crate::queue::{Queue, QueueEnv, ServiceMode};
use std::collections::{BTreeMap, BTreeSet};
use warren_model::{ConsumerId, ConsumerOptions};

/// The unresolved claims of a queue. There is one for each unacked message, so they are small, and
/// the rare conflicts are kept separately.
#[derive(Debug, Default)]
pub(in crate::queue) struct Claims {
    by_position: BTreeMap<u64, Claim>,
    /// Position and claimant of each claim that is currently losing.
    rivals: BTreeSet<(u64, Claimant)>,
    claimants: Vec<(ConsumerId, ConsumerOptions)>,
    claimant_of: BTreeMap<ConsumerId, Claimant>,
}

/// An index into `Claims::claimants`.
type Claimant = u32;

#[derive(Debug)]
struct Claim {
    holder: Claimant,
    /// The most recent delivery time that any claimant has reported, or 0.
    since_ms: u64,
}

impl Claims {
    fn claimant(&mut self, id: ConsumerId, options: ConsumerOptions) -> Claimant {
        let claimant = *self.claimant_of.entry(id).or_insert_with(|| {
            self.claimants.push((id, options));
            self.claimants.len() as Claimant - 1
        });
        self.claimants[claimant as usize].1 = options;
        claimant
    }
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
            let claims = self.claims.get_or_insert_default();
            let holder = claims.claimant(id, options);
            claims.by_position.insert(
                position,
                Claim {
                    holder,
                    since_ms: 0,
                },
            );
            // The message was released, which ended any earlier conflict.
            let rivals = (position, 0)..=(position, Claimant::MAX);
            claims.rivals.extract_if(rivals, |_| true).for_each(drop);
        } else if let Some(claims) = &mut self.claims
            && let Some(&Claim { holder, .. }) = claims.by_position.get(&position)
        {
            let claimant = claims.claimant(id, options);
            if claimant != holder {
                claims.rivals.insert((position, claimant));
            }
            return true;
        }
        is_granted
    }

    /// Transfers to a consumer the messages that were delivered to it more recently than to the
    /// other claimants.
    pub(crate) fn resolve_claims(
        &mut self,
        id: ConsumerId,
        ages: &[UnackedAge],
        context: &mut impl QueueEnv,
    ) {
        let known = self.claims.as_ref().and_then(|c| c.claimant_of.get(&id));
        let Some(&claimant) = known else { return };
        for &UnackedAge {
            position,
            unacked_ms,
        } in ages
        {
            let Some(claims) = &mut self.claims else {
                return;
            };
            let since_ms = context.now_ms().saturating_sub(unacked_ms);
            let claim = claims.by_position.get_mut(&position);
            let Some(claim) = claim.filter(|claim| claim.since_ms < since_ms) else {
                continue;
            };
            if claim.holder == claimant {
                claim.since_ms = since_ms;
            } else if claims.rivals.remove(&(position, claimant)) {
                let winning = Claim {
                    holder: claimant,
                    since_ms,
                };
                let loser = std::mem::replace(claim, winning).holder;
                claims.rivals.insert((position, loser));
                let [(from, _), to] = [loser, claimant].map(|n| claims.claimants[n as usize]);
                self.transfer_claim(from, to, position, context);
            }
        }
    }

    /// Ends claim resolution when the queue resumes. Returns each consumer's rejected positions.
    pub(crate) fn close_claims(&mut self) -> BTreeMap<ConsumerId, Vec<u64>> {
        let mut lost: BTreeMap<ConsumerId, Vec<u64>> = BTreeMap::new();
        if let Some(claims) = self.claims.take() {
            for &(position, loser) in &claims.rivals {
                let (id, _) = claims.claimants[loser as usize];
                lost.entry(id).or_default().push(position);
            }
        }
        lost
    }

    /// Whether any claims are unresolved.
    pub(crate) fn has_claims(&self) -> bool {
        self.claims.is_some()
    }

    /// Detaches a message from the consumer that currently holds it through a claim.
    pub(super) fn take_claimed(&mut self, position: u64) -> Option<UnackedMessage> {
        let claims = self.claims.as_ref()?;
        let (id, _) = claims.claimants[claims.by_position.get(&position)?.holder as usize];
        self.take_from(id, position)
    }

    pub(in crate::queue) fn take_from(
        &mut self,
        id: ConsumerId,
        position: u64,
    ) -> Option<UnackedMessage> {
        let holder = self.consumers.index_of(id)?;
        let unacked = self.take_unacked(holder, position)?;
        self.consumers.refresh(holder);
        Some(unacked)
    }

    fn transfer_claim(
        &mut self,
        from: ConsumerId,
        (to, options): (ConsumerId, ConsumerOptions),
        position: u64,
        context: &mut impl QueueEnv,
    ) {
        let taken = self.take_from(from, position);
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
    }
}
