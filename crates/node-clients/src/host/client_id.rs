//! An MQTT connection's claim of its client id, and its access to the session with that id.
//!
//! The claim marks the previous connection's record, which makes that connection finish and release
//! it. The new one waits for that in its own routing table, so the two nodes exchange no message.

use super::SessionHost;
use crate::ConnectionHandles;
use crate::topology::exclusives::InFlightCounter;
use warren_model::command::{Binding, Destination};
use warren_model::mqtt_client::{ClientAction, ClientClaim, WillFate};
use warren_model::{Command, Refusal, SessionId};
use warren_node_core::audit::{self, Actor};
use warren_node_core::auth::permissions::is_outage;
use warren_node_core::auth::principal::Principal;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::proposals::{COMMAND_TIMEOUT, into_refusal_result};
use warren_node_core::publish::wills;
use warren_node_core::tasks;
use warren_routing::{ClientState, Table};
use warren_session_host::HostReply;

impl SessionHost {
    /// Serves [`warren_session_host::HostRequest::ClaimClientId`].
    pub(super) fn claim_client_id(&mut self, channel: u16, id: u64, mut claim: ClientClaim) {
        self.set_will_fate(WillFate::Discard);
        self.publisher.has_client_id = true;
        let in_flight = InFlightCounter::enter(&self.proposals);
        let (handles, inbox, session) = (self.handles.clone(), self.inbox.clone(), self.id);
        let (principal, actor) = (self.identity.principal().clone(), self.identity.actor());
        tasks::spawn(async move {
            authorize_will(&handles, &principal, &actor, &mut claim).await;
            // The client may have given up, and connected elsewhere.
            if inbox.is_closed() {
                return;
            }
            let command = ClientAction::Claim(claim).of(session);
            let claimed = handles
                .cluster
                .metadata()
                .propose(command, COMMAND_TIMEOUT)
                .await;
            drop(in_flight);
            let reply = match into_refusal_result(claimed) {
                Ok(()) => {
                    wait_for_predecessors(&handles, session).await;
                    HostReply::Done
                }
                Err(refusal) => HostReply::Refused(refusal),
            };
            let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
        });
    }

    /// See [`warren_session_host::Host::queue_bindings`].
    pub(super) fn bindings_of(&self, queue: &str) -> Vec<Binding> {
        let table = self.handles.cluster.metadata().table().read();
        let queue = Destination::Queue(queue.to_owned());
        let views = table.bindings_of_destination(self.identity.vhost(), &queue);
        views
            .map(|view| Binding {
                vhost: view.vhost.to_owned(),
                source: view.source.to_owned(),
                destination: view.destination,
                key: view.key.to_vec(),
                arguments: view.arguments.to_vec(),
                session: self.id,
            })
            .collect()
    }

    /// See [`warren_session_host::Host::check_subscription`].
    pub(super) fn may_subscribe(&self, binding: &Binding) -> Result<(), Refusal> {
        let table = self.handles.cluster.metadata().table().read();
        let (user, vhost, source) = (self.identity.principal(), &binding.vhost, &binding.source);
        user.check_binding_source(&table, vhost, binding)
            .map_err(|refusal| self.identity.audit_refusal("binding.read", source, refusal))
    }

    pub(super) fn set_will_fate(&mut self, fate: WillFate) {
        self.end_command = Some(ClientAction::Release(fate).of(self.id));
    }

    /// Takes the command that ends the session. An external user's will is first checked
    /// again, because the node that publishes it knows only internal users.
    pub(super) fn take_end_command(
        &mut self,
    ) -> Option<impl Future<Output = Command> + Send + use<>> {
        let end = self.end_command.take()?;
        let discard = ClientAction::Release(WillFate::Discard).of(self.id);
        let (handles, session) = (self.handles.clone(), self.id);
        let user = Some(self.identity.principal())
            .filter(|user| !user.is_internal() && end != discard)
            .map(|user| (user.clone(), self.identity.actor()));
        Some(async move {
            match user {
                Some((user, actor)) if is_will_revoked(&handles, session, &user, &actor).await => {
                    discard
                }
                Some(_) | None => end,
            }
        })
    }
}

/// Returns whether the session has a will that its user may no longer publish. A backend that does
/// not respond revokes nothing.
async fn is_will_revoked(
    handles: &ConnectionHandles,
    session: SessionId,
    principal: &Principal,
    actor: &Actor,
) -> bool {
    let table = handles.cluster.metadata().table();
    let client = table.read().mqtt_client(session).cloned();
    let Some((will, client)) = client.as_ref().and_then(|c| Some((c.will.as_deref()?, c))) else {
        return false;
    };
    let check = || {
        let admitted = principal.check_vhost(&table.read(), &client.vhost);
        let permitted = wills::check(&handles.cluster, principal, &client.vhost, will);
        let mut refusals = [admitted, permitted].into_iter().filter_map(Result::err);
        refusals.find(|refusal| !is_outage(refusal))
    };
    let refusal = principal.decide(check).await;
    refusal
        .inspect(|refusal| {
            report_dropped_will(handles, actor, &client.vhost, &client.client_id, refusal)
        })
        .is_some()
}

/// Drops a will that its user may not publish. As in RabbitMQ, the connection is still accepted.
async fn authorize_will(
    handles: &ConnectionHandles,
    principal: &Principal,
    actor: &Actor,
    claim: &mut ClientClaim,
) {
    let Some(will) = &mut claim.will else { return };
    will.internal_user = principal.is_internal().then(|| principal.name().to_owned());
    let check = || wills::check(&handles.cluster, principal, &claim.vhost, will);
    if let Err(refusal) = principal.decide(check).await {
        report_dropped_will(handles, actor, &claim.vhost, &claim.client_id, &refusal);
        claim.will = None;
    }
}

fn report_dropped_will(
    handles: &ConnectionHandles,
    actor: &Actor,
    vhost: &str,
    client: &str,
    refusal: &Refusal,
) {
    let exchange = &handles.cluster.settings().mqtt.exchange;
    audit::change_refused(actor, "exchange.publish", vhost, exchange, &refusal.text);
    tracing::warn!(
        peer = actor.peer,
        user = actor.user,
        vhost,
        client,
        reason = refusal.text,
        "dropped the will of an MQTT client"
    );
}

/// Waits until the earlier connections with the id have finished. One whose node does not respond is
/// not waited for.
async fn wait_for_predecessors(handles: &ConnectionHandles, session: SessionId) {
    let have_finished = |table: &Table| {
        let Some(own) = table
            .mqtt_client(session)
            .filter(|own| own.state == ClientState::Connected)
        else {
            return true;
        };
        let mut others = table.mqtt_clients_with_id(&own.vhost, &own.client_id);
        others.all(|(other, client)| other == session || table.has_mqtt_client_ended(other, client))
    };
    let metadata = handles.cluster.metadata();
    metadata.wait_until(COMMAND_TIMEOUT, have_finished).await;
}
