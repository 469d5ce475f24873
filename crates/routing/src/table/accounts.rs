//! The users of the routing table, each with its permissions and limits.
//!
//! Invariant: permissions and limits exist only for an existing user, and go with that user.

use crate::vhost::limits::Limits;
use std::collections::BTreeMap;
use warren_model::Refusal;
use warren_model::command::{Permission, TopicPermission, User, UserLimit};

/// All accounts, by user name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Accounts {
    by_name: BTreeMap<String, Account>,
    /// The number of accounts that have a limit.
    limited: usize,
}

/// A user and everything that belongs to it.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    user: User,
    /// By virtual host.
    permissions: BTreeMap<String, Permission>,
    /// By virtual host and exchange.
    topic_permissions: BTreeMap<(String, String), TopicPermission>,
    limits: Limits<UserLimit>,
}

impl Accounts {
    pub(crate) fn get(&self, name: &str) -> Option<&Account> {
        self.by_name.get(name)
    }

    /// Returns the accounts in the order of their names.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Account> {
        self.by_name.values()
    }

    pub(crate) fn has_limits(&self) -> bool {
        self.limited > 0
    }

    /// Creates an account, or replaces its user and returns the previous one.
    pub(crate) fn put_user(&mut self, user: User) -> Option<User> {
        if let Some(account) = self.by_name.get_mut(&user.name) {
            return Some(std::mem::replace(&mut account.user, user));
        }
        let account = Account {
            user,
            permissions: BTreeMap::new(),
            topic_permissions: BTreeMap::new(),
            limits: Limits::new(),
        };
        self.by_name.insert(account.user.name.clone(), account);
        None
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Account> {
        let account = self.by_name.remove(name)?;
        self.limited -= usize::from(!account.limits.is_empty());
        Some(account)
    }

    /// Sets a permission, and returns the one that it replaces.
    pub(crate) fn grant(&mut self, granted: Permission) -> Result<Option<Permission>, Refusal> {
        let account = self.existing(&granted.user)?;
        Ok(account.permissions.insert(granted.vhost.clone(), granted))
    }

    pub(crate) fn revoke(&mut self, user: &str, vhost: &str) -> Option<Permission> {
        self.by_name.get_mut(user)?.permissions.remove(vhost)
    }

    /// Sets a topic permission, and returns the one that it replaces.
    pub(crate) fn grant_topic(
        &mut self,
        granted: TopicPermission,
    ) -> Result<Option<TopicPermission>, Refusal> {
        let key = (granted.vhost.clone(), granted.exchange.clone());
        let account = self.existing(&granted.user)?;
        Ok(account.topic_permissions.insert(key, granted))
    }

    /// Removes and returns the topic permissions of `user` for which `is_revoked` holds.
    pub(crate) fn revoke_topics(
        &mut self,
        user: &str,
        is_revoked: impl Fn(&TopicPermission) -> bool,
    ) -> Vec<TopicPermission> {
        let Some(account) = self.by_name.get_mut(user) else {
            return Vec::new();
        };
        let all = &mut account.topic_permissions;
        let revoked = all.extract_if(.., |_, granted| is_revoked(granted));
        revoked.map(|(_, granted)| granted).collect()
    }

    /// Replaces all limits of a user, and returns the previous ones.
    pub(crate) fn set_limits(
        &mut self,
        user: &str,
        limits: Limits<UserLimit>,
    ) -> Result<Limits<UserLimit>, Refusal> {
        let is_limited = !limits.is_empty();
        let before = std::mem::replace(&mut self.existing(user)?.limits, limits);
        self.limited = self.limited + usize::from(is_limited) - usize::from(!before.is_empty());
        debug_assert!(self.limited <= self.by_name.len());
        Ok(before)
    }

    fn existing(&mut self, user: &str) -> Result<&mut Account, Refusal> {
        let account = self.by_name.get_mut(user);
        account.ok_or_else(|| Refusal::not_found(format!("no user '{user}'")))
    }
}

impl Account {
    pub(crate) fn user(&self) -> &User {
        &self.user
    }

    pub(crate) fn permission(&self, vhost: &str) -> Option<&Permission> {
        self.permissions.get(vhost)
    }

    pub(crate) fn permissions(&self) -> impl Iterator<Item = &Permission> {
        self.permissions.values()
    }

    pub(crate) fn topic_permissions(&self) -> impl Iterator<Item = &TopicPermission> {
        self.topic_permissions.values()
    }

    /// Returns the limits, unless there are none.
    pub(crate) fn limits(&self) -> Option<&Limits<UserLimit>> {
        Some(&self.limits).filter(|limits| !limits.is_empty())
    }
}
