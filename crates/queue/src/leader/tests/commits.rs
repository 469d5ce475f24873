//! Tests of which operations cause a commit, and which wait for one.

use super::harness::Rig;
use crate::testing::plain;
use bytes::Bytes;
use warren_model::{QueueSettings, Settlement};

#[test]
fn settlements_share_one_entry_per_50_ms() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((0..60).map(plain));
    rig.consume(1, 1, 0);
    let before = rig.env.log.len();
    for _ in 0..50 {
        rig.accept_received();
        rig.advance(2);
    }
    assert_eq!((rig.env.log.len() - before, rig.outcomes.len()), (2, 51));
}

#[test]
fn empty_batch_commits_earlier_settlements_at_once() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    rig.settle(&got, Settlement::Accept);
    assert_eq!(rig.outcomes.len(), 1);
    rig.batch(Vec::new(), Bytes::new(), Vec::new());
    assert_eq!(rig.outcomes.len(), 3);
}
