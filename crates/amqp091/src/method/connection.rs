//! Arguments of the classes `connection` (10), `channel` (20) and `access` (30).

use super::fields::arguments;
use crate::shortstr::ShortStr;
use crate::table::Table;

arguments! {
    /// `connection.start`: the server opens the handshake.
    ConnectionStart<'a> {
        /// Always 0.
        version_major: u8,
        /// Always 9.
        version_minor: u8,
        /// Product, version, capabilities.
        server_properties: Table<'a>,
        /// SASL mechanisms, separated by spaces.
        mechanisms: &'a [u8],
        /// Message locales, separated by spaces.
        locales: &'a [u8],
    }

    /// `connection.start-ok`: the client picks a mechanism and presents itself.
    ConnectionStartOk<'a> {
        /// Product, version, capabilities, connection name.
        client_properties: Table<'a>,
        /// The SASL mechanism.
        mechanism: ShortStr<'a>,
        /// The SASL response.
        response: &'a [u8],
        /// The message locale.
        locale: ShortStr<'a>,
    }

    /// `connection.secure`: a SASL challenge.
    ConnectionSecure<'a> {
        /// The challenge.
        challenge: &'a [u8],
    }

    /// `connection.secure-ok`: the response to a SASL challenge.
    ConnectionSecureOk<'a> {
        /// The response.
        response: &'a [u8],
    }

    /// `connection.tune`: the server's limits.
    ConnectionTune {
        /// How many channels may be open, 0 for no limit.
        channel_max: u16,
        /// Largest frame in bytes, 0 for no limit.
        frame_max: u32,
        /// Heartbeat interval in seconds, 0 for none.
        heartbeat: u16,
    }

    /// `connection.tune-ok`: the client's choice within the server's limits.
    ConnectionTuneOk {
        /// How many channels may be open, 0 for no limit.
        channel_max: u16,
        /// Largest frame in bytes, 0 for no limit.
        frame_max: u32,
        /// Heartbeat interval in seconds, 0 for none.
        heartbeat: u16,
    }

    /// `connection.open`: the client chooses a virtual host.
    ConnectionOpen<'a> {
        /// The virtual host's name, taken literally.
        virtual_host: ShortStr<'a>,
    } => skip(ShortStr<'_>, bool)

    /// `connection.close`: either side ends the connection.
    ConnectionClose<'a> {
        /// The reply code.
        reply_code: u16,
        /// The reply text.
        reply_text: ShortStr<'a>,
        /// Class of the method at fault, or 0.
        class_id: u16,
        /// Id of the method at fault, or 0.
        method_id: u16,
    }

    /// `connection.blocked` (RabbitMQ): the server has stopped accepting publishes.
    ConnectionBlocked<'a> {
        /// The reason, which names the alarm.
        reason: ShortStr<'a>,
    }

    /// `connection.update-secret` (RabbitMQ): the client renews its credentials.
    ConnectionUpdateSecret<'a> {
        /// The new secret.
        new_secret: &'a [u8],
        /// The reason for the update, for logging.
        reason: ShortStr<'a>,
    }

    /// `channel.flow`: requests that the peer pause or resume sending content.
    ChannelFlow {
        /// Resume (true) or pause (false).
        active: bool,
    }

    /// `channel.flow-ok`: the reply to `channel.flow`.
    ChannelFlowOk {
        /// The flow state now in force.
        active: bool,
    }

    /// `channel.close`: either side ends the channel.
    ChannelClose<'a> {
        /// The reply code.
        reply_code: u16,
        /// The reply text.
        reply_text: ShortStr<'a>,
        /// Class of the method at fault, or 0.
        class_id: u16,
        /// Id of the method at fault, or 0.
        method_id: u16,
    }

    /// `access.request`: obsolete since 0-9; still sent by old clients.
    AccessRequest<'a> {
        /// The realm.
        realm: ShortStr<'a>,
        /// Exclusive access.
        exclusive: bool,
        /// Passive access.
        passive: bool,
        /// Active access.
        active: bool,
        /// Write access.
        write: bool,
        /// Read access.
        read: bool,
    }

    /// `access.request-ok`: the reply to `access.request`.
    AccessRequestOk {
        /// An access ticket. Later methods carry it in a reserved field, which is ignored.
        ticket: u16,
    }
}
