//! Selects changes and their objects by name, user and range.

use super::format::{Change, ChangeSummary, ObjectChange};
use super::owner::ChangeOwner;
use crate::record::{Reader, kind};
use std::borrow::Cow;
use std::cmp::Ordering;

/// The conditions of a query, which must all hold.
#[derive(Clone, Debug, Default)]
pub struct ChangeFilter {
    /// Selects a virtual host and its contents.
    pub vhost: Option<String>,
    /// Selects an exchange, its bindings in both directions, and its topic permissions.
    pub exchange: Option<String>,
    /// Selects a queue and its bindings.
    pub queue: Option<String>,
    /// Selects the changes that this user made.
    pub user: Option<String>,
    /// Selects only the changes and objects that this user may see.
    pub owner: Option<ChangeOwner>,
    /// The start of the range, inclusive.
    pub since: Option<RangeEnd>,
    /// The end of the range, inclusive.
    pub until: Option<RangeEnd>,
}

/// One end of a range of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeEnd {
    /// The id of a change.
    Id(u64),
    /// Milliseconds since the Unix epoch.
    TimeMs(u64),
}

impl RangeEnd {
    pub(super) fn id(self) -> Option<u64> {
        match self {
            Self::Id(id) => Some(id),
            Self::TimeMs(_) => None,
        }
    }

    fn compare(self, id: u64, change: &Change<'_>) -> Ordering {
        match self {
            Self::Id(end) => end.cmp(&id),
            Self::TimeMs(end) => end.cmp(&change.header.time_ms),
        }
    }
}

impl ChangeFilter {
    /// Returns the change with only its matching objects, or `None` if nothing matches. The reader
    /// applies [`Self::owner`], which depends on the newer changes.
    pub(super) fn select<'a>(&self, id: u64, mut change: Change<'a>) -> Option<Change<'a>> {
        if self
            .since
            .is_some_and(|end| end.compare(id, &change).is_gt())
            || self
                .until
                .is_some_and(|end| end.compare(id, &change).is_lt())
            || self
                .user
                .as_ref()
                .is_some_and(|user| user != change.header.user)
        {
            return None;
        }
        change.objects.retain(|object| self.matches(object));
        let may_match = change
            .summary
            .as_ref()
            .is_some_and(|summary| self.may_match(summary));
        (may_match || !change.objects.is_empty()).then_some(change)
    }

    fn matches(&self, object: &ObjectChange<'_>) -> bool {
        let names = KeyNames::of(&object.key);
        let allows = |wanted: &Option<String>, name: &Option<Cow<'_, str>>| {
            wanted.is_none() || wanted.as_deref() == name.as_deref()
        };
        object.is_visible()
            && allows(&self.vhost, &names.vhost)
            && allows(&self.queue, &names.queue)
            && names
                .exchanges
                .iter()
                .any(|name| allows(&self.exchange, name))
    }

    /// A summary has no names of objects, so it matches unless it cannot include the wanted one.
    fn may_match(&self, summary: &ChangeSummary) -> bool {
        let counts = &summary.counts;
        let has = |kind| counts.contains_key(&kind) || counts.contains_key(&kind::BINDING);
        self.vhost
            .as_ref()
            .is_none_or(|vhost| summary.may_include(vhost))
            && (self.queue.is_none() || has(kind::QUEUE))
            && (self.exchange.is_none() || has(kind::EXCHANGE) || has(kind::TOPIC_PERMISSION))
    }
}

/// The virtual host, exchanges and queue that a record's key names.
#[derive(Default)]
pub(super) struct KeyNames<'a> {
    pub(super) vhost: Option<Cow<'a, str>>,
    /// For a binding, the source and then the destination.
    pub(super) exchanges: [Option<Cow<'a, str>>; 2],
    pub(super) queue: Option<Cow<'a, str>>,
}

impl<'a> KeyNames<'a> {
    pub(super) fn of(key: &'a [u8]) -> Self {
        let mut reader = Reader(key);
        let mut names = Self {
            vhost: read_vhost(&mut reader),
            ..Self::default()
        };
        match key.first() {
            Some(&(kind::EXCHANGE | kind::TOPIC_PERMISSION)) => names.exchanges[0] = reader.text(),
            Some(&kind::QUEUE) => names.queue = reader.text(),
            Some(&kind::BINDING) => {
                names.exchanges[0] = reader.text();
                match reader.bool() {
                    Some(true) => names.exchanges[1] = reader.text(),
                    Some(false) | None => names.queue = reader.text(),
                }
            }
            Some(_) | None => {}
        }
        names
    }
}

/// Reads the key of a recorded object up to the end of its virtual host, if it has one.
pub(super) fn read_vhost<'a>(key: &mut Reader<'a>) -> Option<Cow<'a, str>> {
    match key.u8()? {
        kind::USER | kind::USER_LIMITS | kind::GLOBAL => None,
        // The user comes first.
        kind::PERMISSION | kind::TOPIC_PERMISSION => key.text().and(key.text()),
        _ => key.text(),
    }
}
