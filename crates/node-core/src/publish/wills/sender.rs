//! One attempt to publish a batch of wills, and to delete their records.

use crate::audit::Actor;
use crate::auth::principal::Principal;
use crate::proposals::COMMAND_TIMEOUT;
use crate::publish::ordered::{self, OrderedWrite};
use crate::publish::standalone::StandalonePublisher;
use crate::publish::{
    OutgoingMessage, PublishHandles, PublishTag, Publisher, PublishingUser, stores,
};
use crate::stats::protocol::ClientProtocol;
use crate::tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::Writer;
use warren_model::message::{Message, Native};
use warren_model::metadata::RecordMetadata;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::{Store, topic};
use warren_model::mqtt_client::{ClientAction, Will};
use warren_model::{FeatureLevel, QueueRef, SessionId};
use warren_queue::protocol::store::RoutingFailure;
use warren_routing::{MqttClient, RouteError};
use warren_session_host::{PublishOutcome, RejectReason};

/// The pause after an attempt that has published nothing.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause after an attempt that may have reached some queues, which would get the will again.
const REPEAT_DELAY: Duration = Duration::from_secs(10);

/// A will that waits for outcomes.
struct Sending {
    session: SessionId,
    client: MqttClient,
    /// Whether the will has been routed, or the store routes it. One that the store refuses is routed
    /// afterwards.
    is_routed: bool,
    /// The store that a retained will was sent to as an ordered publish, and its ticket.
    ordered: Option<(QueueRef, u64)>,
    outcomes_left: u32,
    has_failed: bool,
}

/// The result of starting a step of a will.
enum Started {
    Outcomes(u32),
    MustWait,
}

pub(super) async fn send(handles: Arc<PublishHandles>, sessions: Vec<SessionId>) {
    let (mut sending, mut finished) = (BTreeMap::new(), Vec::new());
    {
        let table = handles.cluster.metadata().table().read();
        for session in sessions {
            match table.mqtt_client(session) {
                Some(client) if client.will.is_some() && table.has_vhost_of_client(client) => {
                    let will = Sending {
                        session,
                        client: client.clone(),
                        is_routed: false,
                        ordered: None,
                        outcomes_left: 0,
                        has_failed: false,
                    };
                    sending.insert(sending.len() as u64, will);
                }
                Some(_) => finished.push(session),
                None => handles.wills.record_attempt(session, RETRY_DELAY),
            }
        }
    }
    forget(&handles, finished);
    let retaining = sending
        .values()
        .filter(|will| retained_topic(&will.client).is_some());
    for vhost in BTreeSet::from_iter(retaining.map(|will| will.client.vhost.clone())) {
        // Without the store, its wills wait for the next attempt.
        let _ = stores::create(&handles.cluster, &vhost, Store::Retained).await;
    }
    if !sending.is_empty() {
        publish_all(&handles, sending).await;
    }
}

async fn publish_all(handles: &Arc<PublishHandles>, mut sending: BTreeMap<u64, Sending>) {
    let mut session = StandalonePublisher::open(handles);
    let mut ready = Vec::from_iter(sending.keys().copied());
    let mut first_ticket = Some(ordered::first_ticket(handles));
    loop {
        let (mut finished, mut committed) = (Vec::new(), BTreeMap::<_, BTreeMap<_, _>>::new());
        for sequence in std::mem::take(&mut ready) {
            let Some(mut will) = sending.remove(&sequence) else {
                continue;
            };
            match advance(
                handles,
                &mut session.publisher,
                &mut will,
                sequence,
                first_ticket.map(|first| first + sequence),
            ) {
                _ if will.has_failed => handles.wills.record_attempt(will.session, REPEAT_DELAY),
                Started::MustWait => handles.wills.record_attempt(will.session, RETRY_DELAY),
                Started::Outcomes(0) => match will.ordered {
                    Some((store, ticket)) => {
                        committed
                            .entry(store)
                            .or_default()
                            .insert(ticket, will.session);
                    }
                    None => finished.push(will.session),
                },
                Started::Outcomes(outcomes_left) => drop(sending.insert(
                    sequence,
                    Sending {
                        outcomes_left,
                        ..will
                    },
                )),
            }
        }
        first_ticket = None;
        session
            .publisher
            .count_traffic(ClientProtocol::Mqtt, Instant::now());
        session.publisher.flush();
        forget(handles, finished);
        for (store, wills) in committed {
            tasks::spawn(forget_when_routed(handles.clone(), store, wills));
        }
        if sending.is_empty() || session.drive().await.is_err() {
            break;
        }
        session.publisher.report_outcomes(|tag, outcome| {
            let Some(will) = sending.get_mut(&tag.sequence) else {
                return;
            };
            // A full queue or store refuses a will like any other message.
            will.has_failed |= matches!(
                outcome,
                PublishOutcome::Rejected {
                    reason: RejectReason::Unavailable,
                    ..
                }
            );
            will.outcomes_left -= 1;
            if will.outcomes_left == 0 && outcome != PublishOutcome::Accepted {
                will.is_routed &= will.ordered.take().is_none();
            }
            ready.extend((will.outcomes_left == 0).then_some(tag.sequence));
        });
    }
    for will in sending.into_values() {
        handles.wills.record_attempt(will.session, REPEAT_DELAY);
    }
}

/// Stores or routes a will, whichever is next. Only the first step has a `ticket`.
fn advance(
    handles: &PublishHandles,
    publisher: &mut Publisher,
    sending: &mut Sending,
    sequence: u64,
    ticket: Option<u64>,
) -> Started {
    let (client, vhost) = (&sending.client, &*sending.client.vhost);
    let will = client
        .will
        .as_deref()
        .filter(|_| !sending.is_routed && !sending.has_failed);
    let Some((will, message)) =
        will.and_then(|will| Some((will, Message::read(&will.record, 0).ok()?)))
    else {
        return Started::Outcomes(0);
    };
    let native = with_expiry(will, &message, handles.cluster.clock.now_ms());
    let message = OutgoingMessage {
        native: Native::from_bytes(&native),
        ..message.into()
    };
    let retained = retained_topic(client).zip(ticket);
    let destinations = || {
        let store = retained
            .as_ref()
            .and_then(|_| stores::find(&handles.cluster, vhost, Store::Retained));
        let queues = publisher.destinations(vhost, &message).into_iter();
        queues.chain(store.map(|store| store.location))
    };
    let is_blocked = handles
        .alarms
        .decide(Writer::publish(vhost), destinations)
        .is_err();
    if is_blocked || !handles.cluster.metadata().may_route() {
        return Started::MustWait;
    }
    let mut principal = will
        .internal_user
        .as_deref()
        .map_or_else(Principal::authorized_publisher, Principal::internal);
    principal.set_client_id(&client.client_id);
    let tag = PublishTag {
        series: 0,
        sequence,
    };
    let actor = || Actor {
        user: principal.name().to_owned(),
        peer: String::new(),
        via: ClientProtocol::Mqtt.audit_name(),
        backend: None,
    };
    let user = PublishingUser {
        principal: &principal,
        vhost,
        actor: &actor,
    };
    publisher.forget_routes();
    publisher.firehose.protocol = ClientProtocol::Mqtt;
    // Routing reports a missing permission.
    let is_permitted = |_: &_| super::check(&handles.cluster, &principal, vhost, will).is_ok();
    let result = match retained.filter(is_permitted) {
        None => publisher.publish(&user, &message, Some(tag)),
        Some((topic, ticket)) => {
            let Some(store) = stores::find(&handles.cluster, vhost, Store::Retained) else {
                return Started::MustWait;
            };
            if handles.cluster.level() < FeatureLevel::ORDERED_RETAINED {
                publisher.store(store, &topic, &message, tag);
                return Started::Outcomes(1);
            }
            let write = OrderedWrite {
                store,
                topic: &topic,
                ticket,
            };
            let submitted = publisher.publish_in_order(&user, &message, write, tag);
            sending.ordered = submitted.is_ok().then_some((store, ticket));
            submitted.map(|submitted| submitted.writes)
        }
    };
    let started = match result {
        Ok(outcomes) => Started::Outcomes(outcomes),
        Err(refusal) if RouteError::is_replaying(&refusal) => Started::MustWait,
        Err(refusal) => {
            tracing::warn!(
                vhost,
                client = &*client.client_id,
                reason = refusal.text,
                "dropped the will of an MQTT client"
            );
            Started::Outcomes(0)
        }
    };
    sending.is_routed = true;
    started
}

/// Returns the topic of a will that is retained.
fn retained_topic(client: &MqttClient) -> Option<Vec<u8>> {
    let message = Message::read(&client.will.as_ref()?.record, 0).ok()?;
    let part = MqttPart::read(message.native).filter(|part| part.retain)?;
    let of_key = || topic::filter_of_binding(message.routing_key, &[]).into_owned();
    Some(
        part.topic_for(message.routing_key)
            .map_or_else(of_key, <[u8]>::to_vec),
    )
}

/// Returns the native part of a will whose Message Expiry Interval begins now.
fn with_expiry(will: &Will, message: &Message<'_>, now_ms: u64) -> Vec<u8> {
    let mut native = Vec::new();
    if let Some(part) = MqttPart::read(message.native) {
        let expires_ms = RecordMetadata::of(&will.record)
            .ttl_ms
            .map(|ttl_ms| now_ms + ttl_ms);
        MqttPart { expires_ms, ..part }.append(&mut native);
    }
    native
}

/// Deletes the records of wills, by ticket, once the store has routed them. The client's next publishes
/// wait until then, and so cannot overtake its will.
async fn forget_when_routed(
    handles: Arc<PublishHandles>,
    store: QueueRef,
    mut wills: BTreeMap<u64, SessionId>,
) {
    let mut deadline = Instant::now() + COMMAND_TIMEOUT;
    while let Some((&first, &last)) = wills.keys().next().zip(wills.keys().next_back())
        && Instant::now() < deadline
    {
        let Some(progress) = ordered::request_progress(&handles, store, first..last + 1).await
        else {
            tokio::time::sleep(RETRY_DELAY / 10).await;
            continue;
        };
        deadline = Instant::now() + COMMAND_TIMEOUT;
        for (ticket, failure) in progress.failures {
            if let RoutingFailure::Unreachable(_) = failure
                && let Some(session) = wills.remove(&ticket)
            {
                handles.wills.record_attempt(session, REPEAT_DELAY);
            }
        }
        let routed = wills.extract_if(..progress.next_ticket, |_, _| true);
        forget(&handles, routed.map(|(_, session)| session).collect());
    }
    for session in wills.into_values() {
        handles.wills.record_attempt(session, REPEAT_DELAY);
    }
}

/// Deletes records in the background, because the publisher's session must not wait.
fn forget(handles: &Arc<PublishHandles>, sessions: Vec<SessionId>) {
    if sessions.is_empty() {
        return;
    }
    let commands = sessions
        .iter()
        .map(|session| ClientAction::Forget.of(*session));
    let (proposed, handles) = (
        handles
            .cluster
            .metadata()
            .propose_all(commands.collect(), COMMAND_TIMEOUT),
        handles.clone(),
    );
    tasks::spawn(async move {
        if proposed.await.is_err() {
            sessions
                .into_iter()
                .for_each(|session| handles.wills.record_attempt(session, RETRY_DELAY));
        }
    });
}
