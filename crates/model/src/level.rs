//! Levels: what nodes of different releases may write and say to each other while a cluster is upgraded node by node.
//!
//! A release knows all levels up to [`Level::NEWEST`]. A cluster has one, too, which is part of the
//! table: it rises when all nodes know more, and never falls. The forms that a level has brought
//! are written and sent only once the cluster has come to it, so that a node of an older release
//! never meets what it cannot read; a node that knows less than its cluster's level is not let in
//! any more.
//!
//! The levels have brought:
//! 1. what every release knows
//! 2. [`Command::Import`] and [`Command::RaiseLevel`]; a node asks whether the cluster has gone on
//!    without a break before it comes up
//! 3. two nodes that both know it tell each other which editions of their data there are; the
//!    patterns of policies may look around; a policy passes over queues whose type lacks one of its
//!    keys; direct replies; queues obey their rules
//! 4. [`Command::Barrier`]; calls between lanes say their version; records with a long head;
//!    entries say why messages left or came back; the times of unused queues and held messages
//!    outlive a leader; the patterns of policies are read as PCRE reads them
//! 5. a queue's index stores its marks by pages
//! 6. a node whose data may be a copy asks the others how far they have come in each group
//!
//! A new command or request gets the next level, in the release that brings it. A form that is
//! there never changes: `golden` tests hold it to its bytes.

use crate::command::Command;
use crate::{QueueId, SessionId};

/// A level.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FeatureLevel(pub u8);

impl FeatureLevel {
    /// The level that every release knows.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// The newest that this release knows.
    pub const NEWEST: FeatureLevel = FeatureLevel(6);
    /// From here on [`Command::Import`] may be proposed.
    pub const IMPORTS: FeatureLevel = FeatureLevel(2);
    /// From here on a node asks before it comes up.
    pub const CONTINUITY: FeatureLevel = FeatureLevel(2);
    /// From here on nodes send each other direct replies.
    pub const DIRECT_REPLIES: FeatureLevel = FeatureLevel(3);
    /// From here on [`Command::Barrier`] may be proposed.
    pub const BARRIERS: FeatureLevel = FeatureLevel(4);
    /// From here on nodes answer inquiries for the page's history and the lag of replicas.
    pub const HISTORY: FeatureLevel = FeatureLevel(3);
    /// From here on a node knows what the edition of a node's data is.
    pub const DATA_GENERATIONS: FeatureLevel = FeatureLevel(3);
    /// From here on queues obey their [`crate::QueueSettings`], and shards' entries carry times and marks.
    pub const QUEUE_SETTINGS: FeatureLevel = FeatureLevel(3);
    /// From here on the patterns of policies may look around.
    pub const PATTERN_LOOKAROUND: FeatureLevel = FeatureLevel(3);
    /// From here on a policy passes over queues whose type lacks one of its keys.
    pub const KEYS_BY_TYPE: FeatureLevel = FeatureLevel(3);
    /// From here on calls between lanes say the level that they are written for.
    pub const VERSIONED_CALLS: FeatureLevel = FeatureLevel(4);
    /// From here on a record has its priority and times in its head.
    pub const HEADER_EXTENSIONS: FeatureLevel = FeatureLevel(4);
    /// From here on shards' entries say why messages left or came back.
    pub const CAUSES: FeatureLevel = FeatureLevel(4);
    /// From here on a new leader is told how long queues were unused and messages held.
    pub const AGES: FeatureLevel = FeatureLevel(4);
    /// From here on the patterns of policies are read as PCRE reads them.
    pub const PCRE_PATTERNS: FeatureLevel = FeatureLevel(4);
    /// From here on a queue's index stores its marks by pages.
    pub const PAGED_DELIVERY_STATES: FeatureLevel = FeatureLevel(5);
    /// From here on a node says how far it has come in each group, when it is asked.
    pub const RAFT_POSITIONS: FeatureLevel = FeatureLevel(6);
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl std::fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

impl Command {
    /// The least level at which all nodes can read it.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        match self {
            Command::BootstrapCluster { .. }
            | Command::NodeUp(_)
            | Command::NodeDown { .. }
            | Command::NodeForgotten { .. }
            | Command::PutVhost { .. }
            | Command::DeleteVhost { .. }
            | Command::PutUser(_)
            | Command::DeleteUser { .. }
            | Command::SetPermission(_)
            | Command::ClearPermission { .. }
            | Command::DeclareExchange(_)
            | Command::DeleteExchange { .. }
            | Command::DeclareQueue(_)
            | Command::DeleteQueue { .. }
            | Command::Bind(_)
            | Command::Unbind(_)
            | Command::SessionClosed { .. }
            | Command::MoveShard { .. }
            | Command::PlaceShards { .. }
            | Command::PutPolicy(_)
            | Command::DeletePolicy { .. }
            | Command::PutGlobalParameter { .. }
            | Command::DeleteGlobalParameter { .. }
            | Command::SetTopicPermission(_)
            | Command::ClearTopicPermissions { .. }
            | Command::DrainNode { .. }
            | Command::SetVhostDetails { .. }
            | Command::PutParameter { .. }
            | Command::DeleteParameter(_)
            | Command::SetVhostLimit { .. }
            | Command::SetUserLimit { .. } => FeatureLevel::FIRST,
            Command::Import { .. } => FeatureLevel::IMPORTS,
            Command::RaiseLevel { .. } => FeatureLevel(2),
            Command::Barrier => FeatureLevel::BARRIERS,
        }
    }

    /// [`Command::Barrier`] in the form that a cluster of this level reads. Before it was a command
    /// of its own, it was the deletion of a queue that cannot be there.
    #[must_use]
    pub fn barrier_at(level: FeatureLevel, vhost: &str, session: SessionId) -> Self {
        if level >= FeatureLevel::BARRIERS {
            return Self::Barrier;
        }
        Self::DeleteQueue {
            vhost: vhost.to_owned(),
            name: String::new(),
            only: Some(QueueId::default()),
            session,
        }
    }
}
