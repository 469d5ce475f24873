//! Asks for the verdict on a session's publishes, and records why they wait.
//!
//! An alarm blocks every session at once. A virtual host's own block applies to a session only once one of
//! its publishes waits, because the others may be workers that need the
//! [reserve](warren_node_core::publish::quotas::reserve).

use super::SessionHost;
use super::publish::{NO_LEASE, outgoing};
use warren_admission::{Account, Cost, Reason, Verdict, Writer};
use warren_links::LocalRouting;
use warren_model::command::QueueLocation;
use warren_node_core::publish::quotas::reserve::MESSAGE_BYTES_MAX;
use warren_routing::STREAM;
use warren_session_host::{NoLease, Publish, PublishStatus};

/// How the block of a virtual host concerns one of its sessions.
#[derive(Default)]
pub(super) struct VhostBlock {
    /// Whether the session's last publish has waited for the block.
    applies: bool,
    /// Whether the session's incomplete publishes may have begun before the block. They may finish, because
    /// they would otherwise take the memory of all tenants for as long as their own is blocked.
    may_finish: bool,
    /// Whether one of those has passed the block. It then applies until it ends, or the client could keep
    /// beginning publishes as others finish.
    has_passed: bool,
    /// Whether an incomplete publish began during the block, because it may fit into the reserve. There is at
    /// most one, which bounds their memory.
    has_candidate: bool,
}

impl VhostBlock {
    /// Records that the session has taken a publish that it had buffered.
    pub(super) fn finish_buffered(&mut self) {
        self.has_candidate = false;
    }

    #[inline]
    fn lift(&mut self) {
        (self.applies, self.may_finish, self.has_passed) = (false, true, false);
    }
}

impl SessionHost {
    /// Returns the status of a publish that must wait for the lease, for resources or for its rate.
    #[inline]
    pub(super) fn check_admission(
        &mut self,
        publish: &Publish<'_>,
        may_use_reserve: bool,
    ) -> Option<PublishStatus> {
        match self.lease.check() {
            Ok(true) => {}
            Ok(false) => return Some(PublishStatus::Busy),
            Err(NoLease) => return Some(PublishStatus::Unavailable(NO_LEASE.into())),
        }
        if self.handles.alarms.admits_all_messages() {
            self.vhost_block.lift();
        } else if !self.passes_shortage(publish, may_use_reserve) {
            return Some(PublishStatus::Busy);
        }
        self.wait.forget_blocked_shard();
        let cost = outgoing(publish).cost();
        (!self.throttle.admit(self.identity.vhost(), cost)).then_some(PublishStatus::Busy)
    }

    /// Returns whether a publish may proceed while something is short. If not, it records the wait.
    fn passes_shortage(&mut self, publish: &Publish<'_>, may_use_reserve: bool) -> bool {
        let (message, has_begun) = (outgoing(publish), publish.was_buffered);
        // The properties may have grown since the candidate's header.
        let is_candidate =
            self.vhost_block.has_candidate && publish.body.len() as u64 <= MESSAGE_BYTES_MAX;
        let is_exempt = has_begun && self.vhost_block.may_finish && !is_candidate;
        let has_other_wait = self.vhost_block.applies && self.wait.awaits_resources();
        let verdict =
            self.decide_and_record(is_exempt, has_begun, |host| host.destinations(publish));
        let Err(reason) = verdict else {
            self.vhost_block.has_passed |= is_exempt && self.is_vhost_blocked();
            if has_begun {
                self.handles.alarms.end_turn(self.id);
            }
            return true;
        };
        let vhost = self.identity.vhost();
        let reserve_bytes = (may_use_reserve && self.link_routing.is_none())
            .then(|| self.publisher.reserve_bytes(vhost, &message, reason));
        let Some(Some(bytes)) = reserve_bytes else {
            self.wait.wait_for_resources(reason);
            return false;
        };
        self.vhost_block.applies = has_other_wait;
        self.throttle.admit_to_reserve(vhost, bytes)
    }

    /// Returns whether a transaction with publishes may commit. It passes an ordinary block, because its acks
    /// may end that. It waits if other commits have taken the virtual host far beyond its limit.
    pub(super) fn admit_commit(&mut self) -> bool {
        let vhost = self.identity.vhost();
        if self.throttle.awaits_count(vhost) {
            return false;
        }
        let usage = self.handles.alarms.vhost_usage(vhost);
        if usage.is_some_and(|usage| usage.is_far_beyond_limit())
            && let Err(reason) = self.decide_publish(false, |_| None)
        {
            self.wait.wait_for_resources(reason);
            return false;
        }
        self.vhost_block.applies &= self.wait.awaits_resources();
        true
    }

    /// See [`warren_session_host::Publishing::can_begin_content`].
    pub(super) fn admit_first_content(&mut self, bytes: u64) -> bool {
        let applied = self.vhost_block.applies;
        let verdict = self.decide_publish(false, Self::blocked_shard);
        if let Err(reason) = verdict {
            // A begun publish would pass a buffer alarm, whatever its route.
            if self.vhost_block.has_candidate
                || reason == Reason::Buffers
                || !self.publisher.may_fit_reserve(reason, bytes)
            {
                return false;
            }
            self.vhost_block.applies = applied;
        }
        self.vhost_block.has_candidate = verdict.is_err();
        // A large message waits for its rate in the client, where it takes none of the node's memory.
        let cost = Cost::of_message(bytes);
        bytes <= MESSAGE_BYTES_MAX || self.throttle.admit(self.identity.vhost(), cost)
    }

    /// See [`warren_session_host::Publishing::can_buffer_content`].
    pub(super) fn admit_content(&mut self, has_begun: bool) -> bool {
        let is_candidate = has_begun && self.vhost_block.has_candidate;
        let verdict = match is_candidate {
            true => self.decide(Account::Nobody, true, Self::blocked_shard),
            false => self.decide_publish(has_begun, Self::blocked_shard),
        };
        if verdict.is_err() {
            return false;
        }
        let alarms = &self.handles.alarms;
        let needs_turn = has_begun && self.shortage() == Err(Reason::Buffers);
        let may_continue = !needs_turn || alarms.take_turn(self.id);
        if !may_continue {
            self.wait.wait_for_turn();
        }
        may_continue
    }

    /// See [`warren_session_host::Publishing::can_stage_content`]. A transaction that began before a block may
    /// commit, but not grow.
    pub(super) fn admit_staged_content(&mut self, has_begun: bool) -> bool {
        let verdict = self.decide_and_record(false, has_begun, Self::blocked_shard);
        verdict.is_ok() && self.admit_content(has_begun)
    }

    /// Ends the exemption of begun publishes if a block finds none. A protocol needs this if its clients begin
    /// publishes without asking.
    pub(crate) fn review_exemption(&mut self, has_begun_publishes: impl FnOnce() -> bool) {
        if self.vhost_block.may_finish && self.is_vhost_blocked() && !has_begun_publishes() {
            self.vhost_block.may_finish = false;
        }
    }

    /// Returns the verdict on a publish to the queues that `to` returns.
    #[inline]
    pub(super) fn decide_publish<L>(
        &mut self,
        has_begun: bool,
        to: impl FnOnce(&Self) -> L,
    ) -> Verdict
    where
        L: IntoIterator<Item = QueueLocation>,
    {
        self.decide_and_record(has_begun && self.vhost_block.may_finish, has_begun, to)
    }

    #[inline]
    fn decide_and_record<L>(
        &mut self,
        is_exempt: bool,
        has_begun: bool,
        to: impl FnOnce(&Self) -> L,
    ) -> Verdict
    where
        L: IntoIterator<Item = QueueLocation>,
    {
        let verdict = self.decide(self.account(!is_exempt), has_begun, to);
        match (is_exempt, verdict) {
            (true, _) => {}
            (false, Err(Reason::Vhost(_))) => self.vhost_block.applies = true,
            (false, _) => self.vhost_block.lift(),
        }
        verdict
    }

    /// Returns whether this session may begin publishes. The block of its virtual host, and full disks that block
    /// only some shards, count once one of its publishes waits for them.
    #[inline]
    pub(crate) fn verdict(&self) -> Verdict {
        let account = self.account(self.vhost_block.applies || self.vhost_block.has_passed);
        self.decide(account, false, Self::blocked_shard)
    }

    /// Like [`Self::verdict`], but ignores the virtual host's byte limit.
    #[inline]
    pub(super) fn shortage(&self) -> Verdict {
        self.decide(self.account(false), false, Self::blocked_shard)
    }

    #[inline]
    fn is_vhost_blocked(&self) -> bool {
        let verdict = self.decide(self.account(true), false, |_| None);
        matches!(verdict, Err(Reason::Vhost(_)))
    }

    #[inline]
    fn account(&self, is_limited: bool) -> Account<'_> {
        Account::new(self.identity.vhost(), is_limited)
    }

    #[inline]
    fn decide<L>(
        &self,
        account: Account<'_>,
        has_begun: bool,
        to: impl FnOnce(&Self) -> L,
    ) -> Verdict
    where
        L: IntoIterator<Item = QueueLocation>,
    {
        let alarms = &self.handles.alarms;
        if alarms.admits_all_messages() {
            return Ok(());
        }
        let writer = Writer::Publish {
            vhost: match account {
                Account::Vhost(vhost) if self.moves_within_vhost() => Account::BeyondLimit(vhost),
                Account::Vhost(_) | Account::BeyondLimit(_) | Account::Nobody => account,
            },
            has_begun,
            drains: self.drained_node.get().copied(),
        };
        alarms.decide(writer, || to(self))
    }

    fn blocked_shard(&self) -> Option<QueueLocation> {
        self.wait.blocked_shard().map(QueueLocation::Shard)
    }

    /// Returns whether each publish of this session takes a message out of its virtual host.
    #[cold]
    fn moves_within_vhost(&self) -> bool {
        self.moves_from.as_ref().is_some_and(|source| {
            let table = self.handles.cluster.metadata().table().read();
            let source = table.queue(self.identity.vhost(), source);
            source.is_some_and(|queue| queue.kind != STREAM)
        })
    }

    fn destinations(&self, publish: &Publish<'_>) -> Vec<QueueLocation> {
        let vhost = self.identity.vhost();
        let Some(LocalRouting::Into(queue)) = &self.link_routing else {
            return self.publisher.destinations(vhost, &outgoing(publish));
        };
        let table = self.handles.cluster.metadata().table().read();
        Vec::from_iter(table.queue(vhost, queue).map(|queue| queue.place))
    }
}
