//! Imports definitions files when a node starts, once per cluster and content.
//!
//! Each import also sets a global parameter that is named after the file's digest, in the same
//! command. A file whose parameter exists is skipped, so a restart does not undo later changes, and
//! a node that still has the previous file during a rolling update does not bring it back.
//! Only its non-durable and auto-delete objects are restored at each start, and the links
//! that [an interrupted import](import_marker) did not start.
//!
//! Nodes that start together take turns, beginning with the metadata leader. If an import outlasts
//! its turn, the next node repeats it, which changes nothing.

use super::import::{IMPORT_TIMEOUT, check_queue_count, commit_import};
use super::import_marker;
use super::parse::{self, Definitions, is_known_list};
use super::skip::skip_definitions;
use super::transient;
use super::validate::{check_grouping, validate_import};
use crate::api::links::imports::ImportedLinks;
use crate::api::propose_change_as;
use crate::error::Error;
use crate::server::bounds::BODY_BYTES_MAX;
use crate::server::extract::JsonBody;
use data_encoding::HEXLOWER;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_model::command::ParameterKey;
use warren_model::{Command, Definition};
use warren_node::Node;
use warren_node::audit::Actor;

/// How long a node leaves an import to the node whose turn precedes its own.
const TURN: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A definitions file that is malformed, or that the cluster refuses.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {reason}")]
pub struct DefinitionsError {
    file: String,
    reason: String,
}

/// A parsed definitions file.
#[derive(Debug)]
pub struct DefinitionsFile {
    /// The path, for messages.
    name: String,
    lists: Map<String, Value>,
    /// The global parameter that records the import.
    marker: String,
}

impl DefinitionsFile {
    /// The size limit of a file, which equals that of an import over HTTP.
    pub const BYTES_MAX: u64 = BODY_BYTES_MAX as u64;

    /// Parses the JSON `text` of the file `name`.
    ///
    /// # Errors
    /// Fails if the text is not a JSON object. Its entries are checked by the import.
    pub fn parse(name: String, text: &str) -> Result<Self, DefinitionsError> {
        let lists: Map<String, Value> =
            serde_json::from_str(text).map_err(|error| DefinitionsError {
                file: name.clone(),
                reason: format!("not a JSON object: {error}"),
            })?;
        // Hash the compact form, so that indentation, line endings and encoding do not count.
        let digest = Sha256::digest(serde_json::to_vec(&lists).unwrap_or_default());
        let digest = HEXLOWER.encode(&digest[..16]);
        Ok(Self {
            name,
            lists,
            marker: format!("{}{digest}", parse::IMPORT_MARKER_PREFIX),
        })
    }

    /// Whether the file defines at least one user.
    pub fn has_users(&self) -> bool {
        let users = self.lists.get("users").and_then(Value::as_array);
        users.is_some_and(|users| !users.is_empty())
    }

    /// Returns the links that the file's import has yet to start, or `None` before that import.
    fn pending_links(&self, node: &Node) -> Option<BTreeSet<ParameterKey>> {
        let table = node.metadata().table().read();
        let marker = table.global_parameter(&self.marker);
        marker.map(import_marker::pending_links)
    }

    async fn import(&self, node: &Arc<Node>) -> Result<(), Error> {
        // Nobody is there to repeat the import with `ignore`, so warn about unknown lists instead.
        let lists = self.lists.iter();
        let unknown = lists.filter(|(name, list)| list.get(0).is_some() && !is_known_list(name));
        let unknown: Vec<&str> = unknown.map(|(name, _)| name.as_str()).collect();
        let body = JsonBody(self.lists.clone());
        let (mut definitions, mut refusals) = parse::parse_definitions(node, body, None, &unknown);
        skip_unusable(&mut definitions);
        check_queue_count(&definitions)?;
        let deletions = node
            .admin()
            .await_pending_deletions(&definitions.all, IMPORT_TIMEOUT);
        deletions
            .await
            .map_err(|error| Error::unavailable(format!("nothing was imported: {error}")))?;
        skip_definitions(node, &mut definitions).await;
        check_grouping(node, &definitions, &mut refusals).await;
        if !refusals.is_empty() {
            validate_import(node, &definitions.all, &mut refusals).await;
        }
        refusals.into_result()?;
        let (file, count) = (self.name.as_str(), definitions.all.len());
        let dropped = std::mem::take(&mut definitions.dropped);
        let links = ImportedLinks::of_startup(node, &definitions.all);
        definitions.all.push(Definition::GlobalParameter {
            name: self.marker.clone(),
            value: import_marker::encode(file, node.name(), links.starting()),
        });
        commit_import(node, startup_actor(node), definitions).await?;
        self.warn_of_paused(&links);
        if links.starting().next().is_some() {
            self.start_links(node, links).await?;
        }
        for list in unknown {
            tracing::warn!(file, list, "skipped an unsupported list of definitions");
        }
        for (object, reason) in dropped {
            tracing::warn!(file, object, reason, "skipped a definition or part of it");
        }
        tracing::info!(file, definitions = count, "imported definitions");
        Ok(())
    }

    fn warn_of_paused(&self, links: &ImportedLinks) {
        for (object, reason) in &links.notes {
            tracing::warn!(
                file = self.name,
                object,
                reason,
                "imported a shovel or upstream without starting it"
            );
        }
    }

    /// Starts the imported links, and then removes their list from the marker.
    async fn start_links(&self, node: &Node, links: ImportedLinks) -> Result<(), Error> {
        links.start(node, &startup_actor(node)).await?;
        let complete = Command::PutGlobalParameter {
            name: self.marker.clone(),
            value: import_marker::encode(&self.name, node.name(), []),
        };
        propose_change_as(node, startup_actor(node), complete)
            .await
            .map(drop)
    }

    /// Starts the links that an interrupted import has left paused.
    async fn complete_import(
        &self,
        node: &Arc<Node>,
        pending: &BTreeSet<ParameterKey>,
    ) -> Result<(), Error> {
        // The first import has accepted these entries.
        let (listed, _) = parse::parse_definitions(node, JsonBody(self.lists.clone()), None, &[]);
        let links = ImportedLinks::of_interrupted(node, listed.all, pending);
        tracing::info!(
            file = self.name,
            links = links.starting().count(),
            "starting the shovels and upstreams of an interrupted import"
        );
        self.warn_of_paused(&links);
        self.start_links(node, links).await?;
        self.restore_transient(node).await
    }

    /// Declares the file's non-durable and auto-delete objects again. Fails only if the cluster is
    /// unavailable: a limit that was set after the import must not keep a node from starting.
    async fn restore_transient(&self, node: &Arc<Node>) -> Result<(), Error> {
        let lists = self
            .lists
            .iter()
            .filter(|(name, value)| value.is_string() || transient::LISTS.contains(&name.as_str()));
        let body = JsonBody(
            lists
                .map(|(name, list)| (name.clone(), list.clone()))
                .collect(),
        );
        // The first import has accepted these entries.
        let (mut listed, _) = parse::parse_definitions(node, body, None, &[]);
        skip_unusable(&mut listed);
        for (vhost, all) in transient::find_missing(node, &listed.all).await {
            let mut missing = Definitions {
                all,
                is_native_export: listed.is_native_export,
                ..Definitions::default()
            };
            skip_definitions(node, &mut missing).await;
            let (file, definitions) = (self.name.as_str(), missing.all.len());
            if definitions == 0 {
                continue;
            }
            match commit_import(node, startup_actor(node), missing).await {
                Ok(()) => tracing::info!(
                    file,
                    vhost,
                    definitions,
                    "restored non-durable and auto-delete objects"
                ),
                Err(error) if error.is_unavailable() => return Err(error),
                Err(error) => tracing::error!(
                    file,
                    vhost,
                    reason = error.into_reason(),
                    "failed to restore non-durable and auto-delete objects"
                ),
            }
        }
        Ok(())
    }
}

fn startup_actor(node: &Node) -> Actor {
    Actor {
        user: "definitions.file".into(),
        peer: node.name().into(),
        via: "startup",
        backend: None,
    }
}

/// Skips what RabbitMQ starts without: a queue or exchange that the file has listed before, and a
/// queue with a reserved name. Most of those are server-named, and nobody would consume from them.
fn skip_unusable(definitions: &mut Definitions) {
    let mut listed = BTreeSet::new();
    // Users precede these objects, so the indexes in `passwords` stay valid.
    definitions.all.retain(|definition| {
        let (is_queue, vhost, name) = if let Definition::Queue(queue) = definition {
            (true, &queue.vhost, &queue.name)
        } else if let Definition::Exchange(exchange) = definition {
            (false, &exchange.vhost, &exchange.name)
        } else {
            return true;
        };
        let reason = if is_queue && name.starts_with("amq.") {
            "not imported: the prefix amq. is reserved"
        } else if !listed.insert((is_queue, vhost.clone(), name.clone())) {
            "listed again: the first entry applies"
        } else {
            return true;
        };
        definitions
            .dropped
            .push((definition.to_string(), reason.to_owned()));
        false
    });
}

/// Imports, in order, the files that the cluster has not imported before, and restores the
/// transient objects of the others. Waits for as long as the cluster is unavailable.
///
/// # Errors
/// Fails at the first file that is refused. Nothing of that file is imported.
pub async fn import_files(
    node: &Arc<Node>,
    files: &[DefinitionsFile],
) -> Result<(), DefinitionsError> {
    let mut waiting_since = None;
    for file in files {
        loop {
            while !node.metadata().wait_routable(Duration::from_secs(10)).await {}
            let version = node.metadata().table().version();
            let pending = file.pending_links(node);
            let result = if pending.as_ref().is_some_and(BTreeSet::is_empty) {
                tracing::info!(file = file.name, "definitions are already imported");
                waiting_since = None;
                file.restore_transient(node).await
            } else if let left = time_until_turn(node)
                .saturating_sub(waiting_since.get_or_insert_with(Instant::now).elapsed())
                && !left.is_zero()
            {
                // Another node may import the file, or go down and lose its turn.
                node.metadata().wait_applied(version + 1, left).await;
                continue;
            } else if let Some(pending) = &pending {
                file.complete_import(node, pending).await
            } else {
                file.import(node).await
            };
            match result {
                Ok(()) => break,
                Err(error) if error.is_unavailable() => {
                    let reason = error.into_reason();
                    tracing::warn!(
                        file = file.name,
                        reason,
                        "failed to import definitions; retrying"
                    );
                    sleep(RETRY_INTERVAL).await;
                }
                Err(error) => {
                    return Err(DefinitionsError {
                        file: file.name.clone(),
                        reason: error.into_reason(),
                    });
                }
            }
        }
    }
    Ok(())
}

/// Returns how long this node leaves an import to the others: the leader, then the nodes with lower
/// ids. They may not have the file.
fn time_until_turn(node: &Node) -> Duration {
    let leader = node.metadata().leader();
    let order = |id| (Some(id) != leader, id);
    let table = node.metadata().table().read();
    let earlier = table
        .nodes()
        .filter(|other| other.up && order(other.id) < order(node.id()));
    TURN * earlier.count() as u32
}
