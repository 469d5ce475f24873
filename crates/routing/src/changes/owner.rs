//! Narrows the history to the part that a user who is not an administrator may see: their own
//! changes of objects that they can list.
//!
//! The history knows users and virtual hosts only by name, and a name can be reused. A change from
//! before the creation or deletion of either therefore belongs to a predecessor. The history is trimmed
//! from its oldest end, so it has that event for as long as it has the change.
//!
//! Cost: a query reads all newer changes, even if its range ends earlier.

use super::filter::KeyNames;
use super::format::{Change, ChangeSummary, ObjectChange};
use super::{ChangeError, ChangeReader};
use crate::record::{Reader, kind};
use std::collections::BTreeSet;
use warren_model::change::Via;

/// A user, and the objects that they may list.
#[derive(Clone, Debug)]
pub struct ChangeOwner {
    /// The user's name.
    pub user: String,
    /// See [`Via::backend`]. A change without a backend has no owner.
    pub backend: &'static str,
    /// The virtual hosts that the user may access.
    pub vhosts: BTreeSet<String>,
    /// Whether the user may list their parameters.
    pub lists_parameters: bool,
}

/// How much of a change a [`ChangeOwner`] may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    /// Nothing.
    Foreign,
    /// Only some of its objects.
    Partial,
    /// All of it.
    Whole,
}

impl ChangeReader<'_> {
    /// Returns how much of change `id` is visible to `owner`, or `None` if it is not retained.
    pub fn ownership(
        &mut self,
        id: u64,
        owner: ChangeOwner,
    ) -> Result<Option<Ownership>, ChangeError> {
        let mut scan = OwnerScan(owner);
        self.find_map(id..u64::MAX, |visited, change| {
            let objects = change.objects.len();
            let ownership = match scan.select(change) {
                Some(own) if own.objects.len() == objects => Ownership::Whole,
                Some(_) => Ownership::Partial,
                None => Ownership::Foreign,
            };
            (visited == id).then_some(ownership)
        })
    }
}

/// Selects an owner's changes. It must get every change, from the newest backwards, and drops each
/// virtual host at the point where it or the user began to exist.
pub(super) struct OwnerScan(ChangeOwner);

impl OwnerScan {
    pub(super) fn new(owner: ChangeOwner) -> Self {
        Self(owner)
    }

    /// Returns the part of the next change that the owner may see.
    pub(super) fn select<'a>(&mut self, mut change: Change<'a>) -> Option<Change<'a>> {
        self.exclude_predecessors(&change);
        let Self(owner) = self;
        if change.header.user != owner.user
            || Via::parse(change.header.via).backend != Some(owner.backend)
        {
            return None;
        }
        if let Some(ChangeSummary { counts, vhosts }) = &mut change.summary {
            counts.retain(|kind, _| owner.lists_kind(*kind));
            // The counts cannot be split by virtual host.
            let is_listed = !vhosts.is_empty() && vhosts.is_subset(&owner.vhosts);
            return (is_listed && !counts.is_empty()).then_some(change);
        }
        let objects = &mut change.objects;
        objects.retain(|object| !object.is_visible() || owner.lists(&object.key));
        let has_visible = objects.iter().any(ObjectChange::is_visible);
        has_visible.then_some(change)
    }

    fn exclude_predecessors(&mut self, change: &Change<'_>) {
        let Self(owner) = self;
        let is_internal = owner.backend == Via::INTERNAL;
        match (&change.summary, change.header.action) {
            (Some(summary), "vhost.delete") => {
                owner.vhosts.retain(|name| !summary.may_include(name));
            }
            // A summary does not name the user.
            (Some(_), "user.delete") if is_internal => owner.vhosts.clear(),
            _ => {}
        }
        let objects = change.objects.iter();
        for object in objects.filter(|object| object.before.is_none() || object.after.is_none()) {
            let mut key = Reader(&object.key);
            match key.u8() {
                Some(kind::VHOST) => {
                    owner.vhosts.remove(&*key.text().unwrap_or_default());
                }
                Some(kind::USER) if is_internal && key.text().as_deref() == Some(&owner.user) => {
                    owner.vhosts.clear();
                }
                Some(_) | None => {}
            }
        }
    }
}

impl ChangeOwner {
    fn lists(&self, key: &[u8]) -> bool {
        let vhost = KeyNames::of(key).vhost;
        key.first().is_some_and(|kind| self.lists_kind(*kind))
            && vhost.is_some_and(|vhost| self.vhosts.contains(&*vhost))
    }

    fn lists_kind(&self, kind: u8) -> bool {
        match kind {
            kind::EXCHANGE | kind::QUEUE | kind::BINDING | kind::POLICY => true,
            kind::PARAMETER => self.lists_parameters,
            _ => false,
        }
    }
}
