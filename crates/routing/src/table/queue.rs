//! The routing table's in-memory definition of a queue. Messages are stored elsewhere, by the
//! queue's leader.

use crate::table::bindings::ListHead;
use std::sync::Arc;
use warren_model::command::QueueLocation;
use warren_model::{QueueId, SessionId};

#[derive(Clone, Debug)]
pub(crate) struct Queue {
    pub id: QueueId,
    pub place: QueueLocation,
    /// The virtual host's slot.
    pub vhost: u32,
    pub name: Arc<str>,
    pub durable: bool,
    pub auto_delete: bool,
    pub exclusive: Option<SessionId>,
    /// The raw argument table, as declared.
    pub arguments: Box<[u8]>,
    /// The replica count requested by arguments and policies, or 0. Maintained by the table's
    /// indexes.
    pub group_size: u32,
    /// Bindings whose destination is this queue.
    pub incoming: ListHead,
}
