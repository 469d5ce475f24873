//! This cluster's queues, and the records that mark some of them as copies of the source's queues.
//!
//! A record is a parameter of the component [`COMPONENT`] with the queue's name. The queue does not
//! expire while it exists. Its value says whether the migration has created the queue, because only
//! such a queue may be deleted as an orphan.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use warren_model::link::MIGRATION_OPTIONS;

use super::links::Links;
use super::{delete, list_in_vhost, setting, text};
use crate::client::{Client, segment};
use crate::failure::Failure;

pub(super) const COMPONENT: &str = "migrating-queue";
const COLUMNS: &str = "vhost,name,messages,consumers,policy,auto_delete,exclusive,arguments,effective_policy_definition,message_stats";

/// A queue's virtual host and name.
pub(super) type QueueName = (String, String);

pub(super) fn name_of(row: &Value) -> QueueName {
    (text(row, "vhost").to_owned(), text(row, "name").to_owned())
}

/// The queues and records of the selected virtual hosts.
pub(super) struct Copies {
    queues: BTreeMap<QueueName, Value>,
    /// For each record, whether the migration has created the queue.
    records: BTreeMap<QueueName, bool>,
}

impl Copies {
    pub(super) fn read(
        client: &Client,
        only: Option<&str>,
        links: &Links,
    ) -> Result<Self, Failure> {
        let path = format!("/api/parameters/{COMPONENT}");
        let mut records = list_in_vhost(client, &path, &[], only)?;
        records.retain(|row| row["name"] != MIGRATION_OPTIONS);
        let queues = list_in_vhost(client, "/api/queues", &[("columns", COLUMNS)], only)?;
        Ok(Self::new(queues, &records, |vhost| links.exist_in(vhost)))
    }

    fn new(queues: Vec<Value>, records: &[Value], has_links: impl Fn(&str) -> bool) -> Self {
        let stored = |row: &Value| (name_of(row), row["value"]["created"] == true);
        let mut all: BTreeMap<_, _> = records.iter().map(stored).collect();
        // Earlier releases wrote no records, and copied auto-delete queues too.
        let recorded: Vec<&str> = records.iter().map(|row| text(row, "vhost")).collect();
        let is_earlier_copy = |row: &&Value| {
            let vhost = text(row, "vhost");
            let is_unused =
                row["auto_delete"] == true && row["exclusive"] != true && row["consumers"] == 0;
            is_unused && has_links(vhost) && !recorded.contains(&vhost)
        };
        all.extend(
            queues
                .iter()
                .filter(is_earlier_copy)
                .map(|row| (name_of(row), true)),
        );
        Self {
            queues: queues.into_iter().map(|row| (name_of(&row), row)).collect(),
            records: all,
        }
    }

    pub(super) fn get(&self, name: &QueueName) -> Option<&Value> {
        self.queues.get(name)
    }

    /// Returns the queues that the migration has created, and that still exist.
    pub(super) fn created(&self) -> impl Iterator<Item = (&QueueName, &Value)> {
        self.queues
            .iter()
            .filter(|(name, _)| self.records.get(*name) == Some(&true))
    }

    /// Returns the definitions of all records, including new ones for the source's `queues`.
    pub(super) fn definitions(&self, queues: impl Iterator<Item = QueueName>) -> Vec<Value> {
        let mut records = self.records.clone();
        for name in queues {
            let is_new = !self.queues.contains_key(&name);
            *records.entry(name).or_default() |= is_new;
        }
        let definition = |((vhost, name), created): (QueueName, bool)| json!({"component": COMPONENT, "vhost": vhost, "name": name, "value": {"created": created}});
        records.into_iter().map(definition).collect()
    }

    /// Returns the copies that have messages and no consumers, and would expire without a record.
    pub(super) fn at_risk_of_expiry(&self) -> Vec<&QueueName> {
        let is_at_risk = |row: &Value| {
            !setting(row, "expires").is_null()
                && row["messages"] != 0
                && row["consumers"].as_u64().unwrap_or(0) == 0
        };
        self.records
            .keys()
            .filter(|name| self.get(name).is_some_and(is_at_risk))
            .collect()
    }

    /// Removes the records, except for those in `kept`.
    pub(super) fn release(&self, client: &Client, kept: &[&QueueName]) -> Result<(), Failure> {
        for (vhost, name) in self.records.keys().filter(|name| !kept.contains(name)) {
            let (vhost, name) = (segment(vhost), segment(name));
            delete(
                client,
                &format!("/api/parameters/{COMPONENT}/{vhost}/{name}"),
                &[],
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created(copies: &Copies) -> Vec<&str> {
        copies
            .created()
            .map(|((_, name), _)| name.as_str())
            .collect()
    }

    #[test]
    fn only_queues_that_did_not_exist_count_as_created() {
        let row = |name| json!({"vhost": "/", "name": name});
        let before = Copies::new(vec![row("old")], &[], |_| false);
        let records =
            before.definitions(["old", "new"].into_iter().map(|name| name_of(&row(name))));
        let after = Copies::new(vec![row("old"), row("new")], &records, |_| true);
        assert_eq!(created(&after), ["new"]);
        assert_eq!(
            after.definitions(std::iter::once(name_of(&row("new")))),
            records
        );
    }

    #[test]
    fn unused_auto_delete_queues_are_copies_only_in_a_migration_without_records() {
        let row = |name, consumers| json!({"vhost": "/", "name": name, "auto_delete": true, "consumers": consumers});
        let queues = || vec![row("unused", 0), row("used", 1)];
        assert_eq!(created(&Copies::new(queues(), &[], |_| true)), ["unused"]);
        assert!(created(&Copies::new(queues(), &[], |_| false)).is_empty());
        let record = json!({"vhost": "/", "name": "other"});
        assert!(created(&Copies::new(queues(), &[record], |_| true)).is_empty());
    }
}
