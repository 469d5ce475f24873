//! Refusals of a node that cannot restore yet.

use super::{Restore, RestoreError, RestoreOptions};
use crate::{Node, Runtimes, testing};
use std::net::UdpSocket;
use std::sync::Arc;
use warren_backup::{QueueInfo, QueueKind, QueueNumber};
use warren_model::FeatureLevel;
use warren_storage::memory::Disk;
use warren_transport::{PeerAddress, TokioNetwork};

#[tokio::test]
async fn node_with_empty_table_reports_no_lease() {
    // The only peer never answers, so the table stays as empty as that of a node that has just joined.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut config = testing::config();
    config.peers.push(PeerAddress {
        name: "a".into(),
        address: silent.local_addr().unwrap().to_string(),
    });
    let (storage, network) = (Disk::new().open(), Arc::new(TokioNetwork::default()));
    let node = Node::start(config, Arc::new(storage), network, Runtimes::current(1));
    let node = node.await.unwrap();
    assert!(node.metadata().table().level() < FeatureLevel::OLDEST_SERVED);

    let (vhost, name) = ("/".into(), "mqtt-retained".into());
    let store = QueueInfo::new(QueueNumber(0), vhost, name, QueueKind::Retained);
    let restore = Restore::new(node.admin(), RestoreOptions::default());
    assert_eq!(restore.begin(&[store]).await, Err(RestoreError::NoLease));
}
