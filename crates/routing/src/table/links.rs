//! The replicated state of shovels and federation upstreams, by their parameters.
//!
//! Invariants: only a link that has a state has progress, and empty progress is not kept.

use crate::vhost::authors::Authorship;
use crate::{LinkProgress, LinkState};
use std::collections::BTreeMap;
use warren_model::command::ParameterKey;

#[derive(Clone, Debug, Default)]
pub(crate) struct Links {
    /// The state of each shovel and upstream that has been started.
    states: BTreeMap<ParameterKey, LinkState>,
    progress: BTreeMap<ParameterKey, LinkProgress>,
    /// The authors of the parameters and policies that define links.
    authors: BTreeMap<ParameterKey, Authorship>,
}

impl Links {
    pub(crate) fn state(&self, key: &ParameterKey) -> Option<&LinkState> {
        self.states.get(key)
    }

    pub(crate) fn states(&self) -> impl Iterator<Item = (&ParameterKey, &LinkState)> {
        self.states.iter()
    }

    /// Sets a state, or removes one whose progress is gone. Returns the previous state.
    pub(crate) fn set_state(
        &mut self,
        key: &ParameterKey,
        state: Option<LinkState>,
    ) -> Option<LinkState> {
        debug_assert!(state.is_some() || !self.progress.contains_key(key));
        replace(&mut self.states, key, state)
    }

    pub(crate) fn progress(&self, key: &ParameterKey) -> Option<&LinkProgress> {
        self.progress.get(key)
    }

    pub(crate) fn all_progress(&self) -> impl Iterator<Item = (&ParameterKey, &LinkProgress)> {
        self.progress.iter()
    }

    /// Returns the previous progress. A link that starts gets its progress just before its state.
    pub(crate) fn set_progress(
        &mut self,
        key: &ParameterKey,
        progress: Option<LinkProgress>,
    ) -> Option<LinkProgress> {
        debug_assert_ne!(progress, Some(LinkProgress::default()));
        replace(&mut self.progress, key, progress)
    }

    pub(crate) fn author(&self, key: &ParameterKey) -> Option<&Authorship> {
        self.authors.get(key)
    }

    pub(crate) fn authors(&self) -> impl Iterator<Item = (&ParameterKey, &Authorship)> {
        self.authors.iter()
    }

    /// Returns the previous author.
    pub(crate) fn set_author(
        &mut self,
        key: &ParameterKey,
        author: Option<Authorship>,
    ) -> Option<Authorship> {
        replace(&mut self.authors, key, author)
    }
}

fn replace<V>(
    values: &mut BTreeMap<ParameterKey, V>,
    key: &ParameterKey,
    value: Option<V>,
) -> Option<V> {
    match value {
        Some(value) => values.insert(key.clone(), value),
        None => values.remove(key),
    }
}
