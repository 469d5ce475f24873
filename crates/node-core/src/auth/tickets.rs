//! Login tickets, which let a browser stay logged in without storing the password.
//!
//! A ticket contains the id of the issuing node and a random key. The issuer keeps the password in
//! memory, encrypted with that key, and discards the key, so neither half is useful alone.
//! Redeeming a ticket yields the user and password, which are then verified as usual. The issuer
//! discards a ticket when its user is deleted or gets a password, so that an ended session stays
//! ended if the old password returns.
//!
//! Other nodes redeem a ticket through its issuer, because a load balancer may send each request to
//! a different node. Tickets do not survive a restart of their issuer.

use crate::auth::AccessControl;
use crate::auth::principal::Principal;
use crate::cluster::rpc::{AdminRequest, TicketId};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use rand::TryRng;
use rand::rngs::SysError;
use rand::rngs::SysRng;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;

/// Maximum tickets per user on one node. Issuing another evicts the one that expires first.
const TICKETS_PER_USER_MAX: usize = 64;
/// The user in a link's ticket. No login has this name, which has a colon and is not UTF-8.
const DRAIN_USER: &[u8] = b":\xff";
const DRAIN_LIFETIME: Duration = Duration::from_secs(60);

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

    /// Encrypts a password.
    fn seal(&self, user: &[u8], password: &[u8]) -> TicketStub {
        let (mut encrypted_password, (key, nonce)) = (password.to_vec(), self.aead_key());
        let sealed = key.seal_in_place_append_tag(nonce, Aad::from(user), &mut encrypted_password);
        if sealed.is_err() {
            unreachable!("a password is shorter than the cipher's limit of 256 GiB");
        }
        TicketStub {
            user: user.to_vec(),
            encrypted_password,
            is_aead: true,
        }
    }

    /// Returns the user and password of a stub, or `None` if it fails authentication.
    fn open(&self, stub: TicketStub) -> Option<(Vec<u8>, Vec<u8>)> {
        let (mut password, (key, nonce)) = (stub.encrypted_password, self.aead_key());
        let opened = key.open_in_place(nonce, Aad::from(&stub.user), &mut password);
        let length = opened.ok()?.len();
        password.truncate(length);
        Some((stub.user, password))
    }

    /// Derives the key and nonce. The nonce is fixed because a key encrypts only one password.
    fn aead_key(&self) -> (LessSafeKey, Nonce) {
        let derived = blake3::keyed_hash(&self.key, b"aead");
        let Ok(key) = UnboundKey::new(&CHACHA20_POLY1305, derived.as_bytes()) else {
            unreachable!("a BLAKE3 hash has the length of a ChaCha20 key");
        };
        (
            LessSafeKey::new(key),
            Nonce::assume_unique_for_key([0; NONCE_LEN]),
        )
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
pub struct TicketStub {
    user: Vec<u8>,
    #[serde(rename = "sealed_password")]
    encrypted_password: Vec<u8>,
    /// Always set, because release 1.1.0 would otherwise use another cipher than ChaCha20-Poly1305.
    is_aead: bool,
}

/// The tickets that this node has issued.
#[derive(Default)]
pub struct Tickets(Mutex<BTreeMap<TicketId, IssuedTicket>>);

#[derive(Clone)]
struct IssuedTicket {
    /// The user's backend and name. The name in the stub would not do for the limit, because a
    /// directory accepts many spellings of it.
    owner: (&'static str, String),
    /// An internal user's password hash when the ticket was issued.
    password_hash: Option<Vec<u8>>,
    expires_at: Instant,
    stub: TicketStub,
}

impl Tickets {
    fn insert(&self, id: TicketId, ticket: IssuedTicket) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|_, kept| kept.expires_at > now);
        let of_user = all.iter().filter(|(_, kept)| kept.owner == ticket.owner);
        let ends: Vec<_> = of_user.map(|(id, kept)| (kept.expires_at, *id)).collect();
        if let Some((_, first)) = ends
            .iter()
            .min()
            .filter(|_| ends.len() >= TICKETS_PER_USER_MAX)
        {
            all.remove(first);
        }
        all.insert(id, ticket);
    }

    /// Discards the tickets of an internal user who has been deleted.
    pub fn end_all_of(&self, user: &str) {
        let mut all = self.0.lock();
        all.retain(|_, kept| kept.password_hash.is_none() || kept.owner.1 != user);
    }

    /// Returns the stub of an unexpired ticket, and removes it if `revoke` is set.
    pub fn stub(&self, id: &TicketId, revoke: bool) -> Option<TicketStub> {
        let mut all = self.0.lock();
        let ticket = if revoke {
            all.remove(id)?
        } else {
            all.get(id)?.clone()
        };
        (ticket.expires_at > Instant::now()).then_some(ticket.stub)
    }
}

impl AccessControl {
    /// Issues a ticket for the credentials with which `owner` has logged in.
    pub fn issue_ticket(
        &self,
        owner: &Principal,
        user: &[u8],
        password: &[u8],
        lifetime: Duration,
    ) -> Result<Ticket, SysError> {
        // Do not use the node's generator: its seed may be fixed.
        let mut key = [0; 32];
        SysRng.try_fill_bytes(&mut key)?;
        let issuer = self.cluster.id();
        let ticket = Ticket { issuer, key };
        let password_hash = owner.has_internal_login().then(|| {
            let table = self.cluster.metadata().table().read();
            let user = table.user(owner.name());
            user.map_or_else(Vec::new, |user| user.password_hash.clone())
        });
        let issued = IssuedTicket {
            owner: (owner.backend(), owner.name().to_owned()),
            password_hash,
            expires_at: Instant::now() + lifetime,
            stub: ticket.seal(user, password),
        };
        self.tickets.insert(ticket.id(), issued);
        Ok(ticket)
    }

    /// Discards the tickets of internal users whose password has changed.
    pub fn end_outdated_tickets(&self) {
        let table = self.cluster.metadata().table().read();
        self.tickets.0.lock().retain(|_, kept| {
            let current = table.user(&kept.owner.1).map(|user| &user.password_hash);
            kept.password_hash.is_none() || kept.password_hash.as_ref() == current
        });
    }

    /// Returns the user and password of a ticket. The caller must still verify them.
    pub async fn redeem_ticket(
        &self,
        ticket: &Ticket,
        timeout: Duration,
    ) -> Result<(Vec<u8>, Vec<u8>), TicketError> {
        let stub = self.request_stub(ticket, false, timeout).await?;
        ticket.open(stub).ok_or(TicketError::Expired)
    }

    /// Revokes a ticket for the whole cluster.
    pub async fn revoke_ticket(
        &self,
        ticket: &Ticket,
        timeout: Duration,
    ) -> Result<(), TicketError> {
        self.request_stub(ticket, true, timeout).await.map(drop)
    }

    /// Issues a [`warren_links::DRAIN_TICKET`] to a link that empties a queue of `node`.
    pub fn issue_drain_ticket(&self, link: u32, node: NodeId) -> Option<Ticket> {
        let owner = Principal::without_rights(&format!("(link {link})"));
        self.issue_ticket(&owner, DRAIN_USER, &node.0.to_be_bytes(), DRAIN_LIFETIME)
            .ok()
    }

    /// Returns the node in a link's ticket. It works once, because listings show client properties.
    pub async fn redeem_drain_ticket(&self, ticket: &Ticket) -> Option<NodeId> {
        let stub = self.request_stub(ticket, true, DRAIN_LIFETIME).await.ok()?;
        let (_, node) = ticket.open(stub).filter(|(user, _)| user == DRAIN_USER)?;
        Some(NodeId(u64::from_be_bytes(node.try_into().ok()?)))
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

#[cfg(test)]
mod tests {
    use super::*;

    const TICKET: Ticket = Ticket {
        issuer: NodeId(1),
        key: [7; 32],
    };

    fn credentials() -> Option<(Vec<u8>, Vec<u8>)> {
        Some((b"ann".to_vec(), b"secret".to_vec()))
    }

    #[test]
    fn modified_stub_is_rejected() {
        let stub = TICKET.seal(b"ann", b"secret");
        assert_eq!(TICKET.open(stub.clone()), credentials());
        let (mut other_user, mut other_password) = (stub.clone(), stub);
        other_user.user = b"bob".to_vec();
        other_password.encrypted_password[0] ^= 1;
        assert_eq!(TICKET.open(other_user), None);
        assert_eq!(TICKET.open(other_password), None);
    }
}
