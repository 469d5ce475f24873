//! The state of sessions and links, with the field names of RabbitMQ's HTTP API.

/// The current state of a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionStatus {
    /// The channel number.
    pub channel_number: u16,
    /// The highest handle that a link may have.
    pub handle_max: u32,
    /// The id of the client's next transfer frame.
    pub next_incoming_id: u32,
    /// The number of transfer frames that the client may send.
    pub incoming_window: u32,
    /// The id of the broker's next transfer frame.
    pub next_outgoing_id: u32,
    /// The number of transfer frames that the broker may send.
    pub remote_incoming_window: u32,
    /// The number of transfer frames that the client has announced.
    pub remote_outgoing_window: u32,
    /// Deliveries that the client has not settled.
    pub outgoing_unsettled_deliveries: u64,
    /// The links on which the client sends.
    pub incoming_links: Vec<IncomingLinkStatus>,
    /// The links on which the client receives.
    pub outgoing_links: Vec<OutgoingLinkStatus>,
}

/// The current state of a link on which the client sends.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IncomingLinkStatus {
    /// The link's handle.
    pub handle: u32,
    /// The link's name.
    pub link_name: String,
    /// The broker's limit in bytes.
    pub max_message_size: Option<u64>,
    /// The client's initial count plus the messages received.
    pub delivery_count: u32,
    /// The number of messages that the client may send.
    pub credit: u32,
    /// `mixed`, `settled` or `unsettled`.
    pub snd_settle_mode: &'static str,
    /// The target's address, or `None` for the anonymous terminus.
    pub target_address: Option<String>,
    /// Messages that have no outcome yet.
    pub unconfirmed_messages: u64,
}

/// The current state of a link on which the client receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OutgoingLinkStatus {
    /// The link's handle.
    pub handle: u32,
    /// The link's name.
    pub link_name: String,
    /// The client's limit in bytes, if it has one.
    pub max_message_size: Option<u64>,
    /// The messages delivered plus the credit drained.
    pub delivery_count: u32,
    /// The number of messages that the broker may send.
    pub credit: u32,
    /// The source's address.
    pub source_address: String,
    /// The queue's name, which is empty for a management link.
    pub queue_name: String,
    /// Whether the broker sends settled transfers.
    pub send_settled: bool,
    /// The encoded map of the filters in force, or nothing if there are none.
    pub filter: Vec<u8>,
}
