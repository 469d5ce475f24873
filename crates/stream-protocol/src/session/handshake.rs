//! The handshake: peer properties, SASL, tuning and Open. A client may authenticate again on an
//! open connection, to renew a token.

use super::{NAME_MAX, Phase, Session};
use crate::Pairs;
use crate::frame::client::HandshakeRequest;
use crate::frame::wire::{FrameWriter, RequestId};
use crate::frame::{ResponseCode, key};
use crate::host::{Host, LoginRefusal};
use warren_protocol::{parse_amqplain, parse_plain};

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
                (self.phase, self.client_properties) = (Phase::Authenticating, properties);
                FrameWriter::response(&mut self.out, id, ResponseCode::Ok)
                    .pairs(&self.config.properties);
            }
            (Phase::Authenticating, HandshakeRequest::SaslHandshake) => {
                let mut mechanisms = vec!["PLAIN", "AMQPLAIN"];
                mechanisms.extend(host.certificate_user().map(|_| "EXTERNAL"));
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
                    self.complete_login(Err(refusal), host);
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
        let refusal = |code, reason: &str| LoginRefusal {
            code,
            reason: reason.to_owned(),
        };
        let is_renewal = self.phase == Phase::Running;
        if is_renewal && mechanism != self.mechanism {
            return Err(refusal(
                ResponseCode::MechanismChanged,
                "the authentication mechanism cannot change",
            ));
        }
        let unknown = || {
            refusal(
                ResponseCode::MechanismNotSupported,
                "unknown authentication mechanism",
            )
        };
        let malformed = || refusal(ResponseCode::SaslError, "malformed SASL response");
        let user = match mechanism {
            "PLAIN" | "AMQPLAIN" => {
                let parse = if mechanism == "PLAIN" {
                    parse_plain
                } else {
                    parse_amqplain
                };
                // A client may send its token in both fields. The token then names the user.
                let credentials = parse(response)
                    .filter(|(user, password)| user.len() <= NAME_MAX || user == password);
                let (user, password) = credentials.ok_or_else(malformed)?;
                host.authenticate(user, password);
                String::from_utf8_lossy(&user[..user.len().min(NAME_MAX)]).into_owned()
            }
            "EXTERNAL" => {
                let user = host.certificate_user().ok_or_else(unknown)?;
                host.authenticate_external(&user);
                user
            }
            _ => return Err(unknown()),
        };
        if !is_renewal {
            (self.phase, self.user, self.mechanism) = (Phase::Login, user, mechanism.to_owned());
        }
        Ok(())
    }

    /// Completes a login or a renewal with the authenticated user's name. A refusal closes the
    /// connection.
    pub fn complete_login(&mut self, result: Result<String, LoginRefusal>, host: &mut impl Host) {
        let Some(request) = self.login_request.take() else {
            return;
        };
        let is_renewal = self.phase == Phase::Running;
        let refusal = match result {
            Ok(user) if is_renewal && user != self.user => LoginRefusal {
                code: ResponseCode::UserChanged,
                reason: "the user cannot change".to_owned(),
            },
            Ok(_) if is_renewal => {
                self.respond(request, ResponseCode::Ok);
                return self.review_permissions(host);
            }
            Ok(user) => {
                self.respond(request, ResponseCode::Ok);
                (self.phase, self.user, self.login_result) = (Phase::Tuning, user, Some(Ok(())));
                FrameWriter::new(&mut self.out, key::TUNE)
                    .u32(self.config.frame_max)
                    .u32(self.config.heartbeat_s.into());
                return;
            }
            Err(refusal) => refusal,
        };
        self.respond(request, refusal.code);
        self.login_result
            .get_or_insert_with(|| Err(refusal.reason.clone()));
        self.end_subscriptions(|_| true, host);
        self.drop_connection(refusal.code as u16, refusal.reason);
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
        if let Err(reason) = host.open_vhost(vhost) {
            self.respond(id, ResponseCode::VhostRefused)
                .pairs(&Pairs::new());
            return self.drop_connection(ResponseCode::VhostRefused as u16, reason);
        }
        let address = [
            ("advertised_host", self.config.advertised_host.clone()),
            ("advertised_port", self.config.advertised_port.to_string()),
        ];
        self.respond(id, ResponseCode::Ok).pairs(&address);
        (self.phase, self.vhost) = (Phase::Running, vhost.to_owned());
    }

    /// Returns the result of the first login, with the reason for a refusal.
    #[must_use]
    pub fn login_result(&self) -> Option<Result<(), &str>> {
        let result = self.login_result.as_ref()?;
        Some(result.as_ref().map_err(String::as_str).copied())
    }

    /// Returns the user's name, or an empty string before the login.
    #[must_use]
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the virtual host, or an empty string before the connection is open.
    #[must_use]
    pub fn vhost(&self) -> &str {
        &self.vhost
    }

    /// Returns the SASL mechanism.
    #[must_use]
    pub fn mechanism(&self) -> &str {
        &self.mechanism
    }

    /// Returns the client's peer properties.
    #[must_use]
    pub fn client_properties(&self) -> &Pairs {
        &self.client_properties
    }

    /// Returns the client's `connection_name` property, or else its `product` property.
    #[must_use]
    pub fn client(&self) -> &str {
        &self.client
    }

    /// Returns the negotiated heartbeat interval in seconds; 0 means disabled.
    #[must_use]
    pub fn heartbeat_s(&self) -> u16 {
        self.heartbeat_s
    }
}
