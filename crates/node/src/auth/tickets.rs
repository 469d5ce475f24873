//! Login tickets, which let a browser stay logged in without storing the password.
//!
//! A ticket contains the id of the issuing node and a random key. The issuer keeps the password in
//! memory, encrypted with that key, and discards the key, so neither half is useful alone.
//! Redeeming a ticket yields the user and password, which are then verified as usual. A ticket
//! therefore becomes invalid as soon as the password changes or the user is deleted.
//!
//! Other nodes redeem a ticket through its issuer, because a load balancer may send each request to
//! a different node. Tickets do not survive a restart of their issuer.

use crate::auth::AccessControl;
use crate::cluster::rpc::{AdminRequest, TicketId};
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

/// Maximum tickets per user on one node. Issuing another evicts the one that expires first.
const TICKETS_PER_USER_MAX: usize = 64;

/// A secret that a client presents instead of a password.
#[derive(Clone)]
pub struct Ticket {
    issuer: NodeId,
    key: [u8; 32],
}

impl Ticket {
    /// Parses the format produced by [`Ticket::encode`].
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (issuer, key) = bytes.split_first_chunk()?;
        Some(Self {
            issuer: NodeId(u64::from_be_bytes(*issuer)),
            key: key.try_into().ok()?,
        })
    }

    /// Encodes the ticket for use in an HTTP header.
    pub fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode([&self.issuer.0.to_be_bytes()[..], &self.key].concat())
    }

    fn id(&self) -> TicketId {
        blake3::keyed_hash(&self.key, b"id").into()
    }

    /// Encrypts or decrypts a password. Each key is used for only one password.
    fn cipher(&self, bytes: &[u8]) -> Vec<u8> {
        let mut stream = vec![0; bytes.len()];
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(b"seal").finalize_xof().fill(&mut stream);
        bytes.iter().zip(stream).map(|(a, b)| a ^ b).collect()
    }
}

/// The reason why a ticket cannot be redeemed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// The ticket was never issued, has expired or was revoked.
    #[error("the login session has ended")]
    Expired,
    /// The issuer did not respond. A retry may succeed.
    #[error("the node that issued this login session is not responding")]
    IssuerUnresponsive,
}

/// The part of a ticket that its issuer stores.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct TicketStub {
    user: Vec<u8>,
    #[serde(rename = "sealed_password")]
    encrypted_password: Vec<u8>,
}

/// The stubs of the tickets that this node has issued, with their expiry times.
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

    /// Returns the stub of an unexpired ticket, and removes it if `revoke` is set.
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

impl AccessControl {
    /// Issues a ticket for credentials that the caller has already verified.
    pub fn issue_ticket(
        &self,
        user: &[u8],
        password: &[u8],
        lifetime: Duration,
    ) -> Result<Ticket, OsError> {
        // Do not use the node's generator: its seed may be fixed.
        let mut key = [0; 32];
        OsRng.try_fill_bytes(&mut key)?;
        let issuer = self.cluster.id();
        let ticket = Ticket { issuer, key };
        let stub = TicketStub {
            user: user.to_vec(),
            encrypted_password: ticket.cipher(password),
        };
        self.tickets.insert(ticket.id(), stub, lifetime);
        Ok(ticket)
    }

    /// Returns the user and password of a ticket. The caller must still verify them.
    pub async fn redeem_ticket(
        &self,
        ticket: &Ticket,
        timeout: Duration,
    ) -> Result<(Vec<u8>, Vec<u8>), TicketError> {
        let stub = self.request_stub(ticket, false, timeout).await?;
        Ok((stub.user, ticket.cipher(&stub.encrypted_password)))
    }

    /// Revokes a ticket for the whole cluster.
    pub async fn revoke_ticket(
        &self,
        ticket: &Ticket,
        timeout: Duration,
    ) -> Result<(), TicketError> {
        self.request_stub(ticket, true, timeout).await.map(drop)
    }

    async fn request_stub(
        &self,
        ticket: &Ticket,
        revoke: bool,
        timeout: Duration,
    ) -> Result<TicketStub, TicketError> {
        let (issuer, id) = (ticket.issuer, ticket.id());
        let is_up = self
            .cluster
            .metadata()
            .table()
            .read()
            .node(issuer)
            .map(|n| n.up);
        if issuer != self.cluster.id() && is_up != Some(true) {
            return Err(TicketError::Expired);
        }
        let (request, until) = (
            AdminRequest::Ticket { id, revoke },
            Instant::now() + timeout,
        );
        let response: Option<Option<TicketStub>> =
            self.cluster.admin_request(issuer, &request, until).await;
        response
            .ok_or(TicketError::IssuerUnresponsive)?
            .ok_or(TicketError::Expired)
    }
}
