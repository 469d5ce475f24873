//! The stored format of changes. Integers are big-endian, and *sized* bytes follow their length (4).
//!
//! ```text
//! block     version (1), then each change, sized
//! change    time (8), undone change or 0 (8), sized user, peer, via, action and cause, then
//!           0 and its objects in key order, or 1 and a summary
//! object    flags (1), sized key, [sized value before], [sized value after]
//! summary   kinds (1), each with its kind (1) and count (8), then each virtual host, sized
//! ```
//!
//! Keys and values are those of [`crate::record`]. A change's id follows from its position.

use super::filter::KeyNames;
use crate::record::{Reader, kind, put_sized};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const BLOCK_VERSION: u8 = 1;
const HAS_BEFORE: u8 = 1;
const HAS_AFTER: u8 = 1 << 1;
const SECRET_CHANGED: u8 = 1 << 2;
const AUTO_DELETED: u8 = 1 << 3;

/// The effects of one command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Change<'a> {
    /// Who made the change, and when.
    pub header: ChangeHeader<'a>,
    /// The affected objects, in key order. Empty if there is a summary.
    pub objects: Vec<ObjectChange<'a>>,
    /// What is kept of a change that is too large.
    pub summary: Option<ChangeSummary>,
}

/// The facts about a change other than its objects. A text that does not apply is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ChangeHeader<'a> {
    /// The cluster's time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The id of the change that this one reversed.
    pub undoes: Option<u64>,
    /// The user's name.
    pub user: &'a str,
    /// The client's address.
    pub peer: &'a str,
    /// The text of a [`warren_model::change::Via`].
    pub via: &'a str,
    /// The kind of request, such as `queue.delete`.
    pub action: &'a str,
    /// The name of a [`warren_model::change::Cause`].
    pub cause: &'a str,
}

/// One object before and after a change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ObjectChange<'a> {
    pub(super) key: Cow<'a, [u8]>,
    pub(super) before: Option<Cow<'a, [u8]>>,
    pub(super) after: Option<Cow<'a, [u8]>>,
    /// Whether a password or a parameter's value changed, which the values do not show.
    pub secret_changed: bool,
    /// Whether this is an exchange that was deleted with its last binding.
    pub is_auto_deleted: bool,
}

/// The extent of a change whose objects are not kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ChangeSummary {
    /// The number of objects of each kind; see [`super::kind_name`].
    pub counts: BTreeMap<u8, u64>,
    /// The virtual hosts of the objects. Empty if there are too many.
    pub vhosts: BTreeSet<String>,
}

/// Splits a block into its encoded changes.
pub(super) fn split_block(block: &[u8]) -> Option<Vec<&[u8]>> {
    read_all(Reader(block.strip_prefix(&[BLOCK_VERSION])?), Reader::sized)
}

fn read_all<'a, T, C: FromIterator<T>>(
    mut reader: Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Option<T>,
) -> Option<C> {
    std::iter::from_fn(|| (!reader.0.is_empty()).then(|| read(&mut reader))).collect()
}

impl<'a> Change<'a> {
    /// Returns whether the change may have removed a binding to one of these queues.
    pub fn may_have_unbound(&self, vhost: &str, queues: &BTreeSet<String>) -> bool {
        let is_unbind = |object: &ObjectChange<'_>| {
            let names = KeyNames::of(&object.key);
            object.key.first() == Some(&kind::BINDING)
                && object.after.is_none()
                && names.vhost.as_deref() == Some(vhost)
                && names.queue.is_some_and(|queue| queues.contains(&*queue))
        };
        self.summary.is_some() || self.objects.iter().any(is_unbind)
    }

    pub(crate) fn has_object(&self, key: &[u8]) -> bool {
        self.objects.iter().any(|object| *object.key == *key)
    }

    pub(super) fn append_to(&self, block: &mut Vec<u8>) {
        block.extend([0; 4]);
        let (start, header) = (block.len(), &self.header);
        block.extend(header.time_ms.to_be_bytes());
        block.extend(header.undoes.unwrap_or(0).to_be_bytes());
        for text in [
            header.user,
            header.peer,
            header.via,
            header.action,
            header.cause,
        ] {
            put_sized(block, text.as_bytes());
        }
        block.push(self.summary.is_some().into());
        match &self.summary {
            Some(summary) => summary.append_to(block),
            None => self
                .objects
                .iter()
                .for_each(|object| object.append_to(block)),
        }
        let len = (block.len() - start) as u32;
        block[start - 4..start].copy_from_slice(&len.to_be_bytes());
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let (time_ms, undoes) = (reader.u64()?, reader.u64()?);
        let mut text = || std::str::from_utf8(reader.sized()?).ok();
        let header = ChangeHeader {
            time_ms,
            undoes: (undoes > 0).then_some(undoes),
            user: text()?,
            peer: text()?,
            via: text()?,
            action: text()?,
            cause: text()?,
        };
        let (objects, summary) = match reader.bool()? {
            true => (Vec::new(), Some(ChangeSummary::read(reader)?)),
            false => (read_all(reader, ObjectChange::read)?, None),
        };
        Some(Self {
            header,
            objects,
            summary,
        })
    }
}

/// Whether a record is stored only so that an undo can restore it with its object.
pub(super) fn is_hidden(key: &[u8]) -> bool {
    matches!(
        key.first(),
        Some(&(kind::AUTHOR | kind::PREVIOUS_ARGUMENTS))
    )
}

impl<'a> ObjectChange<'a> {
    /// Returns false for the author of a policy, and for previous arguments.
    pub fn is_visible(&self) -> bool {
        !is_hidden(&self.key)
    }

    /// Returns whether this is a queue that an apply has pruned. It is unchanged, because its
    /// deletion is a later change.
    pub fn is_pruned(&self) -> bool {
        self.key.first() == Some(&kind::QUEUE) && self.before == self.after
    }

    pub(super) fn has_effect(&self) -> bool {
        self.before != self.after || (self.secret_changed && self.after.is_some())
    }

    pub(super) fn encoded_len(&self) -> usize {
        1 + self.parts().map(|part| 4 + part.len()).sum::<usize>()
    }

    pub(super) fn into_owned(self) -> ObjectChange<'static> {
        let own = |bytes: Cow<'_, [u8]>| Cow::Owned(bytes.into_owned());
        ObjectChange {
            key: own(self.key),
            before: self.before.map(own),
            after: self.after.map(own),
            secret_changed: self.secret_changed,
            is_auto_deleted: self.is_auto_deleted,
        }
    }

    fn parts(&self) -> impl Iterator<Item = &[u8]> {
        [
            Some(&*self.key),
            self.before.as_deref(),
            self.after.as_deref(),
        ]
        .into_iter()
        .flatten()
    }

    fn append_to(&self, block: &mut Vec<u8>) {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        block.push(
            flag(self.before.is_some(), HAS_BEFORE)
                | flag(self.after.is_some(), HAS_AFTER)
                | flag(self.secret_changed, SECRET_CHANGED)
                | flag(self.is_auto_deleted, AUTO_DELETED),
        );
        self.parts().for_each(|part| put_sized(block, part));
    }

    fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let (flags, key) = (reader.u8()?, reader.sized()?);
        let mut value = |flag: u8| match flags & flag {
            0 => Some(None),
            _ => Some(Some(Cow::Borrowed(reader.sized()?))),
        };
        Some(Self {
            key: key.into(),
            before: value(HAS_BEFORE)?,
            after: value(HAS_AFTER)?,
            secret_changed: flags & SECRET_CHANGED != 0,
            is_auto_deleted: flags & AUTO_DELETED != 0,
        })
    }
}

impl ChangeSummary {
    /// Returns whether the change may have affected `vhost`.
    pub(super) fn may_include(&self, vhost: &str) -> bool {
        self.vhosts.is_empty() || self.vhosts.contains(vhost)
    }

    fn append_to(&self, block: &mut Vec<u8>) {
        block.push(self.counts.len() as u8);
        for (kind, count) in &self.counts {
            block.push(*kind);
            block.extend(count.to_be_bytes());
        }
        for vhost in &self.vhosts {
            put_sized(block, vhost.as_bytes());
        }
    }

    fn read(mut reader: Reader<'_>) -> Option<Self> {
        let counts = (0..reader.u8()?).map(|_| Some((reader.u8()?, reader.u64()?)));
        Some(Self {
            counts: counts.collect::<Option<_>>()?,
            vhosts: read_all(reader, Reader::sized_text)?,
        })
    }
}
