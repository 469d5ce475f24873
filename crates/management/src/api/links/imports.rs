//! The shovels and upstreams in an import. They stay paused unless the importer asks otherwise,
//! because they would compete with those of the cluster that they were exported from.

use super::control;
use crate::error::Error;
use crate::limits::CHANGE_TIMEOUT;
use std::collections::{BTreeMap, BTreeSet};
use warren_links::Parameter;
use warren_model::author::Author;
use warren_model::command::ParameterKey;
use warren_model::link::{LinkAction, is_startable};
use warren_model::{Command, Definition};
use warren_node::Node;
use warren_node::audit::Actor;

/// What an import does about its shovels and upstreams.
#[derive(Default)]
pub(crate) struct ImportedLinks {
    /// The commands to commit after the import.
    starts: BTreeMap<ParameterKey, Command>,
    /// The objects that will not run, each with a note for the report.
    pub(crate) notes: Vec<(String, String)>,
}

impl ImportedLinks {
    /// Examines the definitions of a request. With `should_start`, it also starts the unchanged
    /// links that have never run, so that repeating an interrupted import completes it.
    pub(crate) fn of_request(node: &Node, definitions: &[Definition], should_start: bool) -> Self {
        let policy = StartPolicy {
            should_start: Some(should_start),
            includes_unstarted: should_start,
        };
        Self::new(node, definitions, policy)
    }

    /// Examines the definitions that are imported at startup.
    pub(crate) fn of_startup(node: &Node, definitions: &[Definition]) -> Self {
        let policy = StartPolicy {
            should_start: node.settings().links.start_imported,
            includes_unstarted: false,
        };
        Self::new(node, definitions, policy)
    }

    /// Selects those of the `pending` links of an interrupted import that are unchanged and have not run.
    pub(crate) fn of_interrupted(
        node: &Node,
        mut definitions: Vec<Definition>,
        pending: &BTreeSet<ParameterKey>,
    ) -> Self {
        let table = node.metadata().table().read();
        definitions.retain(|definition| {
            matches!(definition, Definition::Parameter { parameter, value }
                if pending.contains(parameter) && table.parameter(parameter) == Some(value))
        });
        drop(table);
        Self::of_request(node, &definitions, true)
    }

    /// Returns the parameters whose links will start.
    pub(crate) fn starting(&self) -> impl Iterator<Item = &ParameterKey> {
        self.starts.keys()
    }

    /// Examines definitions that have not been applied yet.
    fn new(node: &Node, definitions: &[Definition], policy: StartPolicy) -> Self {
        let (mut links, authors) = (Self::default(), imported_authors(definitions));
        for definition in definitions {
            let Definition::Parameter {
                parameter: key,
                value,
            } = definition
            else {
                continue;
            };
            match policy.decide(node, key, value) {
                Decision::Leave => {}
                Decision::Note(note) => links.notes.push((definition.to_string(), note)),
                Decision::Start { recorded_author } => {
                    let author = authors.get(key).copied().cloned().or(recorded_author);
                    let author = author.unwrap_or(Author::Administrator);
                    let action = LinkAction::Start {
                        value: value.clone(),
                    };
                    let start = control::start(author, key.clone(), action);
                    links.starts.insert(key.clone(), start);
                }
            }
        }
        links
    }

    /// Starts the links, once the import has been committed.
    pub(crate) async fn start(self, node: &Node, actor: &Actor) -> Result<(), Error> {
        let propose = |command| node.propose_for(&|| actor.clone(), command, CHANGE_TIMEOUT);
        // A refusal means that another request has already changed the parameter.
        let started = futures::future::try_join_all(self.starts.into_values().map(propose)).await;
        started.map(drop).map_err(|error| {
            Error::unavailable(format!(
                "the definitions were imported, but some shovels or upstreams are still paused: {error}; repeat the import, or resume them"
            ))
        })
    }
}

/// Returns the authors that the definitions name, by parameter.
fn imported_authors(definitions: &[Definition]) -> BTreeMap<&ParameterKey, &Author> {
    let mut authors = BTreeMap::new();
    for definition in definitions {
        if let Definition::Author(imported) = definition {
            authors.insert(&imported.key, &imported.author);
        }
    }
    authors
}

/// Selects the imported links that start.
#[derive(Clone, Copy)]
struct StartPolicy {
    /// Whether new and changed links start. If `None`, only those without a remote end do.
    should_start: Option<bool>,
    /// Whether that includes the unchanged links that have never run.
    includes_unstarted: bool,
}

/// The effect of an import on one parameter's link.
enum Decision {
    /// The parameter defines no link that can be started, or the link keeps its state.
    Leave,
    /// The link starts. If it is unchanged, it may already have an author.
    Start { recorded_author: Option<Author> },
    /// The link will not run, for this reason.
    Note(String),
}

impl StartPolicy {
    fn decide(self, node: &Node, key: &ParameterKey, value: &str) -> Decision {
        let json = serde_json::from_str(value).unwrap_or_default();
        let Some(parsed) = Parameter::parse(&key.component, &json) else {
            return Decision::Leave;
        };
        let allowed = |parsed: Parameter| {
            parsed
                .check_allowed(&node.settings().links)
                .map(|()| parsed)
        };
        let parameter = match parsed.and_then(allowed) {
            Ok(parameter) => parameter,
            Err(error) => return Decision::Note(format!("cannot run: {error}")),
        };
        let table = node.metadata().table().read();
        let is_unchanged = table.parameter(key) == Some(value);
        let should_start = self.should_start.unwrap_or(parameter.is_local());
        let keeps_state = is_unchanged && (!should_start || table.link_state(key).is_some());
        let recorded_author = table
            .parameter_author(key)
            .filter(|_| is_unchanged)
            .cloned();
        drop(table);
        if keeps_state || !is_startable(&key.component) {
            Decision::Leave
        } else if should_start && (self.includes_unstarted || !is_unchanged) {
            Decision::Start { recorded_author }
        } else {
            Decision::Note("paused until it is resumed".to_owned())
        }
    }
}
