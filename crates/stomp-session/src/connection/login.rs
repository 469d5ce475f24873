//! `CONNECT`: the version, the heart-beats, the login and the virtual host.

use super::backlog::RawFrame;
use super::{Connection, Phase, Receipt, Version};
use crate::codec::{Frame, FrameWriter, HeaderSyntax, parse_number};
use crate::error::{Failure, Result, quoted};
use warren_amqp091::{ACCESS_REFUSED, NOT_ALLOWED};
use warren_session_host::{
    AdmissionError, AdmissionErrorKind, CONNECTION_CHANNEL, Credentials, Host, HostRequest,
    Identity as _, LoginError, LoginRefusal, password_login,
};

/// The negotiated intervals in seconds. 0 disables a direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HeartBeats {
    /// The interval in which the client expects data.
    pub send_s: u16,
    /// The interval in which the client has promised data.
    pub receive_s: u16,
}

impl HeartBeats {
    fn negotiate(header: &[u8]) -> Option<Self> {
        let seconds = |text| {
            let ms: u64 = parse_number(text)?;
            let seconds = (ms / 1000).max(ms.min(1));
            Some(u16::try_from(seconds).unwrap_or(u16::MAX))
        };
        let comma = header.iter().position(|byte| *byte == b',')?;
        Some(Self {
            receive_s: seconds(&header[..comma])?,
            send_s: seconds(&header[comma + 1..])?,
        })
    }
}

/// The progress and the result of the handshake.
#[derive(Debug, Default)]
pub(super) struct Login {
    pub(super) user: String,
    /// Empty until the host has admitted the client.
    pub(super) vhost: String,
    pub(super) mechanism: &'static str,
    pub(super) has_succeeded: Option<bool>,
    pub(super) refusal: Option<String>,
    pub(super) heart_beats: HeartBeats,
    /// The `session` header, which is also part of each message id.
    pub(super) session: String,
    /// The `host` header.
    requested_vhost: Option<String>,
    /// Only an error repeats the receipt of `CONNECT`.
    receipt: Receipt,
}

impl Connection {
    /// The name under which every client is listed, as in RabbitMQ.
    pub const PRODUCT: &str = "STOMP client";

    /// Returns the negotiated heart-beats.
    pub fn heart_beats(&self) -> HeartBeats {
        self.login.heart_beats
    }

    /// Completes a login that the host has checked asynchronously.
    pub fn complete_login(
        &mut self,
        result: std::result::Result<(), LoginError>,
        host: &mut impl Host,
    ) {
        match result {
            _ if self.phase != Phase::Login => {}
            Ok(()) => {
                self.login.user = host.identity().adopt().to_owned();
                (self.login.has_succeeded, self.phase) = (Some(true), Phase::Open);
                self.open_vhost(host);
            }
            Err(error) => self.refuse_login(&error.into()),
        }
    }

    pub(super) fn connect(
        &mut self,
        raw: &RawFrame<'_>,
        frame: &Frame<'_>,
        host: &mut impl Host,
    ) -> Result {
        if !matches!(frame.command, b"CONNECT" | b"STOMP") {
            return Err(Failure::new(
                "Illegal command",
                "You must log in using CONNECT first\n",
            ));
        }
        let accepted = frame.header("accept-version").unwrap_or(b"1.0");
        self.version = Version::negotiate(accepted).ok_or_else(|| {
            Failure::new(
                "Version mismatch",
                format!("Supported versions are {}\n", Version::LIST),
            )
        })?;
        let decode = |syntax| Frame::decode(&raw.bytes, raw.extent, syntax);
        let frame = match (self.version, frame.command) {
            (Version::V10, _) => decode(HeaderSyntax::Trimmed),
            // The specification exempts only `CONNECT` from escapes, but also calls `STOMP` its
            // equivalent. Clients follow either reading.
            (_, b"STOMP") => {
                decode(HeaderSyntax::Escaped).or_else(|_| decode(HeaderSyntax::Literal))
            }
            (_, _) => decode(HeaderSyntax::Literal),
        }?;
        let heart_beats = HeartBeats::negotiate(frame.header("heart-beat").unwrap_or(b"0,0"));
        let invalid = || Failure::invalid_header("heart-beat", "two numbers of milliseconds");
        self.login.heart_beats = heart_beats.ok_or_else(invalid)?;
        self.login.requested_vhost = frame
            .header("host")
            .map(|name| String::from_utf8_lossy(name).into_owned());
        (self.login.receipt, self.phase) = (frame.receipt(), Phase::Login);
        self.authenticate(&frame, host);
        Ok(())
    }

    fn authenticate(&mut self, frame: &Frame<'_>, host: &mut impl Host) {
        let (settings, shown) = (&self.config.settings, &mut self.login.user);
        let passcode = frame.header("passcode").unwrap_or_default();
        let given = frame.header("login").map(|user| (user, passcode));
        let certified = self
            .config
            .certificate_user
            .as_ref()
            .filter(|_| settings.certificate_login);
        let configured = settings
            .default_login
            .as_ref()
            .map(|(user, password)| (user.as_bytes(), password.as_bytes()));
        let (mechanism, credentials) = match (given, certified, configured) {
            (None, Some(user), _) => {
                shown.clone_from(user);
                ("EXTERNAL", Ok(Credentials::Certificate(user)))
            }
            (None, None, None) => ("ANONYMOUS", Ok(Credentials::Anonymous)),
            (_, _, _) => (
                "PLAIN",
                password_login("PLAIN", given.or(configured), shown),
            ),
        };
        self.login.mechanism = mechanism;
        match credentials.map(|credentials| host.identity().authenticate(credentials)) {
            Ok(Some(result)) => self.complete_login(result, host),
            Ok(None) => {}
            Err(refusal) => self.refuse_login(&refusal),
        }
    }

    fn refuse_login(&mut self, refusal: &LoginRefusal) {
        self.login.refusal = Some(refusal.to_string());
        self.login.has_succeeded = Some(false);
        let detail = match self.login.user.as_str() {
            "" => "Access refused; send the 'login' and 'passcode' headers".to_owned(),
            user => format!("Access refused for user '{user}'"),
        };
        self.refuse(ACCESS_REFUSED, detail);
        // The name may be a misplaced secret. The host logs the refusal after redacting it.
        self.close_cause = None;
    }

    pub(super) fn open_vhost(&mut self, host: &mut impl Host) {
        let requested = self.login.requested_vhost.as_ref();
        let vhost = requested.unwrap_or(&self.config.settings.vhost).clone();
        match host.identity().open_vhost(&vhost) {
            Ok(()) => {
                self.login.session = format!("session-{}", host.unique_name_suffix());
                (self.login.vhost, self.phase) = (vhost, Phase::Running);
                self.write_connected();
            }
            Err(_) if host.identity().has_open_questions() => {
                self.send_request(CONNECTION_CHANNEL, HostRequest::Authorize, host);
            }
            Err(error) => self.refuse(NOT_ALLOWED, self.explain(error, &vhost)),
        }
    }

    /// Returns the same text for a missing virtual host as for a forbidden one.
    fn explain(&self, error: AdmissionError, vhost: &str) -> String {
        let denied = format!("Virtual host '{}' access denied", quoted(vhost.as_bytes()));
        let may_be_host_name = self.login.requested_vhost.is_some() && !vhost.contains('/');
        match error.kind {
            AdmissionErrorKind::ConnectionLimit => error.text,
            AdmissionErrorKind::UnknownVhost | AdmissionErrorKind::Forbidden
                if may_be_host_name =>
            {
                format!(
                    "{denied}. The 'host' header names a virtual host, such as '/', and not the server."
                )
            }
            AdmissionErrorKind::UnknownVhost | AdmissionErrorKind::Forbidden => denied,
        }
    }

    fn refuse(&mut self, code: u16, detail: String) {
        let receipt = self.login.receipt.take();
        self.fail(
            &Failure {
                code,
                ..Failure::new("Bad CONNECT", detail)
            },
            receipt,
        );
    }

    fn write_connected(&mut self) {
        let HeartBeats { send_s, receive_s } = self.login.heart_beats;
        let [send_ms, receive_ms] = [send_s, receive_s].map(|seconds| u32::from(seconds) * 1000);
        let mut frame = FrameWriter::new(&mut self.out, "CONNECTED", self.version);
        // Clients select their dialect of destinations by this name.
        frame.header(
            "server",
            format!("RabbitMQ/{}", self.config.compatible_version),
        );
        frame.header("session", &self.login.session);
        frame.header("heart-beat", format!("{send_ms},{receive_ms}"));
        frame.header("version", self.version.name());
        frame.finish(b"");
    }
}
