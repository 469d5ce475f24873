//! Tests of searching for ready messages and removing them.

use super::harness::Rig;
use crate::protocol::search::{SearchPurpose, SearchRequest, SearchStep, Selector};
use crate::protocol::{MessageSet, QueueOperation, QueueResponse};
use crate::testing::{TestMessage, number_of, plain};
use warren_model::group_by::GroupBy;
use warren_model::{QueueSettings, Settlement};

/// Deletes the messages whose number contains `digits`, and returns the steps of the search.
fn delete_containing(rig: &mut Rig, digits: &str) -> Vec<SearchStep> {
    let (set, mut steps) = (MessageSet::Ready, Vec::<SearchStep>::new());
    while !steps.last().is_some_and(|step| step.is_complete) {
        let request = SearchRequest {
            set,
            after: steps.last().and_then(|step| step.last),
            before: u64::MAX,
            count: u32::MAX,
            position: None,
            selector: Selector {
                body_contains: Some(digits.into()),
                ..Selector::default()
            },
            purpose: SearchPurpose::Delete,
        };
        let response = rig.operate(QueueOperation::Search(request.into()));
        let Some(QueueResponse::Searched(step)) = response else {
            panic!("expected a step, not {response:?}")
        };
        let positions = step.messages.iter().map(|m| m.cursor.position).collect();
        rig.operate(QueueOperation::Remove { set, positions });
        steps.push(*step);
    }
    steps
}

fn listed(rig: &mut Rig) -> Vec<(u64, bool)> {
    rig.browse(MessageSet::Ready)
        .iter()
        .map(|found| (number_of(&found.record), found.redelivered))
        .collect()
}

#[test]
fn deletion_keeps_order_and_flags_of_other_messages() {
    for (priority_max, group_by) in [
        (None, None),
        (Some(3), None),
        (None, Some(GroupBy::RoutingKey)),
    ] {
        let settings = QueueSettings {
            priority_max,
            group_by,
            ..QueueSettings::default()
        };
        for mut rig in Rig::each_kind(&settings) {
            rig.publish((1..200).map(|n| TestMessage {
                priority: Some((n % 3) as u8),
                ..plain(n).with_header("x-delay", (n % 4 * 10) as i64)
            }));
            rig.advance(100);
            let got = rig.get().unwrap();
            rig.settle(&got, Settlement::Requeue);
            let mut expected = listed(&mut rig);
            expected.retain(|(number, _)| !number.to_string().contains('7'));
            let steps = delete_containing(&mut rig, "7");
            assert_eq!(steps.iter().map(|step| step.examined).sum::<u64>(), 199);
            assert_eq!(listed(&mut rig), expected);
            rig.fail_over();
            assert!(
                rig.ready()
                    .iter()
                    .eq(expected.iter().map(|(number, _)| number))
            );
        }
    }
}

#[test]
fn long_search_takes_few_bounded_steps() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish((0..10_000).map(plain));
        rig.fail_over();
        let steps = delete_containing(&mut rig, "9999");
        assert!((3..30).contains(&steps.len()), "{}", steps.len());
        assert_eq!(rig.stats().0.ready, 9999);
    }
}

#[test]
fn crash_after_deletion_flags_only_the_front() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((0..2000).map(plain));
    rig.get().unwrap();
    rig.advance(1100);
    delete_containing(&mut rig, "7");
    rig.advance(260);
    rig.elect();
    rig.finish_recovery();
    let flagged = listed(&mut rig).iter().filter(|(_, flag)| *flag).count();
    assert!(flagged <= 100, "{flagged}");
}

#[test]
fn step_reports_the_order_that_the_leader_uses() {
    type Change = fn(&mut QueueSettings);
    let changes: [(Change, bool); 5] = [
        (|settings| settings.length_max = Some(9), false),
        (|settings| settings.priority_max = Some(255), true),
        (|settings| settings.quorum = true, true),
        (
            |settings| settings.group_by = Some(GroupBy::RoutingKey),
            true,
        ),
        (|settings| settings.quorum = false, false),
    ];
    let mut settings = QueueSettings::default();
    let mut rig = Rig::replicated(settings.clone());
    rig.publish((1..4).map(plain));
    for (change, reorders) in changes {
        let before = delete_containing(&mut rig, "7")[0].order;
        change(&mut settings);
        rig.set_settings(settings.clone());
        let after = delete_containing(&mut rig, "7")[0].order;
        assert_eq!(before != after, reorders, "{settings:?}");
    }
}
