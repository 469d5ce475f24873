//! From CONNECT to CONNACK: the login, the claim of the client id, and the choice between resuming the
//! session and starting a new one.

use super::packet_ids::RECEIVE_MAX;
use super::queues::QueueName;
use super::steps::{Next, Step, opening_failure};
use super::{Connection, Phase, channel};
use crate::codec::properties as property;
use crate::codec::{Connect, FixedHeader, PublishPacket, Version, put_binary};
use crate::failure::{Failure, reason};
use crate::message::{self, Converter, Sender};
use warren_amqp091::{TableBuilder, Value};
use warren_model::Refusal;
use warren_model::mqtt::queues::{CLIENT_ID_BYTES_MAX, QueueKind};
use warren_model::mqtt_client::{ClientClaim, WILL_BYTES_MAX, Will, WillFate};
use warren_session_host::{
    Action, AdmissionErrorKind, CloseCause, Credentials, Host, HostRequest, Identity as _,
    LoginError, LoginRefusal, SessionView, Stage, Topology as _, password_login,
};

/// The longest virtual host that a user name can select.
const VHOST_BYTES_MAX: usize = 255;
/// The default limit on a client's unacknowledged deliveries.
const WINDOW_MAX: u16 = 1000;
/// The same before MQTT 5.0, whose clients cannot ask for less.
const V3_WINDOW: u16 = 100;
/// The size of the Session Expiry Interval, which CONNACK gets last.
const EXPIRY_PROPERTY_BYTES: usize = 5;

/// The client's values from CONNECT, and the results of its login.
#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) id: String,
    /// See [`warren_model::mqtt::native::MqttPart::publisher`].
    pub(super) id_hash: u64,
    /// See [`Connect::is_bridge`].
    pub(super) is_bridge: bool,
    pub(super) user: String,
    /// Empty until the client is admitted.
    pub(super) vhost: String,
    pub(super) session_expiry_s: u32,
    pub(super) has_claimed: bool,
    /// Whether publishes wait, because the will of an earlier connection may have to precede them.
    pub(super) awaits_will: bool,
    /// Whether CONNECT asked for a session expiry, even if the server has not granted one.
    pub(super) has_requested_expiry: bool,
    pub(super) is_accepted: bool,
    /// Whether CONNACK has reported Session Present.
    pub(super) has_resumed: bool,
    mechanism: &'static str,
    refused_login: Option<String>,
    is_logged_in: bool,
    keep_alive_s: u16,
    /// How long the client has waited for CONNACK, until its next packet.
    waited_ms: u64,
    properties: Vec<u8>,
    opening: Option<Box<Opening>>,
}

/// The state that ends with CONNACK.
#[derive(Debug)]
struct Opening {
    vhost: String,
    clean_start: bool,
    is_session_present: bool,
    will: Option<Will>,
    connack_properties: Vec<u8>,
    started_ms: u64,
}

impl Client {
    pub(super) fn view<'a>(
        &'a self,
        stage: Stage,
        close_cause: Option<&'a CloseCause>,
    ) -> SessionView<'a> {
        let is_decided = self.is_logged_in || self.refused_login.is_some();
        SessionView {
            stage,
            user: &self.user,
            vhost: &self.vhost,
            client: &self.id,
            mechanism: self.mechanism,
            login_succeeded: is_decided.then_some(self.is_logged_in),
            refused_login: self.refused_login.as_deref(),
            heartbeat_s: self.keep_alive_s,
            channels: 0,
            close_cause,
        }
    }

    #[inline]
    pub(super) fn record_packet(&mut self) {
        self.waited_ms = 0;
    }
}

impl Connection {
    /// Returns the client id and the user properties of CONNECT, as raw field table entries.
    pub fn client_properties(&self) -> &[u8] {
        &self.client.properties
    }

    /// Returns for how many milliseconds the client may be silent, if that is limited.
    pub fn silence_max_ms(&self) -> Option<u64> {
        let is_limited = self.phase == Phase::Open && self.client.keep_alive_s > 0;
        is_limited.then(|| u64::from(self.client.keep_alive_s) * 1500 + self.client.waited_ms)
    }

    pub(super) fn handle_connect(
        &mut self,
        header: FixedHeader,
        packet: &[u8],
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        let connect = Connect::decode(header, packet, &mut self.output.version)?;
        (self.phase, self.client.is_bridge) = (Phase::Login, connect.is_bridge);
        let (settings, properties) = (&self.config.settings, connect.properties);
        if let Some(size) = properties.number(property::MAXIMUM_PACKET_SIZE) {
            self.output.packet_bytes_max = size as usize;
        }
        if properties.bytes(property::AUTHENTICATION_METHOD).is_some() {
            let text = "extended authentication is not supported";
            return Err(Failure::new(reason::BAD_AUTHENTICATION_METHOD, text));
        }
        let limit = |id, of_server: u16, absent| {
            properties
                .number(id)
                .map_or(absent, |max| of_server.min(max as u16))
        };
        let window = settings.prefetch.unwrap_or(match self.output.is_v5() {
            true => WINDOW_MAX,
            false => V3_WINDOW,
        });
        self.in_flight
            .set_window(limit(property::RECEIVE_MAXIMUM, window, window));
        self.outbox.set_aliases_max(limit(
            property::TOPIC_ALIAS_MAXIMUM,
            settings.topic_aliases_max,
            0,
        ));
        let mut connack_properties = self.negotiate(&connect);
        self.identify(&connect, &mut connack_properties, host)?;
        self.output
            .check_response(connack_properties.len() + EXPIRY_PROPERTY_BYTES, 0)?;
        let (vhost, user) = self.select_vhost(connect.user);
        self.client.opening = Some(Box::new(Opening {
            vhost,
            clean_start: connect.clean_start,
            is_session_present: false,
            will: connect
                .will
                .map(|will| self.convert_will(&will))
                .transpose()?,
            connack_properties,
            started_ms: host.now_ms(),
        }));
        self.log_in(user, connect.password, host)
    }

    /// Decides the Keep Alive and the session's expiry, and returns the properties of CONNACK.
    fn negotiate(&mut self, connect: &Connect<'_>) -> Vec<u8> {
        let (settings, is_v5) = (&self.config.settings, self.output.is_v5());
        let requested_s = match connect.properties.number(property::SESSION_EXPIRY) {
            Some(seconds) => seconds,
            None if is_v5 || connect.clean_start => 0,
            None => u32::MAX,
        };
        self.client.session_expiry_s = requested_s.min(settings.session_expiry_max_s);
        self.client.has_requested_expiry = requested_s > 0;
        self.client.keep_alive_s = connect.keep_alive_s;
        let mut properties = Vec::new();
        let mut put = |id: u8, value: &[u8]| properties.extend([id].iter().chain(value));
        put(property::RECEIVE_MAXIMUM, &RECEIVE_MAX.to_be_bytes());
        put(
            property::MAXIMUM_PACKET_SIZE,
            &settings.packet_bytes_max.to_be_bytes(),
        );
        put(
            property::TOPIC_ALIAS_MAXIMUM,
            &settings.topic_aliases_max.to_be_bytes(),
        );
        let max_s = settings.keep_alive_max_s;
        if is_v5 && max_s > 0 && !(1..=max_s).contains(&connect.keep_alive_s) {
            self.client.keep_alive_s = max_s;
            put(property::SERVER_KEEP_ALIVE, &max_s.to_be_bytes());
        }
        properties
    }

    fn identify(
        &mut self,
        connect: &Connect<'_>,
        connack_properties: &mut Vec<u8>,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        let invalid = |text: String| Err(Failure::new(reason::CLIENT_IDENTIFIER_NOT_VALID, text));
        let bound_id = self.config.certificate_client_id.as_deref();
        self.client.id = match connect.client_id {
            _ if bound_id == Some("") => {
                let text = "the certificate lacks the name that mqtt.certificate_client_id selects";
                return invalid(text.to_owned());
            }
            id if let Some(bound) = bound_id.filter(|bound| *bound != id) => {
                return invalid(format!(
                    "the certificate permits only the client id '{}'",
                    bound.escape_debug()
                ));
            }
            "" if !connect.clean_start && self.output.version != Version::V500 => {
                return invalid("a client without an id must set Clean Session".to_owned());
            }
            "" => {
                let id = host.unique_name_suffix();
                connack_properties.push(property::ASSIGNED_CLIENT_ID);
                put_binary(connack_properties, id.as_bytes());
                id
            }
            id if id.len() > CLIENT_ID_BYTES_MAX => {
                return invalid(format!(
                    "a client id may have at most {CLIENT_ID_BYTES_MAX} bytes"
                ));
            }
            id => id.to_owned(),
        };
        let hash = blake3::hash(self.client.id.as_bytes());
        self.client.id_hash = hash
            .as_bytes()
            .first_chunk()
            .map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let mut properties = TableBuilder::new();
        properties.put_value(b"client_id", &Value::LongStr(self.client.id.as_bytes()));
        let of_user = message::to_table(message::user_headers(connect.properties));
        if !of_user.as_table().is_empty() {
            properties.put_value(b"user_property", &Value::Table(of_user.as_table()));
        }
        self.client.properties = properties.into_bytes();
        Ok(())
    }

    /// Returns the virtual host, and the user name without it.
    fn select_vhost<'a>(&self, user: Option<&'a str>) -> (String, Option<&'a str>) {
        let config = &self.config;
        let prefixed = user.filter(|_| !config.settings.ignore_colons_in_username);
        let split = prefixed.and_then(|user| user.rsplit_once(':'));
        let split = split.filter(|(vhost, _)| vhost.len() <= VHOST_BYTES_MAX);
        let (named, by_port) = (split.map(|(vhost, _)| vhost), config.port_vhost.as_deref());
        let selected = match config.has_certificate {
            true => config.certificate_vhost.as_deref().or(by_port).or(named),
            false => named.or(by_port),
        };
        let vhost = selected.unwrap_or(&config.settings.vhost).to_owned();
        (vhost, split.map(|(_, user)| user).or(user))
    }

    fn convert_will(&self, will: &PublishPacket<'_>) -> Result<Will, Failure> {
        let sender = Sender {
            now_ms: None,
            ..self.sender()
        };
        let record = Converter::default().convert(will, sender).to_record();
        if record.len() > WILL_BYTES_MAX {
            let text = format!(
                "the will takes {} bytes; the limit is {WILL_BYTES_MAX}",
                record.len()
            );
            return Err(Failure::new(reason::QUOTA_EXCEEDED, text));
        }
        let delay_s = will.properties.number(property::WILL_DELAY).unwrap_or(0);
        Ok(Will {
            delay_s: delay_s.min(self.client.session_expiry_s),
            internal_user: None,
            record,
        })
    }

    fn log_in(
        &mut self,
        user: Option<&str>,
        password: Option<&[u8]>,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        let (config, client) = (&self.config, &mut self.client);
        let (user, password) = (user.unwrap_or(""), password.unwrap_or(&[]));
        let certificate_user = config
            .certificate_user
            .as_deref()
            .filter(|_| config.settings.certificate_login);
        let credentials = if !user.is_empty() || !password.is_empty() {
            client.mechanism = "PLAIN";
            password_login("PLAIN", Some((user.as_bytes(), password)), &mut client.user)
        } else if let Some(user) = certificate_user {
            (client.mechanism, client.user) = ("EXTERNAL", user.to_owned());
            Ok(Credentials::Certificate(user))
        } else {
            client.mechanism = "ANONYMOUS";
            let is_allowed = config.settings.allow_anonymous && host.identity().accepts_anonymous();
            let refusal =
                || LoginError::Credentials("a user name and a password are required".to_owned());
            is_allowed
                .then_some(Credentials::Anonymous)
                .ok_or_else(|| refusal().into())
        };
        let result = match credentials {
            Ok(credentials) => host
                .identity()
                .authenticate(credentials)
                .map(|result| Ok(result?)),
            Err(refusal) => Some(Err(refusal)),
        };
        result.map_or(Ok(()), |result| self.handle_login(result, host))
    }

    /// Continues with the result of a login that the host has checked asynchronously.
    pub fn complete_login(&mut self, result: Result<(), LoginError>, host: &mut impl Host) {
        // A second result can only report that the user was deleted.
        if self.phase != Phase::Login || (self.client.is_logged_in && result.is_ok()) {
            return;
        }
        if let Err(failure) = self.handle_login(result.map_err(LoginRefusal::Host), host) {
            self.fail(failure, host);
        }
    }

    fn handle_login(
        &mut self,
        result: Result<(), LoginRefusal>,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        if let Err(refusal) = result {
            self.client.refused_login = Some(refusal.to_string());
            let text = "the login was refused; the broker's log has the reason";
            return Err(Failure::new(reason::BAD_USER_NAME_OR_PASSWORD, text));
        }
        host.identity().adopt().clone_into(&mut self.client.user);
        host.identity().set_client_id(&self.client.id);
        (self.client.is_logged_in, self.is_runnable) = (true, true);
        self.steps.prepend([Step::Admit]);
        Ok(())
    }

    /// Opens the virtual host, and prepares the claim of the client id. Returns false if an authorization
    /// backend must be asked first.
    pub(super) fn admit(&mut self, host: &mut impl Host) -> Result<bool, Failure> {
        let Some(opening) = &mut self.client.opening else {
            return Ok(true);
        };
        if let Err(error) = host.identity().open_vhost(&opening.vhost) {
            let code = match error.kind {
                AdmissionErrorKind::Forbidden if host.identity().has_open_questions() => {
                    return Ok(false);
                }
                AdmissionErrorKind::Forbidden => reason::NOT_AUTHORIZED,
                AdmissionErrorKind::UnknownVhost => reason::BAD_USER_NAME_OR_PASSWORD,
                AdmissionErrorKind::ConnectionLimit => reason::QUOTA_EXCEEDED,
            };
            return Err(Failure::new(code, error.text));
        }
        self.client.vhost = std::mem::take(&mut opening.vhost);
        self.phase = Phase::Opening;
        let clean_start = opening.clean_start;
        let claim = HostRequest::ClaimClientId(Box::new(ClientClaim {
            vhost: self.client.vhost.clone(),
            client_id: self.client.id.clone(),
            resumes: !clean_start,
            will: opening.will.take(),
        }));
        let mut steps = self.access_steps(clean_start, host);
        steps.extend([
            Step::request(claim, Next::Claimed),
            Step::Continue(Next::Accept),
        ]);
        self.steps.prepend(steps);
        Ok(true)
    }

    pub(super) fn handle_claimed(&mut self, host: &mut impl Host) {
        (self.client.has_claimed, self.client.awaits_will) = (true, true);
        let Some(opening) = &self.client.opening else {
            return;
        };
        let mut steps = self.access_steps(opening.clean_start, host);
        steps.push(Step::Continue(Next::Permitted));
        self.steps.prepend(steps);
    }

    /// Resumes the session, or starts a new one.
    pub(super) fn open_session(&mut self, host: &mut impl Host) {
        let existing = self.stored_queues(host);
        let Some(opening) = &mut self.client.opening else {
            return;
        };
        if opening.clean_start || existing.is_empty() {
            return self.start_new_session(host);
        }
        opening.is_session_present = true;
        let has_qos1 = existing.iter().any(|queue| queue.kind == QueueKind::Qos1);
        let (mut steps, mut duplicates) = (Vec::new(), Vec::new());
        for queue in existing {
            duplicates.extend(self.restore_subscriptions(&queue, host));
            steps.push(Step::Continue(Next::Declared(queue)));
        }
        self.queues.make_durable();
        if !has_qos1 {
            steps.push(self.declare_step(self.own_queue(QueueKind::Qos1), host));
        }
        steps.extend(duplicates);
        for filter in self.subscriptions.shared_filters() {
            steps.extend(self.rejoin_steps(filter, host).into_iter().flatten());
        }
        self.steps.prepend(steps);
    }

    /// Deletes the queues of the previous session. A persistent session declares its QoS 1 queue at
    /// once, because that makes it present for the next connection.
    pub(super) fn start_new_session(&mut self, host: &mut impl Host) {
        let mut steps = self.deletion_steps(Next::Required, host);
        if self.client.session_expiry_s > 0 {
            self.queues.make_durable();
            steps.push(self.declare_step(self.own_queue(QueueKind::Qos1), host));
        }
        self.steps.prepend(steps);
    }

    /// Returns the steps that delete the session's durable queues.
    pub(super) fn deletion_steps(&self, next: Next, host: &mut impl Host) -> Vec<Step> {
        let queues = self.stored_queues(host);
        if queues.is_empty() {
            return Vec::new();
        }
        let delete = |queue: QueueName| Action::DeleteQueue {
            name: queue.name,
            if_unused: false,
            if_empty: false,
        };
        vec![Step::run(queues.into_iter().map(delete), next)]
    }

    /// Returns the queues of this client id that outlive their connections.
    pub(super) fn stored_queues(&self, host: &mut impl Host) -> Vec<QueueName> {
        let mut queues =
            Vec::from([QueueKind::Qos0, QueueKind::Qos1].map(|kind| self.own_queue(kind)));
        queues.retain(|queue| {
            host.topology()
                .describe_queue(&queue.name)
                .is_some_and(|found| !found.exclusive)
        });
        queues
    }

    /// Handles a queue that could not be declared or consumed before CONNACK.
    pub(super) fn handle_unopened_session(
        &mut self,
        queue: &QueueName,
        refusal: Refusal,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        let exists = host.topology().describe_queue(&queue.name).is_some();
        let is_gone =
            refusal == Refusal::queue_deleted() || (refusal.code == Refusal::NOT_FOUND && !exists);
        let is_forbidden = refusal.code == Refusal::ACCESS_REFUSED || refusal.is_queue_limit();
        match &mut self.client.opening {
            Some(opening)
                if is_gone && opening.is_session_present && queue.kind != QueueKind::Shared =>
            {
                // The session has expired since it was found.
                opening.is_session_present = false;
                self.release_consumers(host);
                (self.queues, self.subscriptions, self.packet_ids, self.steps) = Default::default();
                self.in_flight.clear();
                self.steps.prepend([
                    Step::run([Action::Barrier], Next::Replace),
                    Step::Continue(Next::Accept),
                ]);
                Ok(())
            }
            // A client that only publishes needs no queue, and often may not declare one.
            Some(opening) if is_forbidden && !exists && queue.kind == QueueKind::Qos1 => {
                if self.output.is_v5() && !opening.is_session_present {
                    (self.client.session_expiry_s, self.queues) = Default::default();
                }
                Ok(())
            }
            _ => Err(opening_failure(refusal)),
        }
    }

    pub(super) fn is_resuming(&self) -> bool {
        self.client
            .opening
            .as_ref()
            .is_some_and(|opening| opening.is_session_present)
    }

    /// Sends CONNACK.
    pub(super) fn accept(&mut self, host: &mut impl Host) {
        let Some(opening) = self.client.opening.take() else {
            return;
        };
        let (mut properties, expiry_s) =
            (opening.connack_properties, self.effective_expiry_s(host));
        properties.push(property::SESSION_EXPIRY);
        properties.extend(expiry_s.to_be_bytes());
        self.output.accept(opening.is_session_present, &properties);
        self.client.has_resumed = opening.is_session_present;
        self.client.waited_ms = host.now_ms().saturating_sub(opening.started_ms);
        (self.phase, self.client.is_accepted) = (Phase::Open, true);
        // The will of a client that was never accepted is discarded.
        let fate = HostRequest::SetWillFate(WillFate::PublishWithin(expiry_s));
        self.request(channel::UNAWAITED, fate, host);
        self.in_flight.start(host.session(), &mut self.output);
    }
}
