//! Asks for the verdict on a session's publishes, and records why they wait.

use super::SessionHost;
use super::publish::{NO_LEASE, outgoing};
use warren_admission::{Reason, Verdict, Writer};
use warren_links::LocalRouting;
use warren_model::command::QueueLocation;
use warren_routing::STREAM;
use warren_session_host::{NoLease, Publish, PublishStatus};

impl SessionHost {
    /// Returns the status of a publish that must wait for the lease or for resources.
    #[inline]
    pub(super) fn check_admission(&mut self, publish: &Publish<'_>) -> Option<PublishStatus> {
        match self.lease.check() {
            Ok(true) => {}
            Ok(false) => return Some(PublishStatus::Busy),
            Err(NoLease) => return Some(PublishStatus::Unavailable(NO_LEASE.into())),
        }
        if let Err(reason) =
            self.decide_publish(publish.was_buffered, |host| host.destinations(publish))
        {
            self.wait.wait_for_resources(reason);
            return Some(PublishStatus::Busy);
        }
        self.wait.forget_blocked_shard();
        if publish.was_buffered && !self.handles.alarms.admits_all_messages() {
            self.handles.alarms.end_turn(self.id);
        }
        None
    }

    /// See [`warren_session_host::Publishing::can_buffer_content`].
    pub(super) fn admit_content(&mut self, has_begun: bool) -> bool {
        if self.decide_publish(has_begun, Self::blocked_shard).is_err() {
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
        // A publish that has begun may exceed the byte limit, because it would otherwise take the memory
        // of all tenants for as long as its own is blocked.
        let is_limited = !(has_begun && self.has_published_within_limit);
        let verdict = self.decide(is_limited, has_begun, to);
        self.has_published_within_limit |= verdict != Err(Reason::Vhost);
        verdict
    }

    /// Returns whether this session may begin publishes. Full disks that block only some shards count once one
    /// of its publishes waits for such a shard.
    #[inline]
    pub(crate) fn verdict(&self) -> Verdict {
        self.decide(true, false, Self::blocked_shard)
    }

    /// Like [`Self::verdict`], but ignores the virtual host's byte limit.
    #[inline]
    pub(super) fn shortage(&self) -> Verdict {
        self.decide(false, false, Self::blocked_shard)
    }

    #[inline]
    fn decide<L>(&self, is_limited: bool, has_begun: bool, to: impl FnOnce(&Self) -> L) -> Verdict
    where
        L: IntoIterator<Item = QueueLocation>,
    {
        let alarms = &self.handles.alarms;
        if alarms.admits_all_messages() {
            return Ok(());
        }
        let writer = Writer::Publish {
            vhost: (is_limited && !self.moves_within_vhost()).then(|| self.identity.vhost()),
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
