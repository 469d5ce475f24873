//! The leader's quick tests find each bug that can be planted in this crate.

use std::process::Command;
use warren_model::planted::{self, Bug};

/// A bug is planted for a whole process, so each gets one of its own.
const VARIABLE: &str = "WARREN_PLANTED_BUG";

pub(super) fn plant() {
    if let Ok(name) = std::env::var(VARIABLE) {
        planted::plant(&name).unwrap();
    }
}

#[test]
fn each_planted_bug_fails_a_test() {
    use Bug::*;
    let mut missed = vec![
        AllConsumersActive,
        AnswersTooEarly,
        ConfirmBeforeCommit,
        DeadLetterSettledEarly,
        DeathsForgotten,
        DelaysForgotten,
        ExpiresEarly,
        GapAccepted,
        GatherSkipped,
        HoldsIgnored,
        RefusalsForgotten,
        RequeueAtTail,
        StaleLeaderDelivers,
        DeliveredToIgnored,
        ExpiresLate,
        PrioritiesForgotten,
        PauseForgotten,
        ParkedDropped,
        BytesUncounted,
        PassedOnRefused,
        UsesForgotten,
        UnusedKept,
        ConsumersUnranked,
        TimeoutsIgnored,
        RetriesAtOnce,
        LostNodesNotAwaited,
    ];
    missed.retain(|bug| {
        let mut tests = Command::new(std::env::current_exe().unwrap());
        tests
            .args([
                "leader::tests::failover",
                "leader::tests::rules",
                "leader::tests::causes",
            ])
            .env(VARIABLE, bug.name());
        tests.output().unwrap().status.success()
    });
    assert_eq!(missed, []);
}
