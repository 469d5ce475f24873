//! The changes of a stream's single active consumer groups. They are entries of the metadata log,
//! so their rkyv layout is a stored format.

// rkyv's derive generates public archived types that cannot be documented.
#![allow(missing_docs)]

use crate::ids::{QueueId, SessionId};
use rkyv::{Archive, Deserialize, Serialize};

/// A subscription that belongs to a consumer group.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupMember {
    /// The subscription's connection.
    pub session: SessionId,
    /// The id that the client chose for the subscription.
    pub subscription: u8,
    /// Distinguishes the connection's subscriptions that have had the same id.
    pub serial: u64,
}

/// One member's request to its group.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct GroupChange {
    /// The stream that the group consumes.
    pub stream: QueueId,
    /// The group's name.
    pub name: String,
    /// The member.
    pub member: GroupMember,
    /// What the member does.
    pub action: GroupAction,
}

/// What a member does. Repeating an action is harmless.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupAction {
    /// Joins the group, which is created if necessary.
    Join {
        /// The stream's position in its super stream, if it is consumed as a partition.
        partition: Option<u32>,
    },
    /// Reports that the member has stopped consuming, so that another may have the turn.
    StepDown,
    /// Leaves the group.
    Leave,
}
