//! The definitions that a migration copies, and the report of what does not carry over.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_api_types::definitions::ImportReport;
use warren_api_types::migration::MigrationPreview;
use warren_model::global_parameter::CLUSTER_NAME;

use super::copies::{COMPONENT, Copies, name_of};
use super::links::is_own;
use super::routes::Routes;
use super::source::Source;
use super::topology::{Object, QueueKind, Topology};
use super::{import, items, notes, text};
use crate::client::{Client, Typed, shell_quote};
use crate::commands::definitions::{
    format_without_effect, import_summary, parse_report, rewrite_ignore_hint,
};
use crate::failure::Failure;
use crate::output;

/// The source's definitions, reduced to those that this cluster should import.
pub(super) struct DefinitionsCopy<'a> {
    definitions: Value,
    topology: Topology,
    ignore: Option<&'a str>,
    /// The user that `warrenctl` is logged in as, if the source has a user of that name.
    kept_user: Option<String>,
}

impl<'a> DefinitionsCopy<'a> {
    pub(super) fn read(
        client: &Client,
        source: &Source,
        ignore: Option<&'a str>,
    ) -> Result<Self, Failure> {
        let login = client.get("/api/whoami", &[])?;
        let login = text(&login, "name");
        let mut definitions = source.get("/api/definitions")?;
        let has_login = items(&definitions, "users").any(|user| user["name"] == login);
        check_access(&definitions, source)?;
        let topology = Topology::read(source)?;
        select(
            &mut definitions,
            source.vhost(),
            login,
            &topology.temporary_objects(),
        );
        Ok(Self {
            definitions,
            topology,
            ignore,
            kept_user: has_login.then(|| login.to_owned()),
        })
    }

    /// Validates the definitions, and returns the report of a dry run.
    pub(super) fn preview(&self, client: &Client) -> Result<Typed<ImportReport>, Failure> {
        let mut query = vec![("dry_run", "true")];
        query.extend(self.ignore.map(|kinds| ("ignore", kinds)));
        parse_report(import(client, &self.definitions, &query).map_err(rewrite_ignore_hint)?)
    }

    /// Imports the definitions. The records of the queues are part of the same change, so that no
    /// copy can expire before it has one.
    pub(super) fn import(self, client: &Client, copies: &Copies) -> Result<(), Failure> {
        let mut definitions = self.definitions;
        if let Some(lists) = definitions.as_object_mut() {
            let ignored: Vec<&str> = self.ignore.unwrap_or_default().split(',').collect();
            lists.retain(|kind, _| !ignored.contains(&kind.as_str()));
        }
        let records = copies.definitions(items(&definitions, "queues").map(name_of));
        definitions["parameters"] = items(&definitions, "parameters")
            .cloned()
            .chain(records)
            .collect();
        import(client, &definitions, &[])
            .map(drop)
            .map_err(rewrite_ignore_hint)
    }

    /// Extends the import's `preview` by the facts that only the running brokers show.
    pub(super) fn report(
        &self,
        client: &Client,
        source: &Source,
        routes: &Routes,
        preview: &Value,
    ) -> Result<MigrationPreview, Failure> {
        let message_max = client.get("/api/overview", &[])?["message_bytes_max"].as_u64();
        let mut notes = notes::collect(source, &self.topology, &self.definitions, message_max)?;
        notes.extend(notes::conversions(source, &self.topology, routes));
        notes.extend(self.kept_user.iter().map(|user| {
            format!("user '{user}' keeps its Warren password, tags and permissions, because this command logs in with it")
        }));
        let linked = self
            .topology
            .queues
            .iter()
            .filter(|queue| QueueKind::of(queue) == QueueKind::Linkable);
        let messages = linked
            .clone()
            .filter_map(|queue| queue["messages"].as_u64());
        Ok(MigrationPreview {
            source: source.description(),
            amqp: routes.describe(),
            messages: messages.sum(),
            queues: linked.count(),
            definitions: preview.clone(),
            notes,
        })
    }
}

/// Formats the result of [`DefinitionsCopy::report`], and the import's report that it contains.
pub(super) fn format_report(report: &MigrationPreview, import: &ImportReport) -> String {
    let mut lines = format!(
        "Source:       {}\nDefinitions:  {}\nLinks:        {} with {}, through {}\n",
        report.source,
        import_summary(import),
        output::count(report.queues, "queue"),
        output::count(report.messages as usize, "message"),
        report.amqp,
    );
    let skipped = format_without_effect(import);
    let notes = report.notes.iter().map(|note| output::wrap("  - ", note));
    let notes: String = notes.collect();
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
fn check_access(definitions: &Value, source: &Source) -> Result<(), Failure> {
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
fn select(
    definitions: &mut Value,
    only: Option<&str>,
    login: &str,
    temporary: &BTreeSet<Object<'_>>,
) {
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
                "global_parameters" => row["name"] == CLUSTER_NAME,
                "policies" | "parameters" => {
                    is_own(text(row, "name")) || row["component"] == COMPONENT
                }
                // No client would use these copies, so nothing would delete them.
                "queues" => QueueKind::of(row) == QueueKind::Temporary,
                "exchanges" => temporary.contains(&Object::exchange(row)),
                "bindings" => Object::ends(row).iter().any(|end| temporary.contains(end)),
                _ => false,
            };
            is_selected && !is_excluded
        });
    }
}
