//! Member claims, by which a cluster tells a node that it stands in the place of one of its members.
//!
//! An empty node whose configuration lists only itself bootstraps a cluster, even if it was meant to
//! replace a member of another. The nodes of that other cluster keep dialling their member. Each
//! dial carries a digest of the name and address that their routing table records for it. If those
//! are the accepting node's own, and the clusters differ, [`crate::Handler::claimed`] is called.
//!
//! A node that only lists the name in its configuration, or whose member has another address, makes
//! no matching claim. A claim is read only from a peer whose certificate has been verified.

use crate::Hello;
use crate::transport::TransportState;
use warren_model::FeatureLevel;

/// A digest of a member's name and address. A hello has no room for a second address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemberClaim(pub(crate) [u8; 16]);

impl MemberClaim {
    /// Returns the claim to send when dialling `name`, if that is a member of this node's cluster.
    pub(crate) fn for_dial(inner: &TransportState, own: &Hello, name: &str) -> Option<Self> {
        let address = inner.handler.member_address(name)?;
        (own.level >= FeatureLevel::MEMBER_CLAIMS).then(|| Self::new(name, &address))
    }

    fn new(name: &str, address: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("warren transport: member claim");
        hasher.update(&(name.len() as u64).to_le_bytes());
        hasher.update(name.as_bytes()).update(address.as_bytes());
        let mut digest = [0; 16];
        hasher.finalize_xof().fill(&mut digest);
        Self(digest)
    }
}

/// On the accepting side, notifies the handler if another cluster claims this node as its member.
pub(crate) fn check(inner: &TransportState, own: &Hello, peer: &Hello, claim: Option<MemberClaim>) {
    let clusters = own.cluster.zip(peer.cluster);
    if clusters.is_some_and(|(ours, theirs)| ours != theirs)
        && claim == Some(MemberClaim::new(&own.name, &own.address))
    {
        inner.handler.claimed(&peer.name);
    }
}
