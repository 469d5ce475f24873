//! Checks that the leader's fast tests detect every mutant in this crate.

use std::process::Command;
use warren_model::mutant::{self, Mutant};

/// Selects the mutant. A mutant affects the whole process, so each runs in a process of its own.
const MUTANT_ENV_VAR: &str = "WARREN_MUTANT";

pub(super) fn enable_mutant_from_env() {
    if let Ok(name) = std::env::var(MUTANT_ENV_VAR) {
        mutant::enable(&name).unwrap();
    }
}

#[test]
fn each_mutant_fails_a_test() {
    use Mutant::*;
    let mut survivors = vec![
        AllConsumersActive,
        AnswersTooEarly,
        ConfirmBeforeCommit,
        DeadLetterSettledEarly,
        DeadLetterSourceForgotten,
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
        GroupReleasedEarly,
        GroupsNotRebuilt,
        RetryOvertaken,
    ];
    survivors.retain(|mutant| {
        let mut tests = Command::new(std::env::current_exe().unwrap());
        tests
            .args([
                "leader::tests::failover",
                "leader::tests::settings",
                "leader::tests::causes",
                "leader::tests::groups_model",
            ])
            .env(MUTANT_ENV_VAR, mutant.name());
        tests.output().unwrap().status.success()
    });
    assert_eq!(survivors, []);
}
