//! The bounds of streams and histories under a virtual host's `max-bytes`.
//!
//! A full stream frees nothing, so counting it could block its virtual host for good. Those that were bounded
//! before [`FeatureLevel::RESOURCE_SHARES`] therefore keep an exemption, which the entry that raises the level
//! records. A later bound that alone would reach the limit is refused, whether it comes from a stream's arguments,
//! from a policy or from a recent history. An import may set one, because a restore must succeed. An operator policy
//! may too, because it is the operator's own choice.

use crate::arguments::parse;
use crate::command::apply::{ApplyOutput, TableEvent};
use crate::exchange::Exchange;
use crate::history::{RECENT_BYTES_MAX, Retention};
use crate::policy::queue_arguments::STREAM;
use crate::record::{self, restore::reject_duplicate};
use crate::table::Table;
use warren_model::command::{ApplyTo, DeclareExchange, DeclareQueue, Policy, VhostLimit};
use warren_model::{FeatureLevel, QueueId, QueueSettings, Refusal};

/// A limit shrinks no segment below this size.
const SEGMENT_BYTES_MIN: u64 = 4 << 10;

/// Returns the size limit in a policy's definition, unless it also has an age limit.
fn defined_bound(policy: &Policy) -> Option<u64> {
    let fields = parse(&policy.definition).ok()?;
    u64::try_from(fields.get("max-length-bytes")?.as_integer()?)
        .ok()
        .filter(|_| fields.get("max-age").is_none())
}

/// Returns the usage at which the block of a virtual host ends.
fn unblocking_bytes(limit: u64) -> u64 {
    limit - limit / 10
}

/// Returns the lowest limit in whole MiB under which `bytes` do not keep a virtual host blocked.
fn lowest_limit_mib(bytes: u64) -> u64 {
    let mut mib = bytes >> 20;
    while unblocking_bytes(mib << 20) < bytes {
        mib += 1;
    }
    mib
}

impl Table {
    /// Returns how many bytes of a queue with these settings do not count towards `max-bytes`.
    pub fn exempt_bytes(&self, id: QueueId, settings: &QueueSettings) -> u64 {
        let is_bounded =
            settings.is_bounded_stream() || (settings.bytes_max.is_some() && self.is_history(id));
        match (is_bounded, self.level() >= FeatureLevel::RESOURCE_SHARES) {
            (false, _) => 0,
            (true, false) => u64::MAX,
            (true, true) => self.exemptions.get(&id).copied().unwrap_or(0),
        }
    }

    /// Shrinks the segments of a bounded stream, so that it fits under `max-bytes` with its open one.
    pub fn fit_segments(&self, vhost: &str, settings: &mut QueueSettings) {
        if let Some(stream) = settings
            .stream
            .as_mut()
            .filter(|_| settings.exempt_bytes == 0)
            && let Some((bound, limit)) = stream.bytes_max.zip(self.byte_limit(vhost))
        {
            let room = unblocking_bytes(limit).saturating_sub(bound);
            let fitting = (room / 2).max(limit / 100).max(SEGMENT_BYTES_MIN);
            stream.segment_bytes = stream.segment_bytes.min(fitting);
        }
    }

    /// Reports that the segments of a virtual host's streams may have another size.
    pub(super) fn refit_segments(&self, vhost: &str, applied: &mut ApplyOutput) {
        let streams = self.queues(vhost).filter(|queue| queue.kind == STREAM);
        let queues = Vec::from_iter(streams.map(|queue| (queue.id, queue.place)));
        if !queues.is_empty() {
            applied
                .events
                .push(TableEvent::QueueSettingsChanged { queues });
        }
    }

    /// Returns the streams and histories that were bounded before the limit counted them.
    pub fn exempt_queues(&self) -> impl Iterator<Item = QueueId> {
        self.exemptions.keys().copied()
    }

    /// Refuses a new stream whose bound alone would keep its virtual host blocked.
    pub(crate) fn check_declared_bound(&self, declare: &DeclareQueue) -> Result<(), Refusal> {
        if self.byte_limit(&declare.vhost).is_none()
            || self.queue(&declare.vhost, &declare.name).is_some()
        {
            return Ok(());
        }
        let bound = self.lasting_bound(declare, &self.with_default_type(declare).arguments);
        self.check_bound(&declare.vhost, bound, 0)
    }

    /// Like [`Self::check_declared_bound`], for the new arguments of a queue.
    pub(crate) fn check_updated_bound(&self, after: &DeclareQueue) -> Result<(), Refusal> {
        let Some(queue) = self.queue(&after.vhost, &after.name) else {
            return Ok(());
        };
        let bounds = [queue.arguments, &after.arguments].map(|raw| self.lasting_bound(after, raw));
        self.check_changed_bound(&after.vhost, queue.id, bounds)
    }

    /// Like [`Self::check_declared_bound`], for a policy. One that also applies to other queues suits those
    /// that consumers empty, so it is refused only if it reaches a stream.
    pub(crate) fn check_policy_bound(&self, policy: &Policy) -> Result<(), Refusal> {
        let (vhost, bound) = (&policy.vhost, defined_bound(policy));
        if policy.operator || self.byte_limit(vhost).is_none() {
            return Ok(());
        }
        if policy.apply_to == ApplyTo::Streams {
            let before = self
                .policy(vhost, false, &policy.name)
                .and_then(defined_bound);
            self.check_bound(vhost, bound, before.unwrap_or(0))?;
        }
        let mut streams = self.bounds_around(policy).into_iter();
        streams.try_for_each(|(id, bounds)| self.check_changed_bound(vhost, id, bounds))
    }

    /// Like [`Self::check_declared_bound`], for a new exchange with a recent history.
    pub(crate) fn check_history_bound(&self, declare: &DeclareExchange) -> Result<(), Refusal> {
        let DeclareExchange { vhost, name, .. } = declare;
        if let Some(limit) = self.byte_limit(vhost)
            && RECENT_BYTES_MAX > unblocking_bytes(limit)
            && let Some(number) = self.find_vhost(vhost)
            && self.find_exchange(number, name.as_bytes()).is_none()
            && let Ok(exchange) = Exchange::declared(number, declare)
            && let Some(Retention::Recent(_)) = exchange.matcher.retention()
        {
            let (held_mib, needed_mib) =
                (RECENT_BYTES_MAX >> 20, lowest_limit_mib(RECENT_BYTES_MAX));
            return Err(Refusal::precondition_failed(format!(
                "the history of exchange '{name}' can hold {held_mib} MiB, which would keep vhost '{vhost}' blocked at its max-bytes of {limit}; raise that to {needed_mib} MiB, or use a stream with a max-length-bytes"
            )));
        }
        Ok(())
    }

    /// A stream may keep its present bound, and return to the one of its exemption.
    fn check_changed_bound(
        &self,
        vhost: &str,
        stream: QueueId,
        [before, after]: [Option<u64>; 2],
    ) -> Result<(), Refusal> {
        let exempt = self.exemptions.get(&stream).copied();
        self.check_bound(vhost, after, exempt.max(before).unwrap_or(0))
    }

    /// A bound of up to `allowed` bytes is not new.
    fn check_bound(&self, vhost: &str, bound: Option<u64>, allowed: u64) -> Result<(), Refusal> {
        match bound.zip(self.byte_limit(vhost)) {
            Some((bound, limit)) if bound > allowed.max(unblocking_bytes(limit)) => {
                Err(Refusal::precondition_failed(format!(
                    "a full stream with a max-length-bytes of {bound}, from its arguments or a policy, would keep vhost '{vhost}' blocked at its max-bytes of {limit}; choose less than 90 % of that, or set a max-age"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns a virtual host's `max-bytes`, if it counts bounded streams.
    fn byte_limit(&self, vhost: &str) -> Option<u64> {
        self.effective_vhost_limit(vhost, VhostLimit::MaxBytes)
            .filter(|_| self.level() >= FeatureLevel::RESOURCE_SHARES)
    }

    /// Exempts the bounded streams and histories, with the most that each can hold now.
    pub(crate) fn record_exemptions(&mut self, applied: &mut ApplyOutput) {
        let queues = self.vhosts().flat_map(|vhost| self.queues(vhost));
        let streams = queues.filter(|queue| queue.kind == STREAM);
        let bounded = streams.chain(self.history_queues()).filter_map(|queue| {
            let settings = self.queue_settings(&queue);
            let bytes = match settings.stream {
                // A stream keeps its open segment too.
                Some(stream) => stream.bytes_max?.saturating_add(stream.segment_bytes),
                // The bound of a history cannot change.
                None => settings.bytes_max.and(Some(u64::MAX))?,
            };
            Some((queue.id, bytes))
        });
        for (id, bytes) in Vec::from_iter(bounded) {
            self.exemptions.insert(id, bytes);
            self.put(
                applied,
                record::exemption_key(id),
                record::number_value(bytes),
            );
        }
    }

    /// Erases the exemption of a queue that is being deleted, if it has one.
    pub(crate) fn erase_exemption(&mut self, id: QueueId, applied: &mut ApplyOutput) {
        if let Some(bytes) = self.exemptions.remove(&id) {
            self.erase(
                applied,
                record::exemption_key(id),
                &record::number_value(bytes),
            );
        }
    }

    pub(crate) fn load_exemption(&mut self, id: QueueId, bytes: u64) -> Result<(), &'static str> {
        reject_duplicate(self.exemptions.insert(id, bytes).is_some())
    }

    pub(crate) fn exemption_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let all = self.exemptions.iter();
        all.map(|(id, bytes)| (record::exemption_key(*id), record::number_value(*bytes)))
    }
}
