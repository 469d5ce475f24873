//! The client's side of the handshake, from the protocol header to channel.open-ok, without I/O.
//!
//! The caller sends the bytes of each [`Handshake::step`], and passes the step's reply, if it has
//! one, to [`Handshake::handle_reply`].

use warren_amqp091::{
    ConnectionOpen, ConnectionSecureOk, ConnectionStartOk, ConnectionTune, ConnectionTuneOk,
    FRAME_MIN_SIZE, Method, OwnedTable, PROTOCOL_HEADER, ShortStr, TableBuilder,
};

use crate::request::frame;
use crate::{FRAME_MAX, HandshakeError, Mechanism, sasl};

/// The credentials and the connection parameters for a handshake.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    /// The user's name.
    pub user: &'a [u8],
    /// The password.
    pub password: &'a [u8],
    /// The acceptable SASL mechanisms, in order of preference. `None` uses PLAIN, whether or not
    /// the broker offers it.
    pub mechanisms: Option<&'a [Mechanism]>,
    /// The virtual host.
    pub vhost: ShortStr<'a>,
    /// Client properties that the broker shows, such as `connection_name`.
    pub properties: &'a [(&'a str, &'a str)],
    /// The extensions that the client understands.
    pub capabilities: &'a [&'a str],
    /// The highest channel number.
    pub channel_max: Limit<u16>,
    /// The size of the largest frame in bytes. It is raised to the protocol's minimum.
    pub frame_max: Limit<u32>,
    /// The heartbeat interval in seconds. The caller must send the heartbeats.
    pub heartbeat_s: Limit<u16>,
    /// Whether the handshake ends by opening [`CHANNEL`](crate::CHANNEL).
    pub opens_channel: bool,
}

impl Login<'_> {
    /// Returns a login as `guest` to the virtual host `/`, with one channel and no heartbeats.
    pub fn guest() -> Self {
        Self {
            user: b"guest",
            password: b"guest",
            mechanisms: None,
            vhost: "/".into(),
            properties: &[],
            capabilities: &[
                "publisher_confirms",
                "basic.nack",
                "consumer_cancel_notify",
                "authentication_failure_close",
            ],
            channel_max: Limit::Exactly(1),
            frame_max: Limit::AtMost(FRAME_MAX),
            heartbeat_s: Limit::Exactly(0),
            opens_channel: true,
        }
    }

    fn start_ok(&self, mechanism: Mechanism) -> Vec<u8> {
        let mut properties = TableBuilder::new();
        for &(key, value) in self.properties {
            properties.put(key, &value.into());
        }
        if !self.capabilities.is_empty() {
            let table: OwnedTable = self.capabilities.iter().map(|&key| (key, true)).collect();
            properties.put("capabilities", &table.into());
        }
        frame(ConnectionStartOk {
            client_properties: properties.as_table(),
            mechanism: mechanism.name().into(),
            response: &mechanism.initial_response(self.user, self.password),
            locale: "en_US".into(),
        })
    }

    fn tune(&self, offer: &ConnectionTune) -> ConnectionTuneOk {
        ConnectionTuneOk {
            channel_max: self.channel_max.negotiate(offer.channel_max),
            frame_max: self
                .frame_max
                .negotiate(offer.frame_max)
                .max(FRAME_MIN_SIZE),
            heartbeat: self.heartbeat_s.negotiate(offer.heartbeat),
        }
    }
}

/// How the client answers one of the limits in `connection.tune`.
#[derive(Clone, Copy, Debug)]
pub enum Limit<T> {
    /// This value, regardless of the offer.
    Exactly(T),
    /// The lower of this value and the broker's offer, where 0 means unlimited.
    AtMost(T),
}

impl<T: Ord + Default> Limit<T> {
    fn negotiate(self, offer: T) -> T {
        match self {
            Self::Exactly(own) => own,
            Self::AtMost(own) if own == T::default() || offer == T::default() => own.max(offer),
            Self::AtMost(own) => own.min(offer),
        }
    }
}

/// The progress of a handshake.
///
/// The simulator sends each step as a separate write, so changing the steps or their bytes changes
/// the run that a seed produces.
pub struct Handshake<'a> {
    login: Login<'a>,
    state: State,
    tuning: ConnectionTuneOk,
}

/// The method that the client sends in the current step.
#[derive(Clone, Copy)]
enum State {
    Header,
    StartOk(Mechanism),
    SecureOk,
    TuneOk,
    Open,
    ChannelOpen,
    Done,
}

impl<'a> Handshake<'a> {
    /// Creates a handshake that starts with the protocol header.
    pub fn new(login: Login<'a>) -> Self {
        Self {
            login,
            state: State::Header,
            tuning: login.tune(&ConnectionTune::default()),
        }
    }

    /// Returns the next bytes to send and the name of the reply to wait for, if any. Returns `None`
    /// once the handshake is complete.
    pub fn step(&mut self) -> Option<(Vec<u8>, Option<&'static str>)> {
        let (login, reply) = (&self.login, self.awaited());
        let bytes = match self.state {
            State::Header => PROTOCOL_HEADER.to_vec(),
            State::StartOk(mechanism) => login.start_ok(mechanism),
            State::SecureOk => frame(ConnectionSecureOk {
                response: &sasl::challenge_response(login.password),
            }),
            State::TuneOk => {
                self.state = State::Open;
                frame(self.tuning)
            }
            State::Open => frame(ConnectionOpen {
                virtual_host: login.vhost,
            }),
            State::ChannelOpen => frame(Method::ChannelOpen),
            State::Done => return None,
        };
        Some((bytes, reply))
    }

    /// Processes the payload of a step's reply.
    ///
    /// # Errors
    /// If that is the wrong method, or the broker offers none of the mechanisms.
    pub fn handle_reply(&mut self, payload: &[u8]) -> Result<(), HandshakeError> {
        self.state = match (self.state, Method::decode(payload)) {
            (State::Header, Ok(Method::ConnectionStart(start))) => {
                State::StartOk(match self.login.mechanisms {
                    Some(allowed) => sasl::choose(allowed, start.mechanisms)?,
                    None => Mechanism::Plain,
                })
            }
            (State::StartOk(Mechanism::ChallengeDemo), Ok(Method::ConnectionSecure(_))) => {
                State::SecureOk
            }
            (State::StartOk(_) | State::SecureOk, Ok(Method::ConnectionTune(offer))) => {
                self.tuning = self.login.tune(&offer);
                State::TuneOk
            }
            (State::Open, Ok(Method::ConnectionOpenOk)) if self.login.opens_channel => {
                State::ChannelOpen
            }
            (State::Open, Ok(Method::ConnectionOpenOk))
            | (State::ChannelOpen, Ok(Method::ChannelOpenOk)) => State::Done,
            _ => {
                let expected = self.awaited().unwrap_or("no reply");
                return Err(HandshakeError::Expected(expected));
            }
        };
        Ok(())
    }

    /// Returns the connection's limits. They are final once `connection.tune` has been handled.
    pub const fn tuning(&self) -> ConnectionTuneOk {
        self.tuning
    }

    const fn awaited(&self) -> Option<&'static str> {
        match self.state {
            State::Header => Some("connection.start"),
            State::StartOk(Mechanism::ChallengeDemo) => Some("connection.secure"),
            State::StartOk(_) | State::SecureOk => Some("connection.tune"),
            State::Open => Some("connection.open-ok"),
            State::ChannelOpen => Some("channel.open-ok"),
            State::TuneOk | State::Done => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp091::{ConnectionSecure, ConnectionStart, parse_frame};

    /// Runs a handshake against scripted replies, and returns the bytes of each step.
    fn run(login: Login<'_>, replies: &[Method<'_>]) -> Result<Vec<Vec<u8>>, HandshakeError> {
        let (mut handshake, mut replies) = (Handshake::new(login), replies.iter());
        let mut steps = Vec::new();
        while let Some((bytes, reply)) = handshake.step() {
            steps.push(bytes);
            if reply.is_some() {
                let reply = frame(*replies.next().unwrap());
                handshake.handle_reply(parse_frame(&reply, 0).unwrap().unwrap().payload)?;
            }
        }
        Ok(steps)
    }

    fn start(mechanisms: &[u8]) -> Method<'_> {
        Method::from(ConnectionStart {
            mechanisms,
            ..ConnectionStart::default()
        })
    }

    #[test]
    fn steps_keep_the_bytes_that_pinned_seeds_depend_on() {
        let login = Login {
            capabilities: &["c"],
            frame_max: Limit::Exactly(FRAME_MAX),
            ..Login::guest()
        };
        let offer = ConnectionTune {
            channel_max: 7,
            frame_max: 4096,
            heartbeat: 60,
        };
        let (opened, channel_opened) = (Method::ConnectionOpenOk, Method::ChannelOpenOk);
        let steps = run(login, &[start(b""), offer.into(), opened, channel_opened]);
        let expected: [&[u8]; 5] = [
            b"AMQP\0\0\x09\x01",
            b"\x01\0\0\0\0\0\x3a\0\x0a\0\x0b\0\0\0\x16\x0ccapabilitiesF\0\0\0\x04\x01ct\x01\
              \x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US\xce",
            b"\x01\0\0\0\0\0\x0c\0\x0a\0\x1f\0\x01\0\x02\0\0\0\0\xce",
            b"\x01\0\0\0\0\0\x08\0\x0a\0\x28\x01/\0\0\xce",
            b"\x01\0\x01\0\0\0\x05\0\x14\0\x0a\0\xce",
        ];
        assert_eq!(steps.unwrap(), expected);
    }

    #[test]
    fn smaller_frame_max_is_negotiated() {
        for (frame_max, agreed) in [
            (0, FRAME_MAX),
            (1, 4096),
            (5000, 5000),
            (1 << 20, FRAME_MAX),
        ] {
            let offer = ConnectionTune {
                frame_max,
                ..ConnectionTune::default()
            };
            assert_eq!(Login::guest().tune(&offer).frame_max, agreed);
        }
        assert_eq!(Limit::AtMost(0).negotiate(60), 60);
    }

    #[test]
    fn challenge_is_answered_only_by_its_mechanism() {
        let login = Login {
            mechanisms: Some(&[Mechanism::ChallengeDemo, Mechanism::Plain]),
            opens_channel: false,
            ..Login::guest()
        };
        let replies = |offered| {
            let (secure, tune) = (ConnectionSecure::default(), ConnectionTune::default());
            [
                start(offered),
                secure.into(),
                tune.into(),
                Method::ConnectionOpenOk,
            ]
        };
        let steps = run(login, &replies(b"PLAIN RABBIT-CR-DEMO")).unwrap();
        let response = b"My password is guest";
        assert_eq!(steps[2], frame(ConnectionSecureOk { response }));
        let error = run(login, &replies(b"PLAIN")).unwrap_err();
        assert_eq!(error.to_string(), "expected connection.tune");
    }
}
