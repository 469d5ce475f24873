//! The protocol headers, and the SASL exchange between them.

use super::{Connection, Phase};
use crate::error::{ProtocolError, Result, truncated};
use warren_amqp10::{
    AMQP_HEADER, SASL_HEADER, Sasl, SaslChallenge, SaslCode, SaslMechanisms, SaslOutcome, Symbols,
    condition,
};
use warren_amqp091::{parse_amqplain, parse_plain};
use warren_session_host::{
    CloseCause, Credentials, Host, Identity as _, LoginError, LoginRefusal, password_login,
};

/// The length to which a mechanism's name is cut for the log.
const MECHANISM_BYTES_MAX: usize = 64;

/// The progress and the result of the login.
#[derive(Debug, Default)]
pub(super) struct Login {
    /// Empty until `sasl-init` has arrived.
    pub(super) mechanism: String,
    pub(super) has_succeeded: Option<bool>,
    pub(super) refusal: Option<String>,
    certificate_user: Option<String>,
}

impl Connection {
    /// Sets the user named by the client's TLS certificate, which the host has verified. Call this
    /// before the first [`warren_session_host::DuplexSession::input`].
    pub fn set_certificate_user(&mut self, user: String) {
        self.login.certificate_user = Some(user);
    }

    /// Completes a login that the host checked asynchronously. Call [`warren_session_host::DuplexSession::input`] again
    /// afterwards.
    pub fn complete_login(
        &mut self,
        result: std::result::Result<(), LoginError>,
        host: &mut impl Host,
    ) {
        match (self.phase, result) {
            (Phase::Login, Ok(())) => {
                self.core.user = host.identity().adopt().to_owned();
                self.write_outcome(SaslCode::Ok);
                (self.login.has_succeeded, self.phase) = (Some(true), Phase::AmqpHeader);
            }
            (Phase::Login, Err(error)) => self.refuse_login(&error.into()),
            (_, _) => {}
        }
    }

    /// Answers either protocol header. Returns its length once it is complete.
    pub(super) fn handle_header(&mut self, buf: &[u8], host: &mut impl Host) -> Option<usize> {
        let received = buf.first_chunk::<8>()?;
        let is_first = self.phase == Phase::SaslHeader;
        let expected = if is_first { SASL_HEADER } else { AMQP_HEADER };
        self.core.out.extend_from_slice(&expected);
        if *received != expected {
            let name = if is_first { "SASL" } else { "protocol" };
            let received = received.escape_ascii();
            let text = format!("expected the AMQP 1.0 {name} header, received '{received}'");
            self.close_cause = Some(CloseCause::by_server(0, text));
            self.phase = Phase::Closed;
        } else if is_first {
            self.offer_mechanisms(host);
            self.phase = Phase::Sasl;
        } else {
            self.phase = Phase::Open;
        }
        Some(received.len())
    }

    /// Some clients choose `EXTERNAL` whenever it is offered, so it is offered only if it can succeed.
    /// The offer of `ANONYMOUS` does not reveal whether its user exists.
    fn offer_mechanisms(&mut self, host: &mut impl Host) {
        let identity = host.identity();
        let certified = self.login.certificate_user.as_ref();
        let may_be_external = certified.is_some_and(|user| identity.accepts_certificate(user));
        let mut names = vec!["PLAIN", "AMQPLAIN"];
        names.extend(identity.accepts_anonymous().then_some("ANONYMOUS"));
        names.extend(may_be_external.then_some("EXTERNAL"));
        let mechanisms = Symbols::new(&names);
        SaslMechanisms { mechanisms }.encode(&mut self.core.out);
    }

    pub(super) fn handle_sasl(&mut self, frame: &Sasl<'_>, host: &mut impl Host) -> Result {
        match (frame, self.login.mechanism.is_empty()) {
            (Sasl::Init(init), true) => {
                self.login.mechanism = truncated(init.mechanism, MECHANISM_BYTES_MAX).to_owned();
                match (init.mechanism, init.initial_response) {
                    ("PLAIN" | "AMQPLAIN", None) => {
                        SaslChallenge::default().encode(&mut self.core.out);
                    }
                    (_, response) => self.log_in(response.unwrap_or_default(), host),
                }
            }
            (Sasl::Response(frame), false) => self.log_in(frame.response, host),
            (_, _) => {
                let text = format!("unexpected frame '{}' during the login", frame.name());
                return Err(ProtocolError::connection(condition::ILLEGAL_STATE, text));
            }
        }
        Ok(())
    }

    fn log_in(&mut self, response: &[u8], host: &mut impl Host) {
        let (mechanism, user) = (self.login.mechanism.as_str(), &mut self.core.user);
        let credentials = match (mechanism, &self.login.certificate_user) {
            ("PLAIN", _) => password_login(mechanism, parse_plain(response), user),
            ("AMQPLAIN", _) => password_login(mechanism, parse_amqplain(response), user),
            ("ANONYMOUS", _) => Ok(Credentials::Anonymous),
            ("EXTERNAL", Some(certified)) => {
                user.clone_from(certified);
                Ok(Credentials::Certificate(certified))
            }
            (_, _) => Err(LoginRefusal::UnknownMechanism(mechanism.to_owned())),
        };
        self.phase = Phase::Login;
        match credentials.map(|credentials| host.identity().authenticate(credentials)) {
            Ok(Some(result)) => self.complete_login(result, host),
            Ok(None) => {}
            Err(refusal) => self.refuse_login(&refusal),
        }
    }

    fn refuse_login(&mut self, refusal: &LoginRefusal) {
        self.write_outcome(SaslCode::Auth);
        self.login.refusal = Some(refusal.to_string());
        (self.login.has_succeeded, self.phase) = (Some(false), Phase::Closed);
    }

    fn write_outcome(&mut self, code: SaslCode) {
        let outcome = SaslOutcome {
            code,
            additional_data: None,
        };
        outcome.encode(&mut self.core.out);
    }
}
