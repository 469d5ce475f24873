//! Times that run on under the next leader.

use super::rig::{GETTER, QUEUE, Rig, SESSION};
use crate::calls::{Age, Ask, Question, ToSession};
use crate::testing::plain;
use warren_model::{Level, Rules};

fn expiring() -> Rig {
    Rig::replicated(Rules {
        expires_ms: Some(10_000),
        ..Rules::default()
    })
}

fn lives_for_ms(rig: &mut Rig) -> u64 {
    let passed = (0..20_000).step_by(100).find(|_| {
        rig.pass(100);
        !rig.out.deletions.is_empty()
    });
    passed.unwrap()
}

#[test]
fn a_queue_expires_however_often_its_leader_changes_and_an_outage_does_not_count() {
    let mut rig = expiring();
    for _ in 0..3 {
        rig.pass(3010);
        rig.now.wall_ms += 3_600_000;
        rig.elect();
        rig.gathered();
    }
    assert_eq!(lives_for_ms(&mut rig), 1000);
}

#[test]
fn a_use_is_answered_once_the_next_leader_would_know_of_it() {
    let mut rig = expiring();
    rig.pass(9500);
    rig.is_stalled = true;
    assert!(rig.ask(Ask::Count).is_none());
    rig.commit();
    assert_eq!(rig.answers.len(), 1);
    rig.elect();
    rig.gathered();
    assert_eq!(lives_for_ms(&mut rig), 10_000);
}

#[test]
fn before_level_4_the_log_has_no_unused_time() {
    let mut rig = expiring();
    rig.now.level = Level(3);
    assert_eq!((lives_for_ms(&mut rig), rig.around.log.len()), (10_000, 0));
}

#[test]
fn a_consumer_times_out_by_the_age_that_its_session_tells() {
    let mut rig = Rig::replicated(Rules {
        consumer_timeout_ms: Some(1000),
        ..Rules::default()
    });
    rig.consume(1, 0, 0);
    rig.publish([plain(1), plain(2)]);
    rig.elect();
    rig.reattach(1, Some(0), &[1, 2]);
    let ages = [(1, 700), (2, 100), (3, 5000)].map(|(position, held_ms)| Age { position, held_ms });
    rig.ask(Ask::Ages {
        consumer: 1,
        ages: ages.into(),
    });
    rig.gathered();
    rig.pass(300);
    assert!(rig.others.is_empty());
    rig.pass(1);
    assert!(
        matches!(&rig.others[..], [ToSession::TimedOut { positions, .. }] if *positions == [1])
    );
}

#[test]
fn a_get_does_not_wait_until_all_deadlines_are_read() {
    let mut rig = Rig::replicated(Rules {
        exact_expiry: true,
        ..Rules::default()
    });
    rig.publish((0..10_000).map(|number| plain(number).living(60_000)));
    rig.publish([plain(10_000).living(50)]);
    rig.get();
    rig.around.is_warm = true;
    rig.elect();
    let ask = Ask::Get {
        consumer: GETTER,
        no_ack: false,
    };
    rig.turn(|leader, turn| {
        leader.reattached(SESSION.node, turn);
        leader.ask(
            Question {
                session: SESSION,
                id: 0,
                queue: QUEUE,
                ask,
            },
            turn,
        );
    });
    assert_eq!(rig.delivered(), [(GETTER, 0)]);
    rig.pass(51);
    assert_eq!(rig.numbers().0.ready, 9999);
}

#[test]
fn time_without_a_majority_does_not_count() {
    let mut rig = expiring();
    rig.pass(3000);
    rig.act(|leader, turn| leader.set_backed(false, turn));
    rig.pass(60_000);
    rig.act(|leader, turn| leader.set_backed(true, turn));
    assert_eq!(lives_for_ms(&mut rig), 7000);
}

#[test]
fn a_use_that_comes_too_late_is_not_answered_as_if_the_queue_stayed() {
    let mut rig = expiring();
    lives_for_ms(&mut rig);
    assert!(rig.ask(Ask::Count).is_none());
    rig.act(|leader, turn| leader.deleted(QUEUE, turn));
    assert!(matches!(
        rig.answers[..],
        [crate::calls::Answer::Refused { code: 404, .. }]
    ));
}
