//! The identity of an AMQP session: its login, the renewal and expiry of its credentials, and the
//! questions that it asks an authorization backend.

use super::Client;
use crate::auth::login::backends::LoginError;
use crate::auth::permissions::Access;
use crate::auth::principal::Principal;
use crate::cluster::inbox::InboxMessage;
use futures::FutureExt as _;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::Refusal;
use warren_protocol::NOT_ALLOWED;
use warren_session::{HostReply, Session};

impl Client {
    pub(crate) fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Sets the principal of a client inside the broker, which needs no credentials.
    pub(crate) fn set_principal(&mut self, principal: Principal) {
        self.principal = principal;
    }

    /// Runs a login. Returns its result if that is known immediately, and otherwise sends it to the
    /// inbox later.
    pub(super) fn start_login(
        &mut self,
        login: impl Future<Output = Result<Principal, LoginError>> + Send + 'static,
    ) -> Option<Result<(), String>> {
        let accepted = self.expect_principal();
        let mut login = Box::pin(async move {
            let principal = login.await.map_err(|error| error.to_string())?;
            // The client may have disconnected.
            let _ = accepted.send(principal);
            Ok(())
        });
        // The first poll also counts a guess, even if the client disconnects immediately.
        let verdict = login.as_mut().now_or_never();
        if verdict.is_none() {
            self.spawn_for_inbox(login.map(InboxMessage::LoginChecked));
        }
        verdict
    }

    /// Checks a new secret and replies to request `id`. Returns false if there is nothing to check.
    pub(super) fn start_renewal(&mut self, id: u64, secret: &[u8]) -> bool {
        let (access, current) = (self.handles.access.clone(), self.principal.clone());
        if !access.uses_token(&current) && !current.asks_backend() {
            return false;
        }
        let (cluster, vhost) = (self.handles.cluster.clone(), self.vhost.clone());
        let (secret, peer) = (secret.to_vec(), self.peer.ip());
        let streams = self.streams.streams().map(|(_, id)| id);
        let queues = self.attachments.values().map(|a| a.queue.id);
        let queues: Vec<_> = queues.chain(streams).collect();
        let accepted = self.expect_principal();
        self.reply_later(0, id, async move {
            let new = match access.renew(&current, &secret, peer).await {
                Ok(new) => new,
                Err(text) => return HostReply::Refused(Refusal::new(NOT_ALLOWED, text)),
            };
            // The review of the consumers that follows cannot wait for the backend.
            new.decide(|| {
                let table = cluster.metadata().table().read();
                new.may_access_vhost(&table, &vhost);
                for queue in queues.iter().filter_map(|&id| table.queue_by_id(id)) {
                    new.allows(&table, &vhost, Access::Read, "queue", queue.name);
                }
            })
            .await;
            let _ = accepted.send(new);
            HostReply::Done
        });
        true
    }

    /// Replaces the principal with the result of the login or renewal that has just succeeded.
    pub(super) fn adopt_principal(&mut self) {
        let next = self.next_principal.take();
        if let Some(principal) = next.and_then(|mut next| next.try_recv().ok()) {
            self.principal = principal;
            self.forget_permissions(0);
        }
    }

    /// Has the backend answer the open questions, and then replies to request `id`.
    pub(super) fn authorize(&self, channel: u16, id: u64) {
        let answers = self.principal.ask_open_questions();
        self.reply_later(channel, id, answers.map(|()| HostReply::Done));
    }

    /// Closes the connection if its credentials have expired, and drops cached routes whose
    /// permissions are due to be checked again.
    pub(crate) fn check_credentials(&mut self, session: &mut Session, now: Instant) {
        if self.principal.expires_at().is_some_and(|at| now >= at) {
            session.force_close("credential expired", self);
        }
        // The review at the end of a renewal needs the answers that the renewal has obtained.
        if self.next_principal.is_none() {
            let generation = self.principal.expire_answers(now);
            if generation != self.answer_generation {
                self.forget_permissions(generation);
            }
        }
    }

    /// Closes the connection if it belongs to the deleted internal user.
    pub(crate) fn user_deleted(&mut self, session: &mut Session, user: &str) {
        if self.principal.is_internal() {
            session.user_deleted(user, self);
        }
    }

    fn forget_permissions(&mut self, generation: u64) {
        self.publisher.forget_routes();
        self.answer_generation = generation;
    }

    fn expect_principal(&mut self) -> oneshot::Sender<Principal> {
        let (sender, receiver) = oneshot::channel();
        self.next_principal = Some(receiver);
        sender
    }

    fn reply_later(
        &self,
        channel: u16,
        id: u64,
        reply: impl Future<Output = HostReply> + Send + 'static,
    ) {
        self.spawn_for_inbox(reply.map(move |reply| InboxMessage::Reply { channel, id, reply }));
    }

    /// Runs `work` until it has a message for the inbox or the client disconnects.
    fn spawn_for_inbox(&self, work: impl Future<Output = InboxMessage> + Send + 'static) {
        let inbox = self.inbox.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                message = work => drop(inbox.send(message)),
                () = inbox.closed() => {}
            }
        });
    }
}
