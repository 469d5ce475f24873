//! Tests of the deletions that end a connection, and of renewals.

use crate::node::Node;
use crate::testing::start;
use tokio::sync::mpsc;
use warren_node_clients::identity::*;
use warren_node_core::auth::principal::Principal;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::stats::protocol::ClientProtocol;
use warren_session_host::{Credentials, Identity as _, LoginError};
use warren_session_host::{SessionView, Stage};

fn identity(node: &Node) -> (ClientIdentity, mpsc::UnboundedReceiver<InboxMessage>) {
    let (sender, inbox) = mpsc::unbounded_channel();
    let (id, peer) = (node.cluster.local.own_session(), ([127, 0, 0, 1], 1).into());
    let handles = node.connections.clone();
    (
        ClientIdentity::new(handles, id, ClientProtocol::Stream, peer, sender),
        inbox,
    )
}

fn view<'a>(stage: Stage, user: &'a str, vhost: &'a str) -> SessionView<'a> {
    SessionView {
        stage,
        user,
        vhost,
        client: "",
        mechanism: "PLAIN",
        login_succeeded: (stage != Stage::Login).then_some(true),
        refused_login: None,
        heartbeat_s: 0,
        channels: 0,
        close_cause: None,
    }
}

#[tokio::test]
async fn only_deletion_of_own_user_or_vhost_revokes_access() {
    let node = start().await;
    let (mut identity, _inbox) = identity(&node);
    let open = view(Stage::Running, "guest", "/");
    let reason = |message, view| Some(identity.revocation(&message, &view)?.to_string());
    let user = |name: &str| InboxMessage::UserDeleted(name.into());
    let vhost = |name: &str| InboxMessage::VhostDeleted(name.into());
    for message in [
        user("another"),
        vhost("another"),
        InboxMessage::TableReplaced,
    ] {
        assert_eq!(reason(message, open), None);
    }
    assert_eq!(reason(vhost("/"), open).unwrap(), "vhost '/' is deleted");
    for stage in [Stage::Login, Stage::Handshake, Stage::Running] {
        let reason = reason(user("guest"), view(stage, "guest", ""));
        assert_eq!(reason.unwrap(), "user 'guest' is deleted");
    }
    identity.set_principal(Principal::without_rights("guest"));
    let revocation = identity.revocation(&user("guest"), &open);
    assert_eq!(revocation, None, "this is not the internal user");
}

#[tokio::test]
async fn snapshot_revokes_missing_user_or_vhost_but_not_pending_login() {
    let node = start().await;
    let (identity, _inbox) = identity(&node);
    let revocation = |view| identity.revocation(&InboxMessage::TableReplaced, &view);
    assert_eq!(
        revocation(view(Stage::Running, "gone", "/")),
        Some(Revocation::UserDeleted("gone".into()))
    );
    assert_eq!(
        revocation(view(Stage::Running, "guest", "gone")),
        Some(Revocation::VhostDeleted("gone".into()))
    );
    assert_eq!(revocation(view(Stage::Login, "in-ldap", "")), None);
}

#[tokio::test]
async fn renewal_cannot_change_the_user() {
    let node = start().await;
    for (current, expected) in [
        (Principal::internal("guest"), Ok(())),
        (Principal::internal("other"), Err(LoginError::UserChanged)),
        (
            Principal::without_rights("guest"),
            Err(LoginError::UserKindChanged),
        ),
    ] {
        let (mut identity, mut inbox) = identity(&node);
        (identity.principal, identity.vhost) = (current.clone(), "/".into());
        let (user, password) = (b"guest", b"guest");
        identity.reauthenticate(Credentials::Password { user, password }, Vec::new());
        let Some(InboxMessage::LoginChecked(result)) = inbox.recv().await else {
            panic!("expected the result of the renewal");
        };
        assert_eq!(result, expected);
        assert_eq!(identity.adopt(), current.name());
        assert_eq!(identity.principal.is_internal(), current.is_internal());
    }
}
