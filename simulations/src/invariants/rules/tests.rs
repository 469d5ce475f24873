//! Unit tests for the checker of queue settings.

use super::*;

const ALIVE: bool = false;
const DEAD: bool = true;

fn at(second: u64) -> Duration {
    Duration::from_secs(second)
}

fn id(number: u32) -> MessageId {
    MessageId {
        publisher: 1,
        number,
    }
}

/// Returns a checker in which messages 1 to 4 are confirmed and 5 is nacked. All are due at 2 s,
/// and 4 has a higher priority.
fn checker_with(change: impl FnOnce(&mut Guarantees)) -> SettingsChecker {
    let mut guarantees = Guarantees::default();
    change(&mut guarantees);
    let mut checker = SettingsChecker::new(guarantees);
    for number in 1..=5 {
        checker.published(id(number), u8::from(number == 4), at(2), at(0));
        checker.confirmed(&[id(number)], number < 5, at(0));
    }
    checker
}

fn arrive(checker: &mut SettingsChecker, number: u32, is_dead: bool, second: u64) -> Verdict {
    let arrival = Arrival {
        id: id(number),
        is_dead_letter: is_dead,
        redelivered: false,
    };
    checker.arrived(arrival, at(second))
}

#[test]
fn early_nacked_revived_and_lost_messages_are_detected() {
    let mut checker = checker_with(|_| ());
    let arrivals = [(1, DEAD, 1), (2, DEAD, 2), (2, ALIVE, 2), (5, DEAD, 2)];
    let passed =
        arrivals.map(|(n, is_dead, second)| arrive(&mut checker, n, is_dead, second).is_ok());
    assert_eq!(passed, [false, true, false, false]);
    assert_eq!(checker.missing(), Some(id(3)));
}

#[test]
fn priority_order_always_applies_and_dead_letter_order_expires() {
    let passed = |order, second| {
        let mut checker = checker_with(|guarantees| guarantees.order = order);
        [4, 2, 1, 3].map(|n| arrive(&mut checker, n, DEAD, second).is_ok())
    };
    assert_eq!(passed(ArrivalOrder::Queue, 9), [true, true, false, true]);
    assert_eq!(
        passed(ArrivalOrder::DeadLetter, 2),
        [true, true, false, true]
    );
    assert_eq!(passed(ArrivalOrder::DeadLetter, 9), [true; 4]);
}

#[test]
fn duplicate_is_steady_state_breach_unless_redelivered() {
    let mut checker = checker_with(|_| ());
    arrive(&mut checker, 1, DEAD, 2).unwrap();
    let copy = arrive(&mut checker, 1, DEAD, 2).unwrap_err();
    assert_eq!(copy.steady_from, Some(at(0)));
    let again = Arrival {
        id: id(1),
        is_dead_letter: DEAD,
        redelivered: true,
    };
    assert_eq!(checker.arrived(again, at(2)), Ok(()));
}

#[test]
fn length_limit_counts_simultaneously_ready_messages() {
    let bytes = id(1).body().len() + id(2).body().len();
    for limit in [LengthLimit::Messages(2), LengthLimit::Bytes(bytes)] {
        let mut checker = checker_with(|guarantees| guarantees.limit = Some(limit));
        let passed = [1, 2, 3].map(|n| arrive(&mut checker, n, ALIVE, 2).is_ok());
        assert_eq!(passed, [true, true, false]);
    }
}

#[test]
fn reject_publish_dlx_dead_letters_exactly_nacked_messages() {
    let mut checker = checker_with(|guarantees| {
        (guarantees.dead_letters_nacked, guarantees.is_punctual) = (true, true)
    });
    let passed = [(1, DEAD), (2, ALIVE), (3, ALIVE), (4, ALIVE)]
        .map(|(n, is_dead)| arrive(&mut checker, n, is_dead, 2).is_ok());
    assert_eq!(passed, [false, true, true, true]);
    assert_eq!(
        checker.check_none_overdue(at(9)).unwrap_err().steady_from,
        Some(at(0))
    );
    assert_eq!(arrive(&mut checker, 5, DEAD, 9), Ok(()));
    assert_eq!(checker.check_none_overdue(at(9)), Ok(()));
}

#[test]
fn withheld_messages_are_due_only_after_release() {
    let mut checker = checker_with(|guarantees| guarantees.is_punctual = true);
    checker.is_withheld = true;
    assert!(
        arrive(&mut checker, 1, ALIVE, 2).is_err() && checker.check_none_overdue(at(9)).is_ok()
    );
    checker.is_withheld = false;
    checker.released(at(9));
    assert!(
        checker.check_none_overdue(at(10)).is_ok() && checker.check_none_overdue(at(11)).is_err()
    );
}

#[test]
fn lossy_queue_breach_requires_steady_state_since_publish() {
    let mut checker =
        checker_with(|guarantees| (guarantees.may_lose, guarantees.is_punctual) = (true, true));
    let verdicts = [
        checker.check_none_overdue(at(9)),
        arrive(&mut checker, 5, DEAD, 9),
    ];
    let calm_from = verdicts.map(|verdict| verdict.unwrap_err().steady_from);
    assert_eq!(calm_from, [Some(at(0)); 2]);
}
