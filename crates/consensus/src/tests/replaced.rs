//! Tests of a replaced node that starts again with its old data.

use tokio::sync::oneshot;
use warren_model::NodeId;
use warren_transport::{Frame, TrafficClass};

use super::cluster::{MetadataCluster, TIMEOUT, eventually, seeds};
use crate::raft::messages::{Reply, Request};
use crate::raft::wire::ReplySender;

const NAMES: [&str; 3] = ["a", "b", "c"];
const FORMER: NodeId = NodeId(3);
const SUCCESSOR: NodeId = NodeId(13);

/// Replaces node `c`. Returns the cluster and the stopped former member.
async fn replace() -> (MetadataCluster, MetadataCluster) {
    let mut cluster = MetadataCluster::cluster(&NAMES).await;
    cluster.shutdown("c").await;
    let mut former = MetadataCluster::new();
    former.net = cluster.net.clone();
    former.nodes.extend(cluster.nodes.remove_entry("c"));
    cluster.create("c", SUCCESSOR.0, &seeds(&NAMES));
    cluster.start("c").await;
    eventually("the successor has replaced the node", || {
        let members = cluster.at("a").status().members;
        let is_done = members.iter().all(|m| m.voter && m.node != FORMER);
        (is_done && members.len() == 3).then_some(())
    })
    .await;
    (cluster, former)
}

fn has_link_to_former(cluster: &MetadataCluster) -> bool {
    let mut peers = ["a", "b"].into_iter();
    peers.any(|name| cluster.net.is_linked(cluster.id(name), FORMER))
}

#[tokio::test(start_paused = true)]
async fn links_to_former_member_close_only_once() {
    let (cluster, mut former) = replace().await;
    for name in NAMES {
        cluster.net.cut(cluster.id(name), FORMER);
    }
    former.start("c").await;
    assert!(!former.at("c").wait_routable(TIMEOUT).await);
    cluster.net.heal();
    assert!(has_link_to_former(&cluster));
    eventually("the links are closed", || {
        (!has_link_to_former(&cluster)).then_some(())
    })
    .await;
    // The test network has no handshake that would refuse the next links.
    assert!(!former.at("c").wait_routable(TIMEOUT).await);
    assert!(has_link_to_former(&cluster));
}

#[tokio::test(start_paused = true)]
async fn only_members_may_be_marked_up() {
    let (cluster, _) = replace().await;
    cluster.all_routable().await;
    let leader = cluster.leader().await;
    let check = async |from| {
        let (reply_tx, reply_rx) = oneshot::channel();
        cluster.at(&leader).serve(
            from,
            TrafficClass::Control,
            Frame::from_head(Request::NodeUpCheck.encode().unwrap()),
            ReplySender::Call(Box::new(move |frame: Frame| drop(reply_tx.send(frame)))),
        );
        Reply::decode(&reply_rx.await.unwrap().head).unwrap()
    };
    assert!(matches!(check(FORMER).await, Reply::NotMember));
    assert!(matches!(check(SUCCESSOR).await, Reply::Done));
}
