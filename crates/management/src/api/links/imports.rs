//! The shovels and upstreams in an import. They stay paused unless the importer asks otherwise,
//! because they would compete with those of the cluster that they were exported from.

use super::control;
use crate::error::Error;
use crate::limits::CHANGE_TIMEOUT;
use std::collections::BTreeMap;
use warren_links::Parameter;
use warren_model::author::Author;
use warren_model::link::{LinkAction, is_startable};
use warren_model::{Command, Definition};
use warren_node::Node;
use warren_node::audit::Actor;

/// What an import does about its shovels and upstreams.
#[derive(Default)]
pub(crate) struct ImportedLinks {
    /// The commands to commit after the import.
    starts: Vec<Command>,
    /// The objects that will not run, each with a note for the report.
    pub(crate) notes: Vec<(String, String)>,
}

impl ImportedLinks {
    /// Examines the definitions of a request. With `should_start`, it also starts the unchanged
    /// links that have never run, so that repeating an interrupted import completes it.
    pub(crate) fn of_request(node: &Node, definitions: &[Definition], should_start: bool) -> Self {
        Self::new(node, definitions, Some(should_start), should_start)
    }

    /// Examines the definitions that are imported at startup.
    pub(crate) fn of_startup(node: &Node, definitions: &[Definition]) -> Self {
        Self::new(
            node,
            definitions,
            node.settings().links.start_imported,
            false,
        )
    }

    /// Examines definitions that have not been applied yet. Those that already exist with the same
    /// value keep their state, unless `includes_unstarted` is set and they have none. If
    /// `should_start` is `None`, only those without a remote end start.
    fn new(
        node: &Node,
        definitions: &[Definition],
        should_start: Option<bool>,
        includes_unstarted: bool,
    ) -> Self {
        let (mut links, mut authors) = (Self::default(), BTreeMap::new());
        for definition in definitions {
            if let Definition::Author(imported) = definition {
                authors.insert(&imported.key, imported.author.clone());
            }
        }
        for definition in definitions {
            let Definition::Parameter {
                parameter: key,
                value,
            } = definition
            else {
                continue;
            };
            let json = serde_json::from_str(value).unwrap_or_default();
            let Some(parsed) = Parameter::parse(&key.component, &json) else {
                continue;
            };
            let should_start =
                should_start.unwrap_or(parsed.as_ref().is_ok_and(Parameter::is_local));
            let table = node.metadata().table().read();
            let is_unchanged = table.parameter(key) == Some(value.as_str());
            let keeps_state =
                is_unchanged && (!includes_unstarted || table.link_state(key).is_some());
            let recorded = table.parameter_author(key).filter(|_| is_unchanged);
            let author = authors.get(key).or(recorded).cloned();
            drop(table);
            let newer_option = control::unsupported_option(node, &json);
            let note = match parsed.and_then(|parsed| parsed.check_allowed(&node.settings().links))
            {
                Err(error) => format!("cannot run: {error}"),
                Ok(()) if keeps_state || !is_startable(&key.component) => continue,
                Ok(()) if should_start && newer_option.is_none() => {
                    links.starts.push(control::start(
                        node,
                        author.unwrap_or(Author::Administrator),
                        key.clone(),
                        LinkAction::Start {
                            value: value.clone(),
                        },
                    ));
                    continue;
                }
                Ok(()) => match newer_option {
                    Some(option) => {
                        format!(
                            "paused: {option} requires a newer release on all nodes; resume it after the upgrade"
                        )
                    }
                    None => "paused until it is resumed".to_owned(),
                },
            };
            links.notes.push((definition.to_string(), note));
        }
        links
    }

    /// Starts the links, once the import has been committed.
    pub(crate) async fn start(self, node: &Node, actor: &Actor) -> Result<(), Error> {
        let propose = |command| node.propose_for(&|| actor.clone(), command, CHANGE_TIMEOUT);
        // A refusal means that another request has already changed the parameter.
        let started = futures::future::try_join_all(self.starts.into_iter().map(propose)).await;
        started.map(drop).map_err(|error| {
            Error::unavailable(format!(
                "the definitions were imported, but some shovels or upstreams are still paused: {error}; repeat the import, or resume them"
            ))
        })
    }
}
