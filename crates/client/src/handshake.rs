//! The client's side of the handshake, from the protocol header to channel.open-ok, without I/O.

use warren_protocol::{
    ConnectionOpen, ConnectionStartOk, ConnectionTuneOk, Method, OwnedTable, PROTOCOL_HEADER,
    ShortStr, TableBuilder,
};

use crate::request::frame;
use crate::{FRAME_MAX, ReplyMethod};

/// The credentials and the connection parameters for a handshake.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// The user's name.
    pub user: &'a [u8],
    /// The password, sent by the mechanism PLAIN.
    pub password: &'a [u8],
    /// The virtual host.
    pub vhost: ShortStr<'a>,
    /// Client properties that the broker shows, such as `connection_name`.
    pub properties: &'a [(&'a str, &'a str)],
    /// The extensions that the client understands.
    pub capabilities: &'a [&'a str],
    /// The highest channel number.
    pub channel_max: u16,
    /// The heartbeat interval in seconds; 0 disables heartbeats. The caller must send them.
    pub heartbeat_s: u16,
}

impl Login<'_> {
    /// Returns a login as `guest` to the virtual host `/`, without heartbeats.
    pub fn guest() -> Self {
        Self {
            user: b"guest",
            password: b"guest",
            vhost: "/".into(),
            properties: &[],
            capabilities: &[
                "publisher_confirms",
                "basic.nack",
                "consumer_cancel_notify",
                "authentication_failure_close",
            ],
            channel_max: 1,
            heartbeat_s: 0,
        }
    }

    fn start_ok(&self) -> Vec<u8> {
        let mut properties = TableBuilder::new();
        for &(key, value) in self.properties {
            properties.put(key, &value.into());
        }
        let capabilities: OwnedTable = self.capabilities.iter().map(|&key| (key, true)).collect();
        properties.put("capabilities", &capabilities.into());
        frame(ConnectionStartOk {
            client_properties: properties.as_table(),
            mechanism: "PLAIN".into(),
            response: &[b"\0", self.user, b"\0", self.password].concat(),
            locale: "en_US".into(),
        })
    }
}

/// The progress of a handshake.
///
/// The simulator sends each step as a separate write, so changing the steps or their bytes changes
/// the run that a seed produces.
pub struct Handshake<'a> {
    login: Login<'a>,
    steps: u8,
    frame_max: u32,
}

impl<'a> Handshake<'a> {
    /// Creates a handshake that starts with the protocol header.
    pub const fn new(login: Login<'a>) -> Self {
        Self {
            login,
            steps: 0,
            frame_max: FRAME_MAX,
        }
    }

    /// Returns the next bytes to send and the name of the reply to wait for, if any. Returns `None`
    /// once the channel is open.
    pub fn step(&mut self) -> Option<(Vec<u8>, Option<&'static str>)> {
        let virtual_host = self.login.vhost;
        let open = ConnectionOpen { virtual_host };
        let tune_ok = ConnectionTuneOk {
            channel_max: self.login.channel_max,
            frame_max: self.frame_max,
            heartbeat: self.login.heartbeat_s,
        };
        let step = match self.steps {
            0 => (PROTOCOL_HEADER.to_vec(), Some("connection.start")),
            1 => (self.login.start_ok(), Some("connection.tune")),
            2 => (frame(tune_ok), None),
            3 => (frame(open), Some("connection.open-ok")),
            4 => (frame(Method::ChannelOpen), Some("channel.open-ok")),
            5.. => return None,
        };
        self.steps += 1;
        Some(step)
    }

    /// Processes a step's reply and returns the `frame_max` to use from now on: [`FRAME_MAX`],
    /// unless the broker has offered less.
    pub fn negotiate(&mut self, reply: ReplyMethod) -> u32 {
        if let ReplyMethod::Tune(offered @ 1..) = reply {
            self.frame_max = offered.min(FRAME_MAX);
        }
        self.frame_max
    }
}
