//! A connection's login, the renewal of its credentials, and the questions that it asks an
//! authorization backend.
//!
//! A check that must wait runs in a task, which ends with the connection and reports to the inbox.
//! The new principal waits until the session adopts it.

use super::ClientIdentity;
use futures::FutureExt as _;
use tokio::sync::oneshot;
use warren_amqp091::NOT_ALLOWED;
use warren_model::{QueueId, Refusal};
use warren_node_core::auth::permissions::Access;
use warren_node_core::auth::principal::Principal;
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::tasks;
use warren_session_host::{
    AdmissionError, AdmissionErrorKind, Credentials, HostReply, Identity, LoginError,
};

impl Identity for ClientIdentity {
    fn accepts_certificate(&self, user: &str) -> bool {
        self.principal.is_preauthenticated()
            || self.handles.access.admit(user, self.peer.ip()).is_ok()
    }

    fn accepts_anonymous(&self) -> bool {
        self.handles.cluster.settings().auth.anonymous.is_some()
    }

    fn authenticate(&mut self, credentials: Credentials<'_>) -> Option<Result<(), LoginError>> {
        if self.principal.is_preauthenticated()
            && matches!(credentials, Credentials::Certificate(_))
        {
            return Some(Ok(()));
        }
        let (login, accepted) = (self.check_credentials(credentials), self.expect_principal());
        let mut login = Box::pin(async move {
            // The client may have disconnected.
            let _ = accepted.send(login.await?);
            Ok(())
        });
        // The first poll also counts a guess, even if the client disconnects immediately.
        let result = login.as_mut().now_or_never();
        if result.is_none() {
            self.spawn_for_inbox(login.map(InboxMessage::LoginChecked));
        }
        result
    }

    fn reauthenticate(&mut self, credentials: Credentials<'_>, in_use: Vec<QueueId>) {
        let (login, accepted) = (self.check_credentials(credentials), self.expect_principal());
        let (cluster, vhost) = (self.handles.cluster.clone(), self.vhost.clone());
        let current = self.principal.clone();
        let renewal = async move {
            let new = login.await?;
            let accesses = [Access::Read, Access::Write];
            let learned = learn_permissions(&cluster, &new, &vhost, &in_use, &accesses);
            learned.await.map_err(LoginError::Vhost)?;
            if new.name() != current.name() {
                return Err(LoginError::UserChanged);
            }
            if new.is_internal() != current.is_internal() {
                return Err(LoginError::UserKindChanged);
            }
            let _ = accepted.send(new);
            Ok(())
        };
        self.spawn_for_inbox(renewal.map(InboxMessage::LoginChecked));
    }

    fn update_secret(
        &mut self,
        channel: u16,
        id: u64,
        secret: &[u8],
        in_use: Vec<QueueId>,
    ) -> bool {
        let (access, current) = (self.handles.access.clone(), self.principal.clone());
        if !access.uses_token(&current) && !current.asks_backend() {
            return false;
        }
        let (cluster, vhost) = (self.handles.cluster.clone(), self.vhost.clone());
        let (secret, peer) = (secret.to_vec(), self.peer.ip());
        let accepted = self.expect_principal();
        self.reply_later(channel, id, async move {
            let new = match access.renew(&current, &secret, peer).await {
                Ok(new) => new,
                Err(error) => {
                    return HostReply::Refused(Refusal::new(NOT_ALLOWED, error.to_string()));
                }
            };
            // The session's review reports a lost virtual host, and audits it.
            let _ = learn_permissions(&cluster, &new, &vhost, &in_use, &[Access::Read]).await;
            let _ = accepted.send(new);
            HostReply::Done
        });
        true
    }

    fn adopt(&mut self) -> &str {
        let next = self.next_principal.take();
        if let Some(principal) = next.and_then(|mut next| next.try_recv().ok()) {
            (self.principal, self.answer_generation) = (principal, 0);
            // A renewal's own review does not cover the bindings of subscriptions.
            self.is_review_due |= !self.vhost.is_empty();
        }
        self.user()
    }

    fn set_client_id(&mut self, client_id: &str) {
        self.principal.set_client_id(client_id);
    }

    fn has_open_questions(&self) -> bool {
        self.principal.has_open_questions()
    }

    fn open_vhost(&mut self, vhost: &str) -> Result<(), AdmissionError> {
        let admitted = self.admit(vhost);
        // Any other name is unverified client input.
        let is_refused = admitted.as_ref().is_err_and(|error| {
            matches!(
                error.kind,
                AdmissionErrorKind::ConnectionLimit | AdmissionErrorKind::Forbidden
            )
        });
        self.refused_vhost = is_refused.then(|| vhost.into());
        self.usage = admitted?;
        self.vhost = vhost.to_owned();
        Ok(())
    }

    fn open_channel(&mut self, open: usize) -> Result<(), Refusal> {
        self.admit_channel(open as u64)
    }
}

impl ClientIdentity {
    /// Has the backend answer the open questions, and then replies to request `id`.
    pub(crate) fn authorize(&self, channel: u16, id: u64) {
        let answers = self.principal.ask_open_questions();
        self.reply_later(channel, id, answers.map(|()| HostReply::Done));
    }

    fn check_credentials(
        &self,
        credentials: Credentials<'_>,
    ) -> impl Future<Output = Result<Principal, LoginError>> + Send + use<> {
        let (access, peer) = (self.handles.access.clone(), self.peer.ip());
        let login = match credentials {
            Credentials::Password { user, password } => {
                let (user, password) = (user.to_vec(), password.to_vec());
                async move { access.authenticate(&user, &password, peer).await }.boxed()
            }
            Credentials::Certificate(user) => {
                let user = user.to_owned();
                async move { access.authenticate_certificate(&user, peer).await }.boxed()
            }
            Credentials::Anonymous => {
                async move { access.authenticate_anonymous(peer).await }.boxed()
            }
        };
        login.map(|result| result.map_err(|error| LoginError::Credentials(error.to_string())))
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
    pub(crate) fn spawn_for_inbox(
        &self,
        work: impl Future<Output = InboxMessage> + Send + 'static,
    ) {
        let inbox = self.inbox.clone();
        tasks::spawn(async move {
            tokio::select! {
                biased;
                message = work => drop(inbox.send(message)),
                () = inbox.closed() => {}
            }
        });
    }
}

/// Has an authorization backend decide a renewed principal's permissions on `queues`, because the
/// review that follows a renewal cannot wait. Returns whether it may still use the virtual host.
async fn learn_permissions(
    cluster: &Cluster,
    principal: &Principal,
    vhost: &str,
    queues: &[QueueId],
    accesses: &[Access],
) -> Result<(), Refusal> {
    let check = || {
        let table = cluster.metadata().table().read();
        let permitted = principal.check_vhost(&table, vhost);
        for queue in queues.iter().filter_map(|&id| table.queue_by_id(id)) {
            for &access in accesses {
                principal.allows(&table, vhost, access, "queue", queue.name);
            }
        }
        permitted
    };
    principal.decide(check).await
}
