//! The records of MQTT connections: which one has each client id, and the wills that are due.
//!
//! A connection writes its record before CONNACK, and releases it when it ends. The record of a
//! connection with a will stays until the metadata leader has published the will. No entry that marks a
//! node down touches the records; the leader finds those of dead nodes, and removes them in batches.
//!
//! Invariant: of the records with one virtual host and client id, at most one is
//! [`ClientState::Connected`].

use crate::command::apply::{ApplyOutput, TableEvent};
use crate::record::{self, restore::reject_duplicate};
use crate::table::Table;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::mqtt_client::{ClientAction, ClientChange, ClientClaim, Will, WillFate};
use warren_model::{QueueId, Refusal, SessionId};

/// The memory of one virtual host's wills at which further ones are refused.
const WILL_BYTES_PER_VHOST: usize = 128 << 20;
/// The memory of a record apart from its will's message.
const RECORD_BYTES: usize = 256;

/// An MQTT connection, or the will of one that has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MqttClient {
    /// The virtual host.
    pub vhost: Arc<str>,
    /// The client id.
    pub client_id: Arc<str>,
    /// The log index of the claim.
    pub claimed_at: u64,
    /// How far the connection has ended.
    pub state: ClientState,
    /// The will.
    pub will: Option<Box<Will>>,
}

/// The state of an MQTT connection. The discriminants are a stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientState {
    /// It has its client id.
    Connected = 0,
    /// Another connection has claimed the id, and this one has yet to finish.
    Replaced = 1,
    /// It has ended, and has a will.
    Ended = 2,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MqttClients {
    by_session: BTreeMap<SessionId, MqttClient>,
    by_id: BTreeSet<(Arc<str>, Arc<str>, SessionId)>,
    /// The memory of the wills of each virtual host that has any.
    will_bytes: BTreeMap<Arc<str>, usize>,
}

impl MqttClient {
    fn will_bytes(&self) -> usize {
        self.will.as_deref().map_or(0, will_bytes)
    }
}

fn will_bytes(will: &Will) -> usize {
    RECORD_BYTES + will.record.len()
}

impl MqttClients {
    fn insert(&mut self, session: SessionId, client: MqttClient) {
        self.by_id
            .insert((client.vhost.clone(), client.client_id.clone(), session));
        if client.will.is_some() {
            *self.will_bytes.entry(client.vhost.clone()).or_default() += client.will_bytes();
        }
        self.by_session.insert(session, client);
    }

    fn remove(&mut self, session: SessionId) -> Option<MqttClient> {
        let client = self.by_session.remove(&session)?;
        self.by_id
            .remove(&(client.vhost.clone(), client.client_id.clone(), session));
        if let Some(bytes) = self.will_bytes.get_mut(&client.vhost) {
            *bytes -= client.will_bytes();
            if *bytes == 0 {
                self.will_bytes.remove(&client.vhost);
            }
        }
        Some(client)
    }

    pub fn load(&mut self, session: SessionId, client: MqttClient) -> Result<(), &'static str> {
        reject_duplicate(self.by_session.contains_key(&session))?;
        self.insert(session, client);
        Ok(())
    }

    pub fn records(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let record = |(session, client)| {
            (
                record::mqtt_client_key(session),
                record::mqtt_client_value(client),
            )
        };
        self.by_session
            .iter()
            .map(|(session, client)| (*session, client))
            .map(record)
    }
}

impl Table {
    /// Returns the record of an MQTT connection.
    pub fn mqtt_client(&self, session: SessionId) -> Option<&MqttClient> {
        self.mqtt_clients.by_session.get(&session)
    }

    /// Returns the connections that have records.
    pub fn mqtt_sessions(&self) -> impl Iterator<Item = SessionId> {
        self.mqtt_clients.by_session.keys().copied()
    }

    /// Returns the records of a client id.
    pub fn mqtt_clients_with_id<'a>(
        &'a self,
        vhost: &'a str,
        client_id: &'a str,
    ) -> impl Iterator<Item = (SessionId, &'a MqttClient)> {
        let clients = &self.mqtt_clients;
        let from = clients
            .by_id
            .range((vhost.into(), client_id.into(), SessionId::default())..);
        from.take_while(move |(of, id, _)| **of == *vhost && **id == *client_id)
            .filter_map(|(_, _, session)| Some((*session, clients.by_session.get(session)?)))
    }

    /// Returns whether a connection counts as ended, so that the delay of its will runs. A replaced one
    /// does so as soon as its node is silent, and any other when its node is down.
    pub fn has_mqtt_client_ended(&self, session: SessionId, client: &MqttClient) -> bool {
        match client.state {
            ClientState::Connected if warren_model::mutant!(OrphanedWillWithheld) => false,
            ClientState::Connected => !self.is_alive(session.node, session.incarnation),
            ClientState::Replaced => !self.is_up(session.node, session.incarnation),
            ClientState::Ended => true,
        }
    }

    /// Returns whether a connection has its client id, or its successor still waits for it.
    pub fn may_mqtt_client_publish(&self, session: SessionId) -> bool {
        self.mqtt_client(session)
            .is_some_and(|client| !self.has_mqtt_client_ended(session, client))
    }

    /// Returns whether an earlier connection with the same client id has an unpublished will.
    pub fn has_earlier_will(&self, session: SessionId) -> bool {
        // One entry may have several claims, whose order is not recorded. Any fixed one prevents a cycle.
        let rank = |session, client: &MqttClient| {
            (
                client.state == ClientState::Connected,
                client.claimed_at,
                session,
            )
        };
        self.mqtt_client(session).is_some_and(|own| {
            self.mqtt_clients_with_id(&own.vhost, &own.client_id)
                .any(|(other, client)| {
                    client.will.is_some() && rank(other, client) < rank(session, own)
                })
        })
    }

    /// Returns whether the virtual host is still the one to which the client has connected.
    pub fn has_vhost_of_client(&self, client: &MqttClient) -> bool {
        self.has_vhost_of(&client.vhost, QueueId::new(client.claimed_at, 0))
    }

    /// Returns the sessions whose exclusive queues a change deletes.
    pub(crate) fn sessions_ended_by(&self, change: &ClientChange) -> Vec<SessionId> {
        match &change.action {
            ClientAction::Claim(claim) => {
                let others = self.mqtt_clients_with_id(&claim.vhost, &claim.client_id);
                others
                    .map(|(session, _)| session)
                    .filter(|other| *other != change.session)
                    .collect()
            }
            ClientAction::Release(_) => vec![change.session],
            ClientAction::Forget => Vec::new(),
        }
    }

    pub(crate) fn change_mqtt_client(
        &mut self,
        change: &ClientChange,
        applied: &mut ApplyOutput,
    ) -> Result<(), Refusal> {
        let (session, ended) = (change.session, self.sessions_ended_by(change));
        match &change.action {
            ClientAction::Claim(_) if self.mqtt_client(session).is_some() => return Ok(()),
            ClientAction::Claim(claim) => {
                self.check_claim(claim)?;
                for &other in &ended {
                    self.replace_mqtt_client(other, claim.resumes, applied);
                }
                let client = MqttClient {
                    vhost: claim.vhost.as_str().into(),
                    client_id: claim.client_id.as_str().into(),
                    claimed_at: self.index,
                    state: ClientState::Connected,
                    will: claim.will.clone().map(Box::new),
                };
                self.write_mqtt_client(session, Some(client), applied);
            }
            ClientAction::Release(fate) => self.release_mqtt_client(session, *fate, applied),
            ClientAction::Forget => self.write_mqtt_client(session, None, applied),
        }
        ended
            .into_iter()
            .try_for_each(|session| self.session_closed(session, applied))
    }

    fn check_claim(&self, claim: &ClientClaim) -> Result<(), Refusal> {
        let vhost = claim.vhost.as_str();
        self.vhost(vhost)?;
        let used = self
            .mqtt_clients
            .will_bytes
            .get(vhost)
            .copied()
            .unwrap_or(0);
        if claim
            .will
            .as_ref()
            .is_some_and(|will| used + will_bytes(will) > WILL_BYTES_PER_VHOST)
        {
            let text = format!(
                "the wills of vhost '{vhost}' have reached their limit of {WILL_BYTES_PER_VHOST} bytes"
            );
            return Err(Refusal::new(Refusal::RESOURCE_ERROR, text));
        }
        Ok(())
    }

    /// A connection that resumes the session cancels a delayed will. Any other ends the session, and thus
    /// the delay.
    fn replace_mqtt_client(
        &mut self,
        session: SessionId,
        resumes: bool,
        applied: &mut ApplyOutput,
    ) {
        let Some(mut client) = self.mqtt_client(session).cloned() else {
            return;
        };
        if client.state == ClientState::Connected {
            client.state = ClientState::Replaced;
        }
        client.will.take_if(|will| resumes && will.delay_s > 0);
        if let Some(will) = &mut client.will {
            will.delay_s = 0;
        }
        let is_needed = client.will.is_some() || !self.has_mqtt_client_ended(session, &client);
        self.write_mqtt_client(session, is_needed.then_some(client), applied);
    }

    fn release_mqtt_client(
        &mut self,
        session: SessionId,
        fate: WillFate,
        applied: &mut ApplyOutput,
    ) {
        let open = self
            .mqtt_client(session)
            .filter(|client| client.state != ClientState::Ended);
        let Some(mut client) = open.cloned() else {
            return;
        };
        client.state = ClientState::Ended;
        match (fate, &mut client.will) {
            (WillFate::PublishWithin(max_s), Some(will)) => will.delay_s = will.delay_s.min(max_s),
            (WillFate::PublishWithin(_) | WillFate::Discard, _) => client.will = None,
        }
        self.write_mqtt_client(session, client.will.is_some().then_some(client), applied);
    }

    fn write_mqtt_client(
        &mut self,
        session: SessionId,
        client: Option<MqttClient>,
        applied: &mut ApplyOutput,
    ) {
        if self.mqtt_client(session) == client.as_ref() {
            return;
        }
        let old = self.mqtt_clients.remove(session);
        let [previous, value] =
            [&old, &client].map(|client| client.as_ref().map(record::mqtt_client_value));
        self.update_record(applied, record::mqtt_client_key(session), previous, value);
        let has_will = |client: &MqttClient| client.will.is_some();
        if let Some(old) = old.filter(|old| has_will(old) && !client.as_ref().is_some_and(has_will))
        {
            // The publishes of the later connections wait for this will.
            let others = self.mqtt_clients_with_id(&old.vhost, &old.client_id);
            let open = others.filter(|(_, other)| other.state != ClientState::Ended);
            let changed = open.map(|(session, _)| TableEvent::MqttClientChanged { session });
            applied.events.extend(changed);
        }
        if let Some(client) = client {
            self.mqtt_clients.insert(session, client);
        }
        applied
            .events
            .push(TableEvent::MqttClientChanged { session });
    }
}
