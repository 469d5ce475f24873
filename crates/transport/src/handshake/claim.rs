//! Member claims, by which a cluster tells other nodes that they stand in the place of its members.
//!
//! Empty nodes whose configuration lists only themselves bootstrap a cluster, even if they were meant
//! to replace members of another. The nodes of that other cluster keep dialling their missing
//! members, and each dial carries a [`MemberClaim`] that lists them. If it includes the accepting
//! node, and the clusters differ, [`crate::Handler::claimed`] is called.
//!
//! A member that was lost and forgotten is claimed too, for as long as a configuration lists it.
//!
//! A node that is only listed in a configuration, or has another address than the member, is not
//! claimed. A claim is read only from a peer whose certificate has been verified.

use crate::transport::TransportState;
use crate::{Hello, PeerAddress, ServiceState};
use bytes::{Buf, BufMut};

/// The most members in a claim. More would not fit in a hello.
const MEMBERS_MAX: usize = 12;

/// The members that a node of another cluster is missing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberClaim {
    /// Whether they are known to be current members, which requires that node to have a quorum.
    pub is_current: bool,
    /// A digest of each member's name and address.
    pub(crate) members: Vec<u64>,
}

impl MemberClaim {
    /// Returns whether a member with this name and address is missing.
    pub fn includes(&self, name: &str, address: &str) -> bool {
        self.members.contains(&digest(name, address))
    }

    /// Returns the claim to send when dialling `name`, if that is a missing or former member.
    pub(crate) fn for_dial(inner: &TransportState, name: &str) -> Option<Self> {
        let mut missing = inner.handler.missing_members();
        let Some(dialled) = missing.iter().position(|member| member.name == name) else {
            return Some(Self {
                is_current: false,
                members: vec![digest(name, &inner.handler.former_address(name)?)],
            });
        };
        missing.swap(0, dialled);
        let digest = |member: &PeerAddress| digest(&member.name, &member.address);
        Some(Self {
            is_current: inner.handler.service_state() == ServiceState::Serving,
            members: missing.iter().take(MEMBERS_MAX).map(digest).collect(),
        })
    }

    pub(crate) fn encode(&self, body: &mut Vec<u8>) {
        body.put_u8(self.is_current.into());
        // There are at most `MEMBERS_MAX`.
        body.put_u8(self.members.len() as u8);
        for member in &self.members {
            body.put_u64_le(*member);
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let is_current = bytes.try_get_u8().ok()? != 0;
        let count = bytes.try_get_u8().ok()?;
        let members = (0..count).map(|_| bytes.try_get_u64_le().ok());
        Some(Self {
            is_current,
            members: members.collect::<Option<_>>()?,
        })
    }
}

/// On the accepting side, notifies the handler if another cluster claims this node as its member.
pub(crate) fn check(inner: &TransportState, own: &Hello, peer: &Hello, claim: &MemberClaim) {
    let clusters = own.cluster.zip(peer.cluster);
    if clusters.is_some_and(|(ours, theirs)| ours != theirs)
        && claim.includes(&own.name, &own.address)
    {
        inner.handler.claimed(&peer.name, claim);
    }
}

fn digest(name: &str, address: &str) -> u64 {
    let mut hasher = blake3::Hasher::new_derive_key("warren transport: member claim");
    hasher.update(&(name.len() as u64).to_le_bytes());
    hasher.update(name.as_bytes()).update(address.as_bytes());
    let mut digest = [0; 8];
    hasher.finalize_xof().fill(&mut digest);
    u64::from_le_bytes(digest)
}
