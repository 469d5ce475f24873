//! Logins that last for a while, so that a browser keeps a ticket instead of a password.
//!
//! A ticket names the node that issued it and holds a random key. That node keeps the password in
//! memory, sealed with the key, and forgets the key: neither half tells anything alone. A ticket is
//! redeemed for the user and password, which are then checked like any others, so that it is void
//! as soon as the password changes or the user goes. Other nodes ask the issuer, since a load
//! balancer may send each request elsewhere. Tickets end with their issuer's process.

use crate::access::AccessControl;
use crate::node::inquiry::{AdminRequest, TicketId};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use rand::TryRngCore;
use rand::rand_core::OsError;
use rand::rngs::OsRng;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;

/// Tickets of one user at one node. One more ends the one that would end first.
const TICKETS_PER_USER_MAX: usize = 64;

/// The secret that a client shows instead of a password.
#[derive(Clone)]
pub struct Ticket {
    issuer: NodeId,
    key: [u8; 32],
}

impl Ticket {
    /// Reads the form that [`Ticket::encode`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (issuer, key) = bytes.split_first_chunk()?;
        Some(Self {
            issuer: NodeId(u64::from_be_bytes(*issuer)),
            key: key.try_into().ok()?,
        })
    }

    /// The form for an HTTP header.
    pub fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode([&self.issuer.0.to_be_bytes()[..], &self.key].concat())
    }

    fn id(&self) -> TicketId {
        blake3::keyed_hash(&self.key, b"id").into()
    }

    /// Seals a password, or opens a sealed one. A key is used for a single password.
    fn cipher(&self, bytes: &[u8]) -> Vec<u8> {
        let mut stream = vec![0; bytes.len()];
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(b"seal").finalize_xof().fill(&mut stream);
        bytes.iter().zip(stream).map(|(a, b)| a ^ b).collect()
    }
}

/// The reason why a ticket cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// It was never issued, or is over.
    #[error("the login has ended")]
    Expired,
    /// It may be good again in a moment.
    #[error("the node that keeps this login does not answer")]
    IssuerUnresponsive,
}

/// The issuer's half of a ticket.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TicketStub {
    user: Vec<u8>,
    sealed_password: Vec<u8>,
}

/// The stubs of the tickets that a node has issued, each with its end.
#[derive(Default)]
pub(crate) struct Tickets(Mutex<BTreeMap<TicketId, (Instant, TicketStub)>>);

impl Tickets {
    fn insert(&self, id: TicketId, stub: TicketStub, lifetime: Duration) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|_, (end, _)| *end > now);
        let of_user = all.iter().filter(|(_, (_, kept))| kept.user == stub.user);
        let ends: Vec<_> = of_user.map(|(id, (end, _))| (*end, *id)).collect();
        if let Some((_, first)) = ends
            .iter()
            .min()
            .filter(|_| ends.len() >= TICKETS_PER_USER_MAX)
        {
            all.remove(first);
        }
        all.insert(id, (now + lifetime, stub));
    }

    /// The stub of a ticket that has not ended; for the last time if it is to be revoked.
    pub(crate) fn stub(&self, id: &TicketId, revoke: bool) -> Option<TicketStub> {
        let mut all = self.0.lock();
        let (end, stub) = if revoke {
            all.remove(id)?
        } else {
            all.get(id)?.clone()
        };
        (end > Instant::now()).then_some(stub)
    }
}

impl AccessControl<'_> {
    /// Issues a ticket for a login that the caller has checked.
    pub fn issue_ticket(
        self,
        user: &[u8],
        password: &[u8],
        lifetime: Duration,
    ) -> Result<Ticket, OsError> {
        // The node's own generator may have been given its seed.
        let mut key = [0; 32];
        OsRng.try_fill_bytes(&mut key)?;
        let issuer = self.node.id();
        let ticket = Ticket { issuer, key };
        let stub = TicketStub {
            user: user.to_vec(),
            sealed_password: ticket.cipher(password),
        };
        self.node.access.tickets.insert(ticket.id(), stub, lifetime);
        Ok(ticket)
    }

    /// The user and the password that a ticket stands for. They are still to be checked.
    pub async fn redeem_ticket(
        self,
        ticket: &Ticket,
        timeout: Duration,
    ) -> Result<(Vec<u8>, Vec<u8>), TicketError> {
        let stub = self.request_stub(ticket, false, timeout).await?;
        Ok((stub.user, ticket.cipher(&stub.sealed_password)))
    }

    /// Ends a ticket on all nodes.
    pub async fn revoke_ticket(
        self,
        ticket: &Ticket,
        timeout: Duration,
    ) -> Result<(), TicketError> {
        self.request_stub(ticket, true, timeout).await.map(drop)
    }

    async fn request_stub(
        self,
        ticket: &Ticket,
        revoke: bool,
        timeout: Duration,
    ) -> Result<TicketStub, TicketError> {
        let (issuer, id) = (ticket.issuer, ticket.id());
        let is_up = self
            .node
            .metadata()
            .table()
            .read()
            .node(issuer)
            .map(|n| n.up);
        if issuer != self.node.id() && is_up != Some(true) {
            return Err(TicketError::Expired);
        }
        let (request, until) = (
            AdminRequest::Ticket { id, revoke },
            Instant::now() + timeout,
        );
        let response: Option<Option<TicketStub>> =
            self.node.admin_request(issuer, &request, until).await;
        response
            .ok_or(TicketError::IssuerUnresponsive)?
            .ok_or(TicketError::Expired)
    }
}
