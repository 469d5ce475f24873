//! The types of *link consumers*, which receive only as many messages as their client has granted.
//! That grant is the *link credit*. Unlike a prefetch limit, settling does not renew it.

/// A link consumer's new credit; see [`crate::Consuming::set_link_credit`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkFlow {
    /// The number of deliveries that may follow those which the session has received.
    pub credit: u32,
    /// Gives up the credit that the ready messages do not use, and requests a [`LinkReport`].
    pub drain: bool,
    /// Requests a [`LinkReport`].
    pub echo: bool,
}

/// The response to a drain or an echo.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkReport {
    /// The number of ready messages.
    pub available: u64,
    /// Whether a drain has ended, so that the credit is now 0.
    pub is_drained: bool,
}

/// The earlier deliveries of a message. The broker counts them, and no publisher can set them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DeliveryHistory {
    /// The failed deliveries, including those from queues that have dead-lettered the message.
    pub failures: u32,
    /// How often this queue has delivered and requeued the message.
    pub returns: u32,
    /// Whether the message was dead-lettered or moved from another queue.
    pub is_dead_letter: bool,
}

/// Why the server cancels a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CancelCause {
    /// The queue was deleted.
    QueueDeleted,
    /// The queue has lost its leader, and the consumer does not wait for the next one.
    QueueUnavailable,
    /// The queue's new leader has refused the consumer, because of an exclusive one.
    Refused,
}
