//! The queues whose present contents an incomplete backup lacks, because their shard had no leader or
//! their data is damaged.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The most queues that a message names.
const NAMED_QUEUES_MAX: usize = 20;

/// The kind of object that holds messages. Variant names are part of the manifest and the peer protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SelectedKind {
    /// A durable queue.
    Queue,
    /// A stream.
    Stream,
    /// The history of an exchange.
    History,
    /// The retained MQTT messages of a virtual host.
    Retained,
}

/// A queue that could not be read in full. The backup still defines it, and may have some of its messages.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MissingQueue {
    /// The virtual host.
    pub vhost: String,
    /// The name of the queue, or of a history's exchange.
    pub name: String,
    /// The kind of queue.
    pub kind: SelectedKind,
    /// The earlier instant whose contents the backup has instead, in milliseconds since the Unix epoch.
    pub as_of_ms: Option<u64>,
}

impl fmt::Display for MissingQueue {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { vhost, name, .. } = self;
        match self.kind {
            SelectedKind::Queue if name.is_empty() => {
                write!(
                    out,
                    "the queue with an empty name (delete it; it cannot be restored) in"
                )?;
            }
            SelectedKind::Queue | SelectedKind::Stream => write!(out, "'{name}' in")?,
            SelectedKind::Retained => write!(out, "the retained messages of")?,
            SelectedKind::History => write!(out, "the history of exchange '{name}' in")?,
        }
        write!(out, " vhost '{vhost}'")
    }
}

/// Names the first of these queues, and counts the others.
pub fn describe_missing(queues: &[MissingQueue]) -> String {
    let named = queues.iter().take(NAMED_QUEUES_MAX);
    let mut names = Vec::from_iter(named.map(MissingQueue::to_string));
    if let others @ 1.. = queues.len() - names.len() {
        names.push(format!("and {others} more"));
    }
    names.join(", ")
}
