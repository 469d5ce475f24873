//! The connection handshake: protocol header, authentication, tuning and connection.open.
//!
//! `Session` calls each handler in the phase that expects its method. The handler advances to the
//! next phase or refuses the connection.

use crate::ProtocolError;
use crate::authorization::WaitingMethod;
use crate::config::ServerIdentity;
use crate::connection::{Phase, Session};
use crate::input::Step;
use warren_amqp091 as wire;
use warren_amqp091::{
    COMMAND_INVALID, FRAME_MIN_SIZE, Method, NOT_ALLOWED, OwnedTable, OwnedValue, PROTOCOL_HEADER,
    Table,
};
use warren_model::Refusal;
use warren_model::message::GET_RECORDS_CAPABILITY;
use warren_session_host::{
    CloseCause, Credentials, Host, HostRequest, Identity as _, LoginError, LoginRefusal,
    password_login,
};

/// The protocol header of AMQP 0-9. Like RabbitMQ, the server treats such clients as 0-9-1 clients,
/// since the two versions are close enough.
const HEADER_0_9: [u8; 8] = *b"AMQP\x01\x01\0\x09";

impl Session {
    pub(crate) fn protocol_header(&mut self, buf: &[u8], host: &mut impl Host) -> Step {
        let compared = buf.len().min(PROTOCOL_HEADER.len());
        let may_be = |header: &[u8; 8]| buf[..compared] == header[..compared];
        if !may_be(&PROTOCOL_HEADER) && !may_be(&HEADER_0_9) {
            self.core.out.extend_from_slice(&PROTOCOL_HEADER);
            let received = buf[..compared].escape_ascii();
            let text = format!("expected the AMQP 0-9-1 protocol header, received '{received}'");
            self.close_cause = Some(CloseCause::by_server(0, text));
            self.phase = Phase::Closed;
            return Step::Consumed(buf.len());
        }
        if compared < PROTOCOL_HEADER.len() {
            return Step::Wait;
        }
        // Some clients choose EXTERNAL whenever it is offered, even if they have a password and
        // present a certificate only for TLS. Offer it only if it would succeed.
        let certified = self.certificate_user.as_ref();
        let may_be_external =
            certified.is_some_and(|user| host.identity().accepts_certificate(user));
        let mut mechanisms = vec!["PLAIN", "AMQPLAIN"];
        mechanisms.extend(self.limits.rabbit_cr_demo.then_some("RABBIT-CR-DEMO"));
        mechanisms.extend(may_be_external.then_some("EXTERNAL"));
        let mechanisms = mechanisms.join(" ");
        let properties = server_properties(&self.identity).to_bytes();
        let start = wire::ConnectionStart {
            version_major: 0,
            version_minor: 9,
            server_properties: Table::parse(&properties).unwrap_or(Table::EMPTY),
            mechanisms: mechanisms.as_bytes(),
            locales: b"en_US",
        };
        Method::ConnectionStart(start).write(0, &mut self.core.out);
        self.phase = Phase::StartOk;
        Step::Consumed(PROTOCOL_HEADER.len())
    }

    pub(crate) fn start_ok(
        &mut self,
        m: &wire::ConnectionStartOk<'_>,
        host: &mut impl Host,
    ) -> Result<(), ProtocolError> {
        if let Some(wire::Value::Table(capabilities)) = m.client_properties.get("capabilities") {
            let has = |name: &str| matches!(capabilities.get(name), Some(wire::Value::Bool(true)));
            self.authentication_failure_close = has("authentication_failure_close");
            self.connection_blocked = has("connection.blocked");
            self.core.consumer_cancel_notify = has("consumer_cancel_notify");
            self.core.gets_records = has(GET_RECORDS_CAPABILITY);
        }
        for key in ["connection_name", "product"] {
            if let Some(wire::Value::LongStr(name)) = m.client_properties.get(key) {
                self.client = String::from_utf8_lossy(&name[..name.len().min(256)]).into_owned();
                break;
            }
        }
        self.client_properties = m.client_properties.as_bytes().to_vec();
        self.mechanism = m.mechanism.to_string();
        let credentials = match (m.mechanism.as_bytes(), &self.certificate_user) {
            (b"PLAIN", _) => wire::parse_plain(m.response),
            (b"AMQPLAIN", _) => wire::parse_amqplain(m.response),
            (b"RABBIT-CR-DEMO", _) if self.limits.rabbit_cr_demo => {
                self.challenged_user = Some(m.response.to_vec());
                let challenge = b"Please tell me your password";
                Method::ConnectionSecure(wire::ConnectionSecure { challenge })
                    .write(0, &mut self.core.out);
                return Ok(());
            }
            (b"EXTERNAL", Some(user)) => {
                self.core.user.clone_from(user);
                self.phase = Phase::Login;
                if let Some(result) = host.identity().authenticate(Credentials::Certificate(user)) {
                    self.complete_login(result, host);
                }
                return Ok(());
            }
            _ => {
                let reason = LoginRefusal::UnknownMechanism(self.mechanism.clone()).to_string();
                let text = format!("COMMAND_INVALID - {reason}");
                (self.login_succeeded, self.refused_login) = (Some(false), Some(reason));
                return Err(ProtocolError::Connection(COMMAND_INVALID, text));
            }
        };
        self.log_in(credentials, host);
        Ok(())
    }

    pub(crate) fn secure_ok(&mut self, response: &[u8], host: &mut impl Host) {
        let user = self.challenged_user.take();
        self.log_in(
            user.as_deref()
                .zip(response.strip_prefix(b"My password is ")),
            host,
        );
    }

    fn log_in(&mut self, credentials: Option<(&[u8], &[u8])>, host: &mut impl Host) {
        let credentials = match password_login(&self.mechanism, credentials, &mut self.core.user) {
            Ok(credentials) => credentials,
            Err(reason) => return self.apply_login_result(Err(reason), host),
        };
        self.phase = Phase::Login;
        if let Some(result) = host.identity().authenticate(credentials) {
            self.complete_login(result, host);
        }
    }

    /// Completes a login that the host checked asynchronously. Call [`Session::input`] again
    /// afterwards.
    pub fn complete_login(&mut self, result: Result<(), LoginError>, host: &mut impl Host) {
        if self.phase == Phase::Login {
            self.apply_login_result(result.map_err(Into::into), host);
        }
    }

    /// Sends connection.tune after a successful login. After a failed one, sends connection.close
    /// if the client supports `authentication_failure_close`, and otherwise drops the connection.
    fn apply_login_result(&mut self, result: Result<(), LoginRefusal>, host: &mut impl Host) {
        self.login_succeeded = Some(result.is_ok());
        match result {
            Ok(()) => {
                self.core.user = host.identity().adopt().to_owned();
                let tune = wire::ConnectionTune {
                    channel_max: self.limits.channel_max,
                    frame_max: self.limits.frame_max,
                    heartbeat: self.limits.heartbeat_s,
                };
                Method::ConnectionTune(tune).write(0, &mut self.core.out);
                self.phase = Phase::TuneOk;
            }
            Err(reason) => {
                self.refused_login = Some(reason.to_string());
                if self.authentication_failure_close {
                    let text = format!(
                        "Login was refused using authentication mechanism {}. For details see the broker logfile.",
                        self.mechanism
                    );
                    self.refuse(wire::ACCESS_REFUSED, &text, host);
                } else {
                    self.phase = Phase::Closed;
                }
            }
        }
    }

    pub(crate) fn tune_ok(&mut self, m: &wire::ConnectionTuneOk) -> Result<(), ProtocolError> {
        check_tuned(
            "channel_max",
            u32::from(m.channel_max),
            0,
            u32::from(self.limits.channel_max),
        )?;
        check_tuned(
            "frame_max",
            m.frame_max,
            FRAME_MIN_SIZE,
            self.limits.frame_max,
        )?;
        self.channel_max = m.channel_max;
        self.core.frame_max = m.frame_max;
        self.heartbeat_s = m.heartbeat;
        self.phase = Phase::Open;
        Ok(())
    }

    pub(crate) fn connection_open(
        &mut self,
        m: &wire::ConnectionOpen<'_>,
        host: &mut impl Host,
    ) -> Result<(), ProtocolError> {
        self.open_vhost(m.virtual_host.as_str()?, host)
    }

    pub(crate) fn open_vhost(
        &mut self,
        vhost: &str,
        host: &mut impl Host,
    ) -> Result<(), ProtocolError> {
        if let Err(refusal) = host.identity().open_vhost(vhost) {
            if !host.identity().has_open_questions() {
                return Err(Refusal::new(NOT_ALLOWED, refusal.text).into());
            }
            let id = self.core.next_request();
            self.waiting = Some((id, WaitingMethod::Open(vhost.to_owned())));
            host.request(0, id, HostRequest::Authorize);
            return Ok(());
        }
        self.core.vhost = vhost.to_owned();
        Method::ConnectionOpenOk.write(0, &mut self.core.out);
        self.phase = Phase::Running;
        Ok(())
    }
}

/// Checks a value from connection.tune-ok against the minimum and the server's offer. For both
/// `value` and `offered`, 0 means unlimited.
fn check_tuned(name: &str, value: u32, minimum: u32, offered: u32) -> Result<(), ProtocolError> {
    let text = if value != 0 && value < minimum {
        format!("negotiated {name} = {value} is lower than the minimum allowed value ({minimum})")
    } else if offered != 0 && (value == 0 || value > offered) {
        let value = if value == 0 {
            "no limit (0)".to_owned()
        } else {
            value.to_string()
        };
        format!("negotiated {name} = {value} is higher than the maximum allowed value ({offered})")
    } else {
        return Ok(());
    };
    Err(Refusal::new(NOT_ALLOWED, text).into())
}

fn server_properties(identity: &ServerIdentity) -> OwnedTable {
    let mut capabilities = OwnedTable::default();
    for name in [
        "publisher_confirms",
        "direct_reply_to",
        "exchange_exchange_bindings",
        "basic.nack",
        "consumer_cancel_notify",
        "connection.blocked",
        "consumer_priorities",
        "authentication_failure_close",
        "per_consumer_qos",
    ] {
        capabilities.put(name, OwnedValue::Bool(true));
    }
    let mut properties = OwnedTable::default();
    properties.put("capabilities", OwnedValue::Table(capabilities));
    for (key, value) in [
        ("cluster_name", identity.cluster_name.as_str()),
        ("copyright", "The Warren authors"),
        (
            "information",
            "Warren, a clustered broker for RabbitMQ clients",
        ),
        ("node", &identity.node_name),
        ("platform", "Warren"),
        // Clients select their behaviour by product and version, and Warren behaves like RabbitMQ.
        ("product", "RabbitMQ"),
        ("version", &identity.compatible_version),
        ("warren_cluster_id", &identity.cluster_id),
        ("warren_version", &identity.version),
    ] {
        properties.put(key, OwnedValue::LongStr(value.as_bytes().to_vec()));
    }
    properties
}
