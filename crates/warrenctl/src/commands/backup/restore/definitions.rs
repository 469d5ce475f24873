//! Imports a backup's definitions in stages, each split into documents that are far below the limits
//! of an import. A stage takes one pass over the file.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use warren_api_types::definitions::{ImportReport, ObjectCounts, WithoutEffect};
use warren_api_types::preview::QueueLoss;
use warren_backup::{List, Row};

use super::api::{RestoreApi, Step};
use super::source::Source;
use crate::client::{Method, Request};
use crate::commands::definitions::parse_report;
use crate::failure::Failure;

/// An import is one log entry, which delays all other changes, and needs 12 times its size to parse.
const DOCUMENT_BYTES: usize = 1 << 20;
const LIMITS_COMPONENT: &str = "vhost-limits";

/// Definitions that depend only on those of earlier stages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Vhosts,
    /// Policies precede the queues, because they can select a queue's shard.
    Policies,
    /// Exchanges and queues.
    Objects,
    Bindings,
    /// Includes the limits, which could refuse queues.
    Parameters,
    Users,
    Permissions,
}

impl Stage {
    pub(super) const ALL: [Self; 7] = [
        Self::Vhosts,
        Self::Policies,
        Self::Objects,
        Self::Bindings,
        Self::Parameters,
        Self::Users,
        Self::Permissions,
    ];

    pub(super) fn of(list: List, row: &Row) -> Self {
        match list {
            List::Vhosts => Self::Vhosts,
            List::Policies => Self::Policies,
            List::Parameters if row.component == "operator_policy" => Self::Policies,
            List::Exchanges | List::Queues => Self::Objects,
            List::Bindings => Self::Bindings,
            List::Parameters | List::GlobalParameters => Self::Parameters,
            List::Users => Self::Users,
            List::Permissions | List::TopicPermissions => Self::Permissions,
        }
    }
}

/// The body of one import.
#[derive(Default)]
pub(super) struct Document {
    lists: BTreeMap<List, Vec<String>>,
    pub(super) bytes: usize,
    /// The virtual hosts and users that the rows refer to.
    required: BTreeSet<(List, String)>,
}

impl Document {
    pub(super) fn push(&mut self, list: List, row: &Row) {
        self.bytes += row.json.get().len();
        self.lists
            .entry(list)
            .or_default()
            .push(row.json.to_string());
        for (list, name) in [(List::Vhosts, &row.vhost), (List::Users, &row.user)] {
            self.required
                .extend((!name.is_empty()).then(|| (list, name.clone())));
        }
    }

    /// Adds a virtual host's rows of `settings`.
    pub(super) fn push_settings(&mut self, vhost: &str, settings: &RowsByVhost) {
        for (list, row) in settings.get(vhost).into_iter().flatten() {
            self.push(*list, row);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= DOCUMENT_BYTES
    }

    /// Adds placeholders for the objects of earlier stages, which a dry run has not created.
    fn add_placeholders(&mut self) {
        for (list, name) in &self.required {
            let row = match *list == List::Users {
                true => json!({"name": name, "password_hash": "", "tags": []}),
                false => json!({"name": name}),
            };
            self.lists.entry(*list).or_default().push(row.to_string());
        }
    }

    /// Adds a parameter that leaves a virtual host without limits.
    fn clear_limits(&mut self, vhost: &str) {
        let row =
            json!({"vhost": vhost, "component": LIMITS_COMPONENT, "name": "limits", "value": {}});
        let parameters = self.lists.entry(List::Parameters).or_default();
        parameters.push(row.to_string());
    }

    pub(super) fn to_json(&self) -> String {
        let lists = self
            .lists
            .iter()
            .map(|(list, rows)| format!(",{}:[{}]", json!(list), rows.join(",")));
        // The version marks an export, whose arguments an import does not translate.
        format!(r#"{{"rabbit_version":""{}}}"#, lists.collect::<String>())
    }
}

pub(super) struct Importer<'a> {
    source: &'a Source,
    api: &'a RestoreApi<'a>,
    /// The cluster's users, if the restore brings none. Only they can get permissions.
    existing_users: Option<BTreeSet<String>>,
    withheld_user: Option<&'a str>,
    /// The new virtual hosts that have their own limits. Those come last, so the cluster's default limits
    /// must not apply meanwhile.
    without_defaults: BTreeSet<String>,
}

/// Definitions by their virtual host.
pub(super) type RowsByVhost = BTreeMap<String, Vec<(List, Row)>>;

impl<'a> Importer<'a> {
    pub(super) fn new(source: &'a Source, api: &'a RestoreApi<'a>) -> Result<Self, Failure> {
        let names = |path| {
            let rows = api.send(Request::new(Method::Get, path), None)?;
            let rows = rows.as_array().into_iter().flatten();
            let names = rows.filter_map(|row| row["name"].as_str());
            Ok::<_, Failure>(BTreeSet::from_iter(names.map(str::to_owned)))
        };
        let has_no_users = source.scope.vhost.is_some();
        let existing_users = has_no_users.then(|| names("/api/users")).transpose()?;
        let mut without_defaults = BTreeSet::new();
        source.read_definitions(&mut |list, row| {
            if list == List::Parameters && row.component == LIMITS_COMPONENT {
                without_defaults.insert(row.vhost);
            }
            Ok(())
        })?;
        if !without_defaults.is_empty() {
            without_defaults = &without_defaults - &names("/api/vhosts")?;
        }
        Ok(Self {
            source,
            api,
            existing_users,
            withheld_user: None,
            without_defaults,
        })
    }

    /// Leaves an existing user out of the imports, and returns a document with only that user.
    pub(super) fn withhold_user(&mut self, name: &'a str) -> Result<String, Failure> {
        self.withheld_user = Some(name);
        let mut document = Document::default();
        self.source.read_definitions(&mut |list, row| {
            if list == List::Users && row.name == name {
                document.push(list, &row);
            }
            Ok(())
        })?;
        Ok(document.to_json())
    }

    /// Imports a stage, and adds its effects to `total`.
    pub(super) fn import(&self, stage: Stage, total: &mut ImportReport) -> Result<(), Failure> {
        self.send_stage(stage, total, &|document| {
            self.post(&document, &[("report", "true")])
        })
    }

    /// Gives the imported shovels and upstreams the progress that they had.
    pub(super) fn restore_link_progress(&self) -> Result<(), Failure> {
        let send = |document: Document| match document.lists.is_empty() {
            true => Ok(()),
            false => self
                .api
                .send_pages(Step::Links, &[], Some(&document.to_json())),
        };
        let mut document = Document::default();
        self.source.read_definitions(&mut |list, row| {
            if list == List::Parameters && row.progress.is_some() {
                document.push(list, &row);
            }
            match document.is_full() {
                true => send(std::mem::take(&mut document)),
                false => Ok(()),
            }
        })?;
        send(document)
    }

    /// Returns the live messages that the cluster would lose by importing `rows` of a stage together.
    pub(super) fn losses_of(
        &self,
        stage: Stage,
        rows: &[&(List, Row)],
    ) -> Result<Vec<QueueLoss>, Failure> {
        let mut document = Document::default();
        rows.iter()
            .for_each(|(list, row)| document.push(*list, row));
        Ok(self
            .validate(stage, document)?
            .preview
            .unwrap_or_default()
            .queues)
    }

    /// Validates the stages, and returns the effects that they would have.
    pub(super) fn dry_run(&self, stages: &[Stage]) -> Result<ImportReport, Failure> {
        let mut total = ImportReport::default();
        for &stage in stages {
            self.send_stage(stage, &mut total, &|document| {
                self.validate(stage, document)
            })?;
        }
        Ok(total)
    }

    fn validate(&self, stage: Stage, mut document: Document) -> Result<ImportReport, Failure> {
        document.add_placeholders();
        for vhost in self
            .without_defaults
            .iter()
            .filter(|_| stage == Stage::Objects)
        {
            if document.required.contains(&(List::Vhosts, vhost.clone())) {
                document.clear_limits(vhost);
            }
        }
        // A placeholder looks like the removal of an administrator.
        let force = (stage == Stage::Permissions).to_string();
        let mut report = self.post(&document, &[("dry_run", "true"), ("force", &force)])?;
        if let Some(preview) = &mut report.preview
            && !document.required.is_empty()
        {
            let placeholders = |counts: &ObjectCounts| counts.vhosts + counts.users;
            preview.added = preview.added.saturating_sub(placeholders(&report.creates));
            preview.changed = preview.changed.saturating_sub(report.changes.users);
            preview
                .objects
                .retain(|object| !["vhost", "user"].contains(&object.kind.as_str()));
        }
        for counts in [&mut report.listed, &mut report.creates, &mut report.changes] {
            counts.vhosts *= u64::from(stage == Stage::Vhosts);
            counts.users *= u64::from(stage == Stage::Users);
        }
        report.changed_users.retain(|_| stage == Stage::Users);
        if let Some(bindings) = document.lists.get(&List::Bindings) {
            // The dry run has skipped those whose queue or exchange does not exist yet.
            let skipped = (bindings.len() as u64).saturating_sub(report.listed.bindings);
            report.listed.bindings += skipped;
            report.creates.bindings += skipped;
            report
                .preview
                .iter_mut()
                .for_each(|preview| preview.added += skipped);
            report.without_effect.clear();
        }
        Ok(report)
    }

    fn send_stage(
        &self,
        stage: Stage,
        total: &mut ImportReport,
        send: &dyn Fn(Document) -> Result<ImportReport, Failure>,
    ) -> Result<(), Failure> {
        let mut document = Document::default();
        let mut add = |list: List, row: Row, may_split: bool| {
            let is_withheld = list == List::Users && self.withheld_user == Some(&row.name);
            if Stage::of(list, &row) != stage || is_withheld {
                return Ok(());
            }
            let lacks_user = |users: &BTreeSet<String>| !users.contains(&row.user);
            if stage == Stage::Permissions && self.existing_users.as_ref().is_some_and(lacks_user) {
                total.without_effect.push(WithoutEffect {
                    object: format!("permission of user '{}'", row.user),
                    what: "not imported: the user does not exist".to_owned(),
                });
                return Ok(());
            }
            if may_split && document.is_full() {
                total.merge(send(std::mem::take(&mut document))?);
            }
            document.push(list, &row);
            if list == List::Vhosts && self.without_defaults.contains(&row.name) {
                document.clear_limits(&row.name);
            }
            Ok(())
        };
        if stage == Stage::Policies {
            // A part of a virtual host's policies could drop messages that all of them keep.
            let vhosts = rows_by_vhost(self.source, &[stage])?.into_values();
            for (index, (list, row)) in vhosts.flat_map(|rows| rows.into_iter().enumerate()) {
                add(list, row, index == 0)?;
            }
        } else {
            self.source
                .read_definitions(&mut |list, row| add(list, row, true))?;
        }
        if !document.lists.is_empty() {
            total.merge(send(document)?);
        }
        Ok(())
    }

    fn post(&self, document: &Document, query: &[(&str, &str)]) -> Result<ImportReport, Failure> {
        let request = Request {
            query,
            ..Request::new(Method::Post, "/api/definitions")
        };
        let response = self.api.send(
            request,
            Some(("application/json", document.to_json().as_bytes())),
        )?;
        Ok(parse_report(response)?.body)
    }
}

/// Reads the definitions of these stages into memory.
pub(super) fn rows_by_vhost(source: &Source, stages: &[Stage]) -> Result<RowsByVhost, Failure> {
    let mut rows = RowsByVhost::new();
    source.read_definitions(&mut |list, row| {
        if stages.contains(&Stage::of(list, &row)) {
            let vhost = if list == List::Vhosts {
                &row.name
            } else {
                &row.vhost
            };
            rows.entry(vhost.clone()).or_default().push((list, row));
        }
        Ok(())
    })?;
    Ok(rows)
}
