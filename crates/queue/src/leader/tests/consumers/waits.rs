//! Tests of the histogram of waiting times.

use crate::leader::tests::harness::Rig;
use crate::testing::plain;
use warren_model::QueueSettings;

#[test]
fn only_first_deliveries_count() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish([plain(1)]);
        rig.advance(990);
        rig.publish([plain(2)]);
        rig.advance(11);
        rig.consume(1, 0, 0);
        rig.consume(2, 0, 0);
        rig.release(1);
        rig.publish([plain(3)]);
        assert_eq!(rig.delivered().len(), 5);
        let waits = rig.stats().1.waits.unwrap();
        assert_eq!(waits.cumulative_counts(), [1, 1, 2, 2, 3, 3, 3, 3, 3]);
        assert_eq!((waits.sum_ms(), rig.out.waits), (1012, Some(waits)));
    }
}
