//! The handshake: peer properties, SASL, tuning and Open. A client may authenticate again on an
//! open connection, to renew a token.

use super::{NAME_MAX, Phase, Session};
use crate::Pairs;
use crate::frame::client::HandshakeRequest;
use crate::frame::wire::{FrameWriter, RequestId};
use crate::frame::{ResponseCode, key};
use crate::host::Host;
use warren_amqp091::{parse_amqplain, parse_plain};
use warren_session_host::{Credentials, Identity as _, LoginError};

/// Why a login or a renewal was refused. The text is for the log.
#[derive(Debug, thiserror::Error)]
enum LoginRefusal {
    #[error("the authentication mechanism cannot change")]
    MechanismChanged,
    #[error("unknown authentication mechanism")]
    UnknownMechanism,
    #[error("malformed SASL response")]
    Malformed,
    #[error(transparent)]
    Host(LoginError),
}

impl LoginRefusal {
    /// Returns the code for the client.
    fn code(&self) -> ResponseCode {
        match self {
            Self::MechanismChanged => ResponseCode::MechanismChanged,
            Self::UnknownMechanism => ResponseCode::MechanismNotSupported,
            Self::Malformed => ResponseCode::SaslError,
            Self::Host(LoginError::UserChanged) => ResponseCode::UserChanged,
            Self::Host(_) => ResponseCode::AuthenticationFailed,
        }
    }
}

impl Session {
    pub(super) fn handshake(
        &mut self,
        id: RequestId,
        request: HandshakeRequest<'_>,
        host: &mut impl Host,
    ) {
        match (self.phase, request) {
            (Phase::Connected, HandshakeRequest::PeerProperties(properties)) => {
                let find = |key| properties.iter().find(|(name, _)| name == key);
                if let Some((_, name)) = find("connection_name").or_else(|| find("product")) {
                    self.client = name[..name.floor_char_boundary(NAME_MAX)].to_owned();
                }
                // The JavaScript client reads a chunk either as simple entries or as one batch, and
                // drops the entries after that batch.
                self.isolates_sub_batches = find("platform")
                    .is_some_and(|(_, platform)| platform.eq_ignore_ascii_case("javascript"));
                (self.phase, self.client_properties) = (Phase::Authenticating, properties);
                FrameWriter::response(&mut self.out, id, ResponseCode::Ok)
                    .pairs(&self.config.properties);
            }
            (Phase::Authenticating, HandshakeRequest::SaslHandshake) => {
                let mut mechanisms = vec!["PLAIN", "AMQPLAIN"];
                mechanisms.extend(self.certificate_user(host).map(|_| "EXTERNAL"));
                self.respond(id, ResponseCode::Ok).strings(&mechanisms);
            }
            (
                Phase::Authenticating | Phase::Running,
                HandshakeRequest::SaslAuthenticate {
                    mechanism,
                    response,
                },
            ) => {
                self.login_request = Some(id);
                if let Err(refusal) = self.begin_login(mechanism, response, host) {
                    self.refuse_login(id, &refusal, host);
                }
            }
            (Phase::Opening, HandshakeRequest::Open { vhost }) => self.open(id, vhost, host),
            _ => self.fail_unexpected(host),
        }
    }

    fn begin_login(
        &mut self,
        mechanism: &str,
        response: &[u8],
        host: &mut impl Host,
    ) -> Result<(), LoginRefusal> {
        let is_renewal = self.phase == Phase::Running;
        if is_renewal && mechanism != self.mechanism {
            return Err(LoginRefusal::MechanismChanged);
        }
        let certified;
        let credentials = match mechanism {
            "PLAIN" => password(parse_plain(response))?,
            "AMQPLAIN" => password(parse_amqplain(response))?,
            "EXTERNAL" => {
                certified = self
                    .certificate_user(host)
                    .ok_or(LoginRefusal::UnknownMechanism)?;
                Credentials::Certificate(&certified)
            }
            _ => return Err(LoginRefusal::UnknownMechanism),
        };
        if is_renewal {
            let in_use = self.streams_in_use().map(|(stream, ..)| stream.id);
            host.identity()
                .reauthenticate(credentials, in_use.collect());
            return Ok(());
        }
        self.user = match credentials {
            Credentials::Password { user, .. } => {
                String::from_utf8_lossy(&user[..user.len().min(NAME_MAX)]).into_owned()
            }
            Credentials::Certificate(user) => user.to_owned(),
            Credentials::Anonymous => String::new(),
        };
        (self.phase, self.mechanism) = (Phase::Login, mechanism.to_owned());
        if let Some(result) = host.identity().authenticate(credentials) {
            self.complete_login(result, host);
        }
        Ok(())
    }

    /// Returns the user that the client's certificate names, if that user may log in.
    fn certificate_user(&self, host: &mut impl Host) -> Option<String> {
        let user = self.config.certificate_user.clone();
        user.filter(|user| host.identity().accepts_certificate(user))
    }

    /// Completes a login or a renewal. A refusal closes the connection.
    pub fn complete_login(&mut self, result: Result<(), LoginError>, host: &mut impl Host) {
        let Some(request) = self.login_request.take() else {
            return;
        };
        if let Err(error) = result {
            return self.refuse_login(request, &LoginRefusal::Host(error), host);
        }
        self.user = host.identity().adopt().to_owned();
        self.respond(request, ResponseCode::Ok);
        if self.phase == Phase::Running {
            return self.review_permissions(host);
        }
        (self.phase, self.login_succeeded) = (Phase::Tuning, Some(true));
        FrameWriter::new(&mut self.out, key::TUNE)
            .u32(self.config.frame_max)
            .u32(self.config.heartbeat_s.into());
    }

    fn refuse_login(&mut self, request: RequestId, refusal: &LoginRefusal, host: &mut impl Host) {
        self.respond(request, refusal.code());
        if self.login_succeeded.is_none() {
            (self.login_succeeded, self.refused_login) = (Some(false), Some(refusal.to_string()));
        }
        self.end_subscriptions(|_| true, host);
        self.drop_connection(refusal.code() as u16, refusal.to_string());
    }

    /// Applies the client's Tune, in which a frame size of 0 means unlimited.
    pub(super) fn tune(&mut self, frame_max: u32, heartbeat_s: u32) {
        if frame_max != 0 {
            self.frame_max = frame_max.min(self.config.frame_max);
        }
        self.heartbeat_s = u16::try_from(heartbeat_s).unwrap_or(u16::MAX);
        self.phase = Phase::Opening;
    }

    fn open(&mut self, id: RequestId, vhost: &str, host: &mut impl Host) {
        let vhost = &vhost[..vhost.floor_char_boundary(2 * NAME_MAX)];
        if let Err(refusal) = host.identity().open_vhost(vhost) {
            self.respond(id, ResponseCode::VhostRefused)
                .pairs(&Pairs::new());
            return self.drop_connection(ResponseCode::VhostRefused as u16, refusal.text);
        }
        let address = [
            ("advertised_host", self.config.advertised_host.clone()),
            ("advertised_port", self.config.advertised_port.to_string()),
        ];
        self.respond(id, ResponseCode::Ok).pairs(&address);
        (self.phase, self.vhost) = (Phase::Running, vhost.to_owned());
    }

    /// Returns the client's peer properties.
    #[must_use]
    pub fn client_properties(&self) -> &Pairs {
        &self.client_properties
    }
}

/// Checks the user name and password of a SASL response.
fn password<'a>(parsed: Option<(&'a [u8], &'a [u8])>) -> Result<Credentials<'a>, LoginRefusal> {
    // A client may send its token in both fields. The token then names the user.
    let valid = parsed.filter(|(user, password)| user.len() <= NAME_MAX || user == password);
    let (user, password) = valid.ok_or(LoginRefusal::Malformed)?;
    Ok(Credentials::Password { user, password })
}
