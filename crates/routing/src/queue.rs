//! A queue's definition as the table holds it.

use crate::bindings::ListHead;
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
    /// As the client sent them.
    pub arguments: Box<[u8]>,
    /// How many replicas arguments and policies ask for, 0 if neither does. Kept by the table's indexes.
    pub group_size: u32,
    /// Bindings that lead here.
    pub incoming: ListHead,
}
