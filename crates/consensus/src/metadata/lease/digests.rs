//! Compares this node's routing table with those of all other members, and withholds its lease
//! while the table may be wrong.
//!
//! Each node judges its own table, so the leader is checked like any other. After a start, a node
//! routes only once it has asked for its peers' digests. It then compares again at the pace of its
//! lease renewals.
//!
//! | Verdict | Effect |
//! |---|---|
//! | A majority has this table | None |
//! | A majority has another table | The node never routes or leads again, and reports its data as corrupt |
//! | No table has a majority | Nothing is discarded. The node routes only if it leads, or if its table has matched the leader's, so all routing nodes still agree. |
//!
//! Cost: while the table changes, one request to each peer per renewal; otherwise nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use warren_model::{NodeId, mutant};
use warren_storage::{Space, StorageError, StorageLocation};

use crate::metadata::MetadataCore;
use crate::raft::messages::{Reply, Request};
use crate::raft::wire::ReplySender;
use crate::recovery::{RollbackStatus, StateComparison, StateDifference, StateSample, Verdict};

impl MetadataCore {
    /// Compares the table whenever it has changed. Runs until the group stops.
    pub(crate) async fn compare_tables(self: Arc<Self>) {
        let period = self.config.lease / 5;
        let (mut settled, mut has_compared) = (None, false);
        let (mut disputed_since, mut has_majority) = (None, false);
        let (mut matching, mut last_leader) = (BTreeSet::from([self.me()]), None);
        loop {
            // A node is in service once it has applied its own start, and is then up to date.
            let is_current = self.machine.in_service();
            let own = self.machine.newest_digest();
            if let Some(own) = own.filter(|own| settled != Some(*own) && self.may_compare()) {
                match self.compare_table(own, disputed_since, &mut matching).await {
                    Verdict::Unknown => {}
                    Verdict::Agreed => {
                        settled = Some(own);
                        disputed_since = None;
                        self.note_agreement();
                    }
                    Verdict::Differs(difference) if difference.is_outvoted => {
                        self.note_outvoted(difference);
                        break;
                    }
                    Verdict::Differs(difference) => {
                        // The peers may have no digest for an entry that this node is replaying.
                        if is_current && disputed_since.is_none() {
                            disputed_since = Some(own.index);
                        }
                        self.note_dispute(difference);
                    }
                }
            }
            has_compared |= is_current;
            // Silent peers confirm nothing, and a deletion can wait for them.
            let is_agreed = own.is_some() && settled == own;
            has_majority |= is_current && (is_agreed || !self.is_comparison_enabled());
            let is_undisputed = self.table_difference.lock().is_none();
            self.set_confirmed(has_majority && is_undisputed);
            // A leader that has sent no digest may have either table. During an election, the last
            // known leader counts.
            last_leader = self.leader.borrow().or(last_leader);
            let matches_leader = last_leader.is_some_and(|leader| matching.contains(&leader));
            self.lease
                .set_table_trusted(has_compared && (is_undisputed || matches_leader));
            if has_compared {
                self.config.schedule.sleep_to_tick(period).await;
            } else {
                let _ = tokio::time::timeout(period, self.wait_in_service()).await;
            }
        }
        loop {
            // A leader sends its table to new nodes, and derives decisions from it.
            if *self.leader.borrow() == Some(self.me()) {
                self.hand_over(|_| true).await;
            }
            tokio::time::sleep(period).await;
        }
    }

    /// Whether the table has a served level, and this node's history is known to be the cluster's.
    fn may_compare(&self) -> bool {
        self.is_comparison_enabled()
            && self.generations.rollback_status() == RollbackStatus::Participating
    }

    fn is_comparison_enabled(&self) -> bool {
        if mutant!(TableDigestsIgnored) {
            return false;
        }
        self.machine.table().has_served_level()
    }

    async fn wait_in_service(&self) {
        let mut changes = self.lease.subscribe();
        // The sender lives as long as `self`.
        while !self.machine.in_service() && changes.changed().await.is_ok() {}
    }

    /// Requests the members' digests after the entry of `own`, until one has a majority.
    ///
    /// During a dispute, a majority consists only of witnesses: members that still have a digest
    /// for the index `disputed_since`. Any other may have installed a snapshot since, which would
    /// give the sender's table a second vote.
    ///
    /// Updates `matching`, the nodes whose last digest was equal to this node's.
    async fn compare_table(
        &self,
        own: StateSample,
        disputed_since: Option<u64>,
        matching: &mut BTreeSet<NodeId>,
    ) -> Verdict {
        let members: Vec<NodeId> = {
            let metrics = self.raft.metrics();
            let latest = metrics.borrow_watched();
            let members = latest.membership_config.nodes();
            members.map(|(node, _)| *node).collect()
        };
        let peers = members.iter().copied().filter(|node| *node != self.me());
        let request = |node: NodeId| async move {
            let sample = self.request_digest(node, own.index).await;
            let is_witness = match disputed_since.filter(|_| sample.is_some()) {
                Some(index) => self.request_digest(node, index).await.is_some(),
                None => true,
            };
            (node, sample, is_witness)
        };
        let mut replies: FuturesUnordered<_> = peers.map(request).collect();
        let mut all = StateComparison::new(self.me(), vec![own], vec![members.clone()]);
        let mut witnesses = all.clone();
        let mut is_unanimous = true;
        loop {
            let verdict = witnesses.verdict();
            let is_final = match &verdict {
                Verdict::Unknown => false,
                Verdict::Agreed => true,
                Verdict::Differs(difference) => difference.is_outvoted,
            };
            if is_final {
                return verdict;
            }
            let Some((node, sample, is_witness)) = replies.next().await else {
                break;
            };
            is_unanimous &= sample == Some(own);
            if sample == Some(own) {
                matching.insert(node);
            } else if sample.is_some_and(|sample| sample.term == own.term) {
                matching.remove(&node);
            }
            all.add(node, sample.into_iter().collect());
            if is_witness {
                witnesses.add(node, sample.into_iter().collect());
            }
        }
        match all.verdict() {
            Verdict::Agreed if is_unanimous => Verdict::Agreed,
            Verdict::Agreed | Verdict::Unknown => Verdict::Unknown,
            Verdict::Differs(difference) => Verdict::Differs(StateDifference {
                is_outvoted: false,
                ..difference
            }),
        }
    }

    async fn request_digest(&self, node: NodeId, index: u64) -> Option<StateSample> {
        let request = Request::TableDigest { index };
        let reply = self.send_request(node, &request, self.config.lease / 2);
        let Reply::TableDigest { term, checksum } = reply.await? else {
            return None;
        };
        Some(StateSample {
            index,
            term,
            checksum,
        })
    }

    /// Replies with the table's digest after the entry at `index`, which this node may be just
    /// about to apply.
    pub(crate) fn handle_table_digest(self: &Arc<Self>, index: u64, reply_to: ReplySender) {
        let core = Arc::clone(self);
        drop(self.spawn(async move {
            let _ = tokio::time::timeout(core.config.lease / 4, core.wait_applied(index)).await;
            let is_current = core.generations.rollback_status() == RollbackStatus::Participating;
            reply_to.send(
                &match core.machine.digest_at(index).filter(|_| is_current) {
                    Some(StateSample { term, checksum, .. }) => {
                        Reply::TableDigest { term, checksum }
                    }
                    None => Reply::Refused(format!("no digest is known for index {index}")),
                },
            );
        }));
    }

    fn set_confirmed(&self, is_confirmed: bool) {
        let was_confirmed = self.is_table_confirmed.swap(is_confirmed, Ordering::AcqRel);
        if is_confirmed && !was_confirmed {
            self.machine.hooks().table_confirmed();
        }
    }

    fn note_agreement(&self) {
        if self.table_difference.lock().take().is_some() {
            tracing::info!("a majority of the nodes has this node's routing table again");
        }
    }

    fn note_dispute(&self, difference: StateDifference) {
        let evidence = self.describe(&difference);
        if self.table_difference.lock().replace(difference).is_none() {
            tracing::error!(
                evidence,
                "routing tables differ and none has a majority; discarding nothing; only nodes with the metadata leader's table route"
            );
        }
    }

    fn note_outvoted(&self, difference: StateDifference) {
        self.set_confirmed(false);
        self.lease.set_table_trusted(false);
        let evidence = self.describe(&difference);
        *self.table_difference.lock() = Some(difference);
        tracing::error!(
            evidence,
            "routing table differs from the majority's; not routing; will resync from the peers"
        );
        self.generations.report_corruption(&StorageError::Corrupt {
            detail: format!("the routing table differs from the majority's: {evidence}"),
            location: StorageLocation::State {
                space: Space::Table,
            },
        });
    }

    fn describe(&self, difference: &StateDifference) -> String {
        let links = self.links.lock();
        difference.describe(|node| links.get(&node).map(|hello| hello.name.clone()))
    }
}
