//! Applies the commands that manage users and their permissions.

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record;
use crate::table::Table;
use warren_model::Refusal;
use warren_model::command::{Permission, User};

impl Table {
    pub(crate) fn put_user(
        &mut self,
        user: &User,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let before = self.accounts.put_user(user.clone());
        if before.as_ref() == Some(user) {
            return Ok(());
        }
        let (key, value) = (record::user_key(&user.name), record::user_value(user));
        let before = before.as_ref().map(record::user_value);
        self.update_record(applied, key, before, Some(value));
        applied.events.push(TableEvent::UserChanged {
            name: user.name.clone(),
        });
        Ok(())
    }

    pub(crate) fn delete_user(
        &mut self,
        name: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let Some(account) = self.accounts.remove(name) else {
            return Ok(());
        };
        let value = record::user_value(account.user());
        self.erase(applied, record::user_key(name), &value);
        for granted in account.permissions() {
            let key = record::permission_key(name, &granted.vhost);
            self.erase(applied, key, &record::permission_value(granted));
        }
        for granted in account.topic_permissions() {
            self.erase_topic_permission(granted, applied);
        }
        if let Some(limits) = account.limits() {
            let key = record::user_limits_key(name);
            self.erase(applied, key, &record::user_limits_value(limits));
        }
        applied.events.push(TableEvent::UserDeleted {
            name: name.to_owned(),
        });
        Ok(())
    }

    pub(crate) fn set_permission(
        &mut self,
        permission: &Permission,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        self.vhost(&permission.vhost)?;
        let before = self.accounts.grant(permission.clone())?;
        if before.as_ref() == Some(permission) {
            return Ok(());
        }
        let key = record::permission_key(&permission.user, &permission.vhost);
        let before = before.as_ref().map(record::permission_value);
        self.update_record(
            applied,
            key,
            before,
            Some(record::permission_value(permission)),
        );
        applied.events.push(TableEvent::UserChanged {
            name: permission.user.clone(),
        });
        Ok(())
    }

    pub(crate) fn clear_permission(
        &mut self,
        user: &str,
        vhost: &str,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        if let Some(before) = self.accounts.revoke(user, vhost) {
            let key = record::permission_key(user, vhost);
            self.erase(applied, key, &record::permission_value(&before));
            applied.events.push(TableEvent::UserChanged {
                name: user.to_owned(),
            });
        }
        Ok(())
    }
}
