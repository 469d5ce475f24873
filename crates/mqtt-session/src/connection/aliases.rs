//! Topic aliases, which last as long as their connection.

use crate::failure::{Failure, reason};
use std::collections::BTreeMap;

/// The topics to which the client has given aliases.
#[derive(Debug, Default)]
pub(super) struct InboundAliases(BTreeMap<u32, String>);

impl InboundAliases {
    /// Returns the topic of a publish with an alias. A publish that has a topic too defines the alias.
    pub(super) fn resolve(
        &mut self,
        alias: u32,
        topic: &str,
        aliases_max: u16,
    ) -> Result<String, Failure> {
        if !(1..=aliases_max.into()).contains(&alias) {
            let text = format!("topic alias {alias} is not within the maximum of {aliases_max}");
            return Err(Failure::new(reason::TOPIC_ALIAS_INVALID, text));
        }
        if !topic.is_empty() {
            self.0.insert(alias, topic.to_owned());
        }
        let unknown = || Failure::protocol_error("a topic alias is not defined");
        self.0.get(&alias).cloned().ok_or_else(unknown)
    }
}

/// The first topics that the client has received, as many as it allows.
#[derive(Debug, Default)]
pub(super) struct OutboundAliases {
    by_topic: BTreeMap<Box<[u8]>, u16>,
    max: u16,
}

/// The alias of a topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Alias {
    pub(super) number: u16,
    /// Whether the client has received the alias together with its topic.
    pub(super) is_known: bool,
}

impl OutboundAliases {
    pub(super) fn with_max(max: u16) -> Self {
        Self {
            max,
            ..Self::default()
        }
    }

    /// Returns the topic's alias, or the one that it would get.
    #[inline]
    pub(super) fn find(&self, topic: &[u8]) -> Option<Alias> {
        let known = self.by_topic.get(topic).copied();
        let unused = || {
            u16::try_from(self.by_topic.len() + 1)
                .ok()
                .filter(|next| *next <= self.max)
        };
        Some(Alias {
            number: known.or_else(unused)?,
            is_known: known.is_some(),
        })
    }

    /// Records that a packet has carried the alias.
    pub(super) fn record(&mut self, topic: &[u8], alias: Alias) {
        if !alias.is_known {
            self.by_topic.insert(topic.into(), alias.number);
        }
    }
}
