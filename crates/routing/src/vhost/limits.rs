//! Limits on the connections, queues, bytes, publish rates and channels of virtual hosts and users.
//!
//! The queue limit is enforced when a declaration is applied, so all nodes reach the same result.
//! The other limits are only stored here; the nodes that serve the clients enforce
//! them. Setting a limit never removes existing objects.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::table::Table;
use std::collections::BTreeMap;
use warren_model::Refusal;
use warren_model::command::{UserLimit, VhostLimit};

/// The configured value of each kind of limit. A negative value is stored but means unlimited.
pub type Limits<L> = BTreeMap<L, i64>;

/// Sets or clears one limit. Returns the previous limits if they changed.
fn update_limit<L: Ord + Copy>(
    limits: &mut Limits<L>,
    limit: L,
    value: Option<i64>,
) -> Option<Limits<L>> {
    let before = limits.clone();
    match value {
        Some(value) => limits.insert(limit, value),
        None => limits.remove(&limit),
    };
    (before != *limits).then_some(before)
}

/// Returns the maximum that `limit` imposes, or `None` if it is unset or negative.
fn effective_limit<L: Ord>(limits: &Limits<L>, limit: L) -> Option<u64> {
    limits
        .get(&limit)
        .and_then(|value| u64::try_from(*value).ok())
}

impl Table {
    pub(crate) fn set_vhost_limit(
        &mut self,
        vhost: &str,
        limit: VhostLimit,
        value: Option<i64>,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let number = self.vhost(vhost)?;
        let limits = &mut self.vhosts[number].limits;
        let Some(before) = update_limit(limits, limit, value) else {
            return Ok(());
        };
        let [before, after] = [&before, &*limits]
            .map(|limits| (!limits.is_empty()).then(|| record::vhost_limits_value(limits)));
        self.update_record(applied, record::vhost_limits_key(vhost), before, after);
        applied.events.push(TableEvent::LimitsChanged);
        if limit == VhostLimit::MaxBytes {
            self.refit_segments(vhost, applied);
        }
        Ok(())
    }

    pub(crate) fn set_user_limit(
        &mut self,
        user: &str,
        limit: UserLimit,
        value: Option<i64>,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let mut limits = self.user_limits(user).cloned().unwrap_or_default();
        let is_changed = update_limit(&mut limits, limit, value).is_some();
        let before = self.accounts.set_limits(user, limits.clone())?;
        if is_changed {
            let [before, after] = [&before, &limits]
                .map(|limits| (!limits.is_empty()).then(|| record::user_limits_value(limits)));
            self.update_record(applied, record::user_limits_key(user), before, after);
            applied.events.push(TableEvent::LimitsChanged);
        }
        Ok(())
    }

    /// Erases the limits of a virtual host that is being deleted.
    pub(crate) fn erase_vhost_limits(&mut self, number: u32, applied: &mut ApplyOutput) {
        let limits = std::mem::take(&mut self.vhosts[number].limits);
        if !limits.is_empty() {
            let key = record::vhost_limits_key(self.vhost_name(number));
            self.erase(applied, key, &record::vhost_limits_value(&limits));
        }
    }

    pub(crate) fn limit_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let vhosts = self.all_vhost_limits().map(|(vhost, limits)| {
            let key = record::vhost_limits_key(vhost);
            (key, record::vhost_limits_value(limits))
        });
        let users = self.all_user_limits().map(|(user, limits)| {
            let key = record::user_limits_key(user);
            (key, record::user_limits_value(limits))
        });
        vhosts.chain(users)
    }

    /// Refuses a new queue if the virtual host has reached its queue limit.
    pub(crate) fn check_queue_limit(&self, vhost: u32, queue: &str) -> Result<(), Refusal> {
        let vhost = &self.vhosts[vhost];
        match effective_limit(&vhost.limits, VhostLimit::MaxQueues) {
            Some(limit) if vhost.queues.len() as u64 >= limit => {
                Err(Refusal::queue_limit(&vhost.name, queue, limit))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the limits of each virtual host that has any, sorted by name.
    pub fn all_vhost_limits(&self) -> impl Iterator<Item = (&str, &Limits<VhostLimit>)> {
        self.vhost_numbers
            .iter()
            .map(|(name, number)| (&**name, &self.vhosts[*number].limits))
            .filter(|(_, limits)| !limits.is_empty())
    }

    /// The limits of a virtual host, if it has any.
    pub fn vhost_limits(&self, vhost: &str) -> Option<&Limits<VhostLimit>> {
        let limits = &self.vhosts[self.find_vhost(vhost)?].limits;
        (!limits.is_empty()).then_some(limits)
    }

    /// Returns the limits of each user that has any, sorted by name.
    pub fn all_user_limits(&self) -> impl Iterator<Item = (&str, &Limits<UserLimit>)> {
        let all = self.accounts.iter();
        all.filter_map(|account| Some((account.user().name.as_str(), account.limits()?)))
    }

    /// The limits of a user, if it has any.
    pub fn user_limits(&self, user: &str) -> Option<&Limits<UserLimit>> {
        self.accounts.get(user)?.limits()
    }

    /// Returns the maximum that `limit` imposes on a virtual host, or `None` if unlimited.
    pub fn effective_vhost_limit(&self, vhost: &str, limit: VhostLimit) -> Option<u64> {
        effective_limit(self.vhost_limits(vhost)?, limit)
    }

    /// Returns the maximum that `limit` imposes on a user, or `None` if unlimited.
    pub fn effective_user_limit(&self, user: &str, limit: UserLimit) -> Option<u64> {
        effective_limit(self.user_limits(user)?, limit)
    }

    /// Returns whether any user or virtual host has a limit.
    pub fn has_limits(&self) -> bool {
        self.accounts.has_limits() || self.all_vhost_limits().next().is_some()
    }

    /// Returns the number of queues in a virtual host.
    pub fn queue_count_of(&self, vhost: &str) -> usize {
        self.find_vhost(vhost)
            .map_or(0, |number| self.vhosts[number].queues.len())
    }

    /// Returns the number of exchanges in a virtual host.
    pub fn exchange_count_of(&self, vhost: &str) -> usize {
        self.find_vhost(vhost)
            .map_or(0, |number| self.vhosts[number].exchanges.len())
    }
}
