//! The performatives that open and close connections and sessions.

use super::composite::composite;
use super::{AmqpError, Symbols};
use crate::value::Elements;

composite! {
    /// Opens a connection and announces its limits.
    pub struct Open<'a>(0x10, "open") {
        /// The name of this peer.
        Expected container_id: &'a str,
        /// The host that the client wants to reach.
        Optional hostname: Option<&'a str>,
        /// The largest frame that this peer accepts.
        Optional max_frame_size: u32 = u32::MAX,
        /// The highest channel number that this peer accepts.
        Optional channel_max: u16 = u16::MAX,
        /// The longest silence that this peer tolerates, in milliseconds.
        Optional idle_time_out: Option<u32>,
        /// The languages in which this peer can write.
        Optional outgoing_locales: Symbols<'a>,
        /// The languages that this peer wants to receive.
        Optional incoming_locales: Symbols<'a>,
        /// The extensions that this peer supports.
        Optional offered_capabilities: Symbols<'a>,
        /// The extensions that this peer may use if the other offers them.
        Optional desired_capabilities: Symbols<'a>,
        /// A map with symbol keys.
        Optional properties: Elements<'a>,
    }
}

composite! {
    /// Begins a session.
    pub struct Begin<'a>(0x11, "begin") {
        /// The channel of the `begin` that this one answers.
        Optional remote_channel: Option<u16>,
        /// The id of the next transfer frame that this peer will send.
        Mandatory next_outgoing_id: u32,
        /// The number of transfer frames that this peer can receive.
        Mandatory incoming_window: u32,
        /// The number of transfer frames that this peer may want to send.
        Mandatory outgoing_window: u32,
        /// The highest link handle that this peer accepts.
        Optional handle_max: u32 = u32::MAX,
        /// The extensions that this peer supports.
        Optional offered_capabilities: Symbols<'a>,
        /// The extensions that this peer may use if the other offers them.
        Optional desired_capabilities: Symbols<'a>,
        /// A map with symbol keys.
        Optional properties: Elements<'a>,
    }
}

composite! {
    /// Ends a session.
    pub struct End<'a>(0x17, "end") {
        /// The cause, if it is an error.
        Optional error: Option<AmqpError<'a>>,
    }
}

composite! {
    /// Closes a connection.
    pub struct Close<'a>(0x18, "close") {
        /// The cause, if it is an error.
        Optional error: Option<AmqpError<'a>>,
    }
}
