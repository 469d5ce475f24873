//! Topic permissions, which restrict the routing keys that a user may use with a topic exchange.
//!
//! The table stores them and sessions enforce them. They are deleted with their user or virtual
//! host. As in RabbitMQ, they survive deleting and redeclaring the exchange.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::table::Table;
use std::collections::BTreeMap;
use warren_model::Refusal;
use warren_model::command::TopicPermission;

/// A user's topic permissions by virtual host and exchange.
pub(crate) type UserTopicPermissions = BTreeMap<(String, String), TopicPermission>;

impl Table {
    pub(crate) fn set_topic_permission(
        &mut self,
        permission: &TopicPermission,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let TopicPermission { user, vhost, .. } = permission;
        self.vhost(vhost)?;
        if !self.users.contains_key(user) {
            return Err(Refusal::not_found(format!("no user '{user}'")));
        }
        let key = record::topic_permission_key(permission);
        let value = record::topic_permission_value(permission);
        let user_permissions = self.topic_permissions.entry(user.clone()).or_default();
        let name = (vhost.clone(), permission.exchange.clone());
        let before = user_permissions.insert(name, permission.clone());
        if before.as_ref() == Some(permission) {
            return Ok(());
        }
        let before = before.as_ref().map(record::topic_permission_value);
        self.update_record(applied, key, before, Some(value));
        applied
            .events
            .push(TableEvent::UserChanged { name: user.clone() });
        Ok(())
    }

    pub(crate) fn clear_topic_permissions(
        &mut self,
        user: &str,
        vhost: &str,
        exchange: Option<&str>,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let should_remove = |permission: &TopicPermission| {
            permission.user == user
                && permission.vhost == vhost
                && exchange.is_none_or(|exchange| permission.exchange == exchange)
        };
        if self.remove_topic_permissions(should_remove, applied) {
            let name = user.to_owned();
            applied.events.push(TableEvent::UserChanged { name });
        }
        Ok(())
    }

    /// Removes the topic permissions of a user or virtual host that is being deleted.
    pub(crate) fn drop_topic_permissions(
        &mut self,
        user: Option<&str>,
        vhost: Option<&str>,
        applied: &mut ApplyOutput,
    ) {
        let should_remove = |permission: &TopicPermission| {
            user.is_none_or(|user| permission.user == user)
                && vhost.is_none_or(|vhost| permission.vhost == vhost)
        };
        self.remove_topic_permissions(should_remove, applied);
    }

    /// Removes the matching permissions and returns whether there were any.
    fn remove_topic_permissions(
        &mut self,
        should_remove: impl Fn(&TopicPermission) -> bool,
        applied: &mut ApplyOutput,
    ) -> bool {
        let all = self.topic_permissions.values().flat_map(BTreeMap::values);
        let removed: Vec<TopicPermission> = all.filter(|p| should_remove(p)).cloned().collect();
        for permission in &removed {
            let TopicPermission { user, vhost, .. } = permission;
            if let Some(user_permissions) = self.topic_permissions.get_mut(user) {
                user_permissions.remove(&(vhost.clone(), permission.exchange.clone()));
                if user_permissions.is_empty() {
                    self.topic_permissions.remove(user);
                }
            }
            let key = record::topic_permission_key(permission);
            self.erase(applied, key, &record::topic_permission_value(permission));
        }
        !removed.is_empty()
    }

    /// Loads a stored permission and returns whether it is a duplicate.
    pub(crate) fn load_topic_permission(&mut self, permission: TopicPermission) -> bool {
        let name = (permission.vhost.clone(), permission.exchange.clone());
        let user_permissions = self.topic_permissions.entry(permission.user.clone());
        user_permissions
            .or_default()
            .insert(name, permission)
            .is_some()
    }

    pub(crate) fn topic_permission_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.topic_permissions().map(|permission| {
            let key = record::topic_permission_key(permission);
            (key, record::topic_permission_value(permission))
        })
    }

    /// All topic permissions, by user, virtual host and exchange.
    pub fn topic_permissions(&self) -> impl Iterator<Item = &TopicPermission> {
        self.topic_permissions.values().flat_map(BTreeMap::values)
    }

    /// Returns the user's topic permission for an exchange, if there is one.
    pub fn topic_permission(
        &self,
        user: &str,
        vhost: &str,
        exchange: &str,
    ) -> Option<&TopicPermission> {
        // A linear scan is enough: users have few topic permissions, and this runs once per cached
        // route.
        let user_permissions = self.topic_permissions.get(user)?.values();
        user_permissions
            .into_iter()
            .find(|permission| permission.vhost == vhost && permission.exchange == exchange)
    }
}
