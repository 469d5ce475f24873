//! The definitions that a migration copies, and the report of what does not carry over.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::links::{federates_exchanges_widely, is_own};
use super::progress::QueueKind;
use super::source::{AmqpAddress, Source};
use super::{import, items, text};
use crate::client::{Client, shell_quote};
use crate::commands::definitions::{format_without_effect, import_summary, rewrite_ignore_hint};
use crate::failure::Failure;
use crate::output;

/// The source's definitions, reduced to those that this cluster should import.
pub(super) struct DefinitionsCopy<'a> {
    definitions: Value,
    ignore: Option<&'a str>,
    /// The user that `warrenctl` is logged in as, if the source has a user of that name.
    kept_user: Option<String>,
}

impl<'a> DefinitionsCopy<'a> {
    pub(super) fn read(
        client: &Client,
        source: &Source<'_>,
        ignore: Option<&'a str>,
    ) -> Result<Self, Failure> {
        let login = client.get("/api/whoami", &[])?;
        let login = text(&login, "name");
        let mut definitions = source.get("/api/definitions")?;
        let has_login = items(&definitions, "users").any(|user| user["name"] == login);
        check_access(&definitions, source)?;
        select(&mut definitions, source.vhost(), login);
        Ok(Self {
            definitions,
            ignore,
            kept_user: has_login.then(|| login.to_owned()),
        })
    }

    /// Validates the definitions, and returns the report of a dry run.
    pub(super) fn preview(&self, client: &Client) -> Result<Value, Failure> {
        self.post(client, "dry_run")
    }

    /// Imports the definitions, and returns the import's report.
    pub(super) fn import(&self, client: &Client) -> Result<Value, Failure> {
        self.post(client, "report")
    }

    fn post(&self, client: &Client, mode: &str) -> Result<Value, Failure> {
        let mut query = vec![(mode, "true")];
        query.extend(self.ignore.map(|kinds| ("ignore", kinds)));
        import(client, &self.definitions, &query).map_err(rewrite_ignore_hint)
    }

    /// Extends the import's `preview` by what only the running source shows.
    pub(super) fn report(
        &self,
        source: &Source<'_>,
        address: &AmqpAddress,
        preview: &Value,
    ) -> Result<Value, Failure> {
        let (queues, connections) = (source.list("queues")?, source.list("connections")?);
        let mut notes = queue_notes(&queues);
        notes.extend(routing_notes(&self.definitions));
        notes.extend(protocol_notes(&connections));
        notes.extend(self.kept_user.iter().map(|user| {
            format!("user '{user}' keeps its Warren password, tags and permissions, because this command logs in with it")
        }));
        let linked = (queues.iter()).filter(|queue| QueueKind::of(queue) == QueueKind::Linkable);
        let messages = linked
            .clone()
            .filter_map(|queue| queue["messages"].as_u64());
        Ok(json!({
            "source": source.description(),
            "amqp": address.redacted(),
            "queues": linked.count(),
            "messages": messages.sum::<u64>(),
            "definitions": preview,
            "notes": notes,
        }))
    }
}

/// Formats the result of [`DefinitionsCopy::report`].
pub(super) fn format_report(report: &Value) -> String {
    let count = |key: &str, noun| output::count(report[key].as_u64().unwrap_or(0) as usize, noun);
    let mut lines = format!(
        "Source:       {}\nDefinitions:  {}\nLinks:        {} with {}, through {}\n",
        text(report, "source"),
        import_summary(&report["definitions"]),
        count("queues", "queue"),
        count("messages", "message"),
        text(report, "amqp"),
    );
    let skipped = format_without_effect(&report["definitions"]);
    let notes = items(report, "notes").filter_map(Value::as_str);
    let notes: String = notes.map(|note| output::wrap("  - ", note)).collect();
    for (heading, section) in [
        ("Skipped, paused or without effect", skipped),
        ("Needs your attention", notes),
    ] {
        if !section.is_empty() {
            lines += &format!("\n{heading}:\n{section}");
        }
    }
    lines
}

/// Fails if the source's definitions show that links could not log in to a virtual host with queues.
fn check_access(definitions: &Value, source: &Source<'_>) -> Result<(), Failure> {
    let user = source.user();
    // The permissions of a user from another backend, such as LDAP, are not in the definitions.
    if !items(definitions, "users").any(|row| row["name"] == user) {
        return Ok(());
    }
    let granted = items(definitions, "permissions").filter(|row| row["user"] == user);
    let granted: BTreeSet<&str> = granted.map(|row| text(row, "vhost")).collect();
    let vhosts = items(definitions, "queues").map(|queue| text(queue, "vhost"));
    let mut vhosts = vhosts.filter(|vhost| source.vhost().is_none_or(|only| only == *vhost));
    match vhosts.find(|vhost| !granted.contains(vhost)) {
        None => Ok(()),
        Some(vhost) => Err(Failure::NoPermission(format!(
            "RabbitMQ's user '{user}' has no access to vhost '{vhost}'; grant it with `rabbitmqctl set_permissions -p {} {} '.*' '.*' '.*'`",
            shell_quote(vhost),
            shell_quote(user)
        ))),
    }
}

/// Removes the definitions that must not be copied, and those of virtual hosts other than `only`.
fn select(definitions: &mut Value, only: Option<&str>, login: &str) {
    for (kind, rows) in definitions.as_object_mut().into_iter().flatten() {
        let Some(rows) = rows.as_array_mut() else {
            continue;
        };
        let vhost_key = if kind == "vhosts" { "name" } else { "vhost" };
        rows.retain(|row| {
            let vhost = row[vhost_key].as_str();
            let is_selected = only.zip(vhost).is_none_or(|(only, vhost)| only == vhost);
            let is_excluded = match kind.as_str() {
                // Changing the login would lock out this command, and any attempt to resume it.
                "users" => row["name"] == login,
                "permissions" | "topic_permissions" => row["user"] == login,
                // Federation tells clusters apart by their names.
                "global_parameters" => row["name"] == "cluster_name",
                "policies" | "parameters" => is_own(text(row, "name")),
                _ => false,
            };
            is_selected && !is_excluded
        });
    }
}

fn queue_notes(queues: &[Value]) -> Vec<String> {
    let (mut notes, mut temporary) = (Vec::new(), BTreeMap::<&str, usize>::new());
    for queue in queues {
        let (vhost, name) = (text(queue, "vhost"), text(queue, "name"));
        match QueueKind::of(queue) {
            QueueKind::Linkable => {}
            QueueKind::Temporary => *temporary.entry(vhost).or_default() += 1,
            QueueKind::Stream => notes.push(format!(
                "the messages of stream '{name}' in vhost '{vhost}' are not copied"
            )),
        }
    }
    notes.extend(temporary.into_iter().map(|(vhost, count)| {
        format!(
            "vhost '{vhost}' has {} (exclusive, auto-delete or internal), which cannot be linked; move such consumers together with their publishers",
            output::count(count, "temporary queue")
        )
    }));
    notes
}

fn routing_notes(definitions: &Value) -> Vec<String> {
    let exchanges = items(definitions, "exchanges").filter_map(|exchange| {
        let note = match text(exchange, "type") {
            "x-consistent-hash" | "x-modulus-hash" => {
                "may map keys to other queues than on RabbitMQ; to keep their order, empty its queues before its publishers move"
            }
            "x-delayed-message" => {
                "may hold delayed messages that no queue counts; wait for the longest delay before you finish"
            }
            _ => return None,
        };
        let (vhost, name) = (text(exchange, "vhost"), text(exchange, "name"));
        Some(format!("exchange '{name}' in vhost '{vhost}' {note}"))
    });
    let policies =
        items(definitions, "policies").filter(|policy| federates_exchanges_widely(policy));
    let policies = policies.map(|policy| {
        format!(
            "policy '{}' in vhost '{}' could federate exchanges with any new upstream, so the queues there are linked only by `warrenctl migrate drain`",
            text(policy, "name"),
            text(policy, "vhost")
        )
    });
    exchanges.chain(policies).collect()
}

fn protocol_notes(connections: &[Value]) -> Vec<String> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for protocol in connections.iter().map(|row| text(row, "protocol")) {
        // RabbitMQ's own shovels and links report `Direct 0-9-1`.
        if !protocol.is_empty() && !protocol.ends_with("0-9-1") && protocol != "stream" {
            *counts.entry(protocol).or_default() += 1;
        }
    }
    let note = |(protocol, count)| {
        let connections = output::count(count, "connection");
        format!("Warren does not support {protocol}, the protocol of {connections}")
    };
    counts.into_iter().map(note).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_protocols_are_counted() {
        let protocols = ["AMQP 0-9-1", "MQTT 3.1.1", "Direct 0-9-1", "MQTT 3.1.1"];
        assert_eq!(
            protocol_notes(&protocols.map(|protocol| json!({"protocol": protocol}))),
            ["Warren does not support MQTT 3.1.1, the protocol of 2 connections"]
        );
    }
}
