//! Checks that the leader's fast tests detect every mutant in this crate.

use std::process::Command;
use warren_model::mutant::{self, Mutant};

/// Selects the mutant. A mutant affects the whole process, so each runs in a process of its own.
const MUTANT_ENV_VAR: &str = "WARREN_MUTANT";

/// The modules that must detect the mutants. The slowest come last, because the first failure ends
/// the search.
const MODULES: &[&str] = &[
    "deleted",
    "causes",
    "consumers::links",
    "consumers::turns",
    "settings",
    "failover",
    "reconfigure",
    "settings_combined",
    "consumers::groups_model",
];

pub(super) fn enable_mutant_from_env() {
    if let Ok(name) = std::env::var(MUTANT_ENV_VAR) {
        mutant::enable(&name).unwrap();
    }
}

fn passes(module: &str, mutant: Mutant) -> bool {
    let mut tests = Command::new(std::env::current_exe().unwrap());
    tests
        .arg(format!("leader::tests::{module}::"))
        .env(MUTANT_ENV_VAR, mutant.name());
    tests.output().unwrap().status.success()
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
        HorizonScaleIgnored,
        PauseForgotten,
        ParkedDropped,
        BytesUncounted,
        PassedOnRefused,
        UsesForgotten,
        UnusedKept,
        ConsumersUnranked,
        TurnsSkipped,
        TimeoutsIgnored,
        RetriesAtOnce,
        LostNodesNotAwaited,
        GroupReleasedEarly,
        GroupsNotRebuilt,
        RetryOvertaken,
        LinkCreditExceeded,
        DrainUnanswered,
    ];
    survivors.retain(|&mutant| MODULES.iter().all(|module| passes(module, mutant)));
    assert_eq!(survivors, []);
}
