//! Topic permissions, which restrict the routing keys that a user may use with a topic exchange.
//!
//! The table stores them and sessions enforce them. They are deleted with their user or virtual
//! host. As in RabbitMQ, they survive deleting and redeclaring the exchange.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::table::Table;
use crate::table::accounts::Account;
use std::collections::BTreeSet;
use warren_model::Refusal;
use warren_model::command::TopicPermission;

impl Table {
    pub(crate) fn set_topic_permission(
        &mut self,
        permission: &TopicPermission,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let TopicPermission { user, vhost, .. } = permission;
        self.vhost(vhost)?;
        let key = record::topic_permission_key(permission);
        let value = record::topic_permission_value(permission);
        let before = self.accounts.grant_topic(permission.clone())?;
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
        let revoked = self.accounts.revoke_topics(user, |granted| {
            granted.vhost == vhost && exchange.is_none_or(|exchange| granted.exchange == exchange)
        });
        for granted in &revoked {
            self.erase_topic_permission(granted, applied);
        }
        if !revoked.is_empty() {
            let name = user.to_owned();
            applied.events.push(TableEvent::UserChanged { name });
        }
        Ok(())
    }

    /// Removes the topic permissions in a virtual host that is being deleted.
    pub(crate) fn erase_topic_permissions_in(&mut self, vhost: &str, applied: &mut ApplyOutput) {
        let is_revoked = |granted: &TopicPermission| granted.vhost == vhost;
        let all = self
            .topic_permissions()
            .filter(|granted| is_revoked(granted));
        let users: BTreeSet<String> = all.map(|granted| granted.user.clone()).collect();
        for user in users {
            for granted in self.accounts.revoke_topics(&user, is_revoked) {
                self.erase_topic_permission(&granted, applied);
            }
        }
    }

    pub(crate) fn erase_topic_permission(
        &mut self,
        granted: &TopicPermission,
        applied: &mut ApplyOutput,
    ) {
        let key = record::topic_permission_key(granted);
        self.erase(applied, key, &record::topic_permission_value(granted));
    }

    pub(crate) fn topic_permission_records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        self.topic_permissions().map(|permission| {
            let key = record::topic_permission_key(permission);
            (key, record::topic_permission_value(permission))
        })
    }

    /// All topic permissions, by user, virtual host and exchange.
    pub fn topic_permissions(&self) -> impl Iterator<Item = &TopicPermission> {
        self.accounts.iter().flat_map(Account::topic_permissions)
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
        self.accounts
            .get(user)?
            .topic_permissions()
            .find(|permission| permission.vhost == vhost && permission.exchange == exchange)
    }
}
