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

/// Messages 1 to 4 are confirmed and 5 is refused. All are due at 2 s, and 4 has a higher priority.
fn trial(change: impl FnOnce(&mut Promise)) -> Rules {
    let mut promise = Promise::default();
    change(&mut promise);
    let mut rules = Rules::new(promise);
    for number in 1..=5 {
        rules.published(id(number), u8::from(number == 4), at(2), at(0));
        rules.confirmed(&[id(number)], number < 5, at(0));
    }
    rules
}

fn arrive(rules: &mut Rules, number: u32, is_dead: bool, second: u64) -> Verdict {
    let arrival = Arrival {
        id: id(number),
        is_dead,
        redelivered: false,
    };
    rules.arrived(arrival, at(second))
}

#[test]
fn early_refused_revived_and_lost_messages_are_found() {
    let mut rules = trial(|_| ());
    let arrivals = [(1, DEAD, 1), (2, DEAD, 2), (2, ALIVE, 2), (5, DEAD, 2)];
    let held = arrivals.map(|(n, is_dead, second)| arrive(&mut rules, n, is_dead, second).is_ok());
    assert_eq!(held, [false, true, false, false]);
    assert_eq!(rules.missing(), Some(id(3)));
}

#[test]
fn priorities_keep_their_order_for_ever_and_dead_letters_for_a_while() {
    let held = |order, second| {
        let mut rules = trial(|promise| promise.order = order);
        [4, 2, 1, 3].map(|n| arrive(&mut rules, n, DEAD, second).is_ok())
    };
    assert_eq!(held(Order::OfQueue, 9), [true, true, false, true]);
    assert_eq!(held(Order::OfDeaths, 2), [true, true, false, true]);
    assert_eq!(held(Order::OfDeaths, 9), [true; 4]);
}

#[test]
fn a_second_copy_counts_in_calm_and_a_redelivery_never() {
    let mut rules = trial(|_| ());
    arrive(&mut rules, 1, DEAD, 2).unwrap();
    let copy = arrive(&mut rules, 1, DEAD, 2).unwrap_err();
    assert_eq!(copy.calm_from, Some(at(0)));
    let again = Arrival {
        id: id(1),
        is_dead: DEAD,
        redelivered: true,
    };
    assert_eq!(rules.arrived(again, at(2)), Ok(()));
}

#[test]
fn a_limit_counts_the_messages_that_were_ready_together() {
    let bytes = id(1).body().len() + id(2).body().len();
    for limit in [Limit::Messages(2), Limit::Bytes(bytes)] {
        let mut rules = trial(|promise| promise.limit = Some(limit));
        let held = [1, 2, 3].map(|n| arrive(&mut rules, n, ALIVE, 2).is_ok());
        assert_eq!(held, [true, true, false]);
    }
}

#[test]
fn only_refused_messages_die_of_a_refusal_and_in_calm_all_do() {
    let mut rules = trial(|promise| (promise.refused_die, promise.is_punctual) = (true, true));
    let held = [(1, DEAD), (2, ALIVE), (3, ALIVE), (4, ALIVE)]
        .map(|(n, is_dead)| arrive(&mut rules, n, is_dead, 2).is_ok());
    assert_eq!(held, [false, true, true, true]);
    assert_eq!(rules.emptied(at(9)).unwrap_err().calm_from, Some(at(0)));
    assert_eq!(arrive(&mut rules, 5, DEAD, 9), Ok(()));
    assert_eq!(rules.emptied(at(9)), Ok(()));
}

#[test]
fn withheld_messages_do_not_come_and_are_late_only_after_their_release() {
    let mut rules = trial(|promise| promise.is_punctual = true);
    rules.is_withheld = true;
    assert!(arrive(&mut rules, 1, ALIVE, 2).is_err() && rules.emptied(at(9)).is_ok());
    rules.is_withheld = false;
    rules.released(at(9));
    assert!(rules.emptied(at(10)).is_ok() && rules.emptied(at(11)).is_err());
}

#[test]
fn a_queue_that_may_lose_messages_answers_for_them_only_in_calm_since_their_publish() {
    let mut rules = trial(|promise| (promise.may_lose, promise.is_punctual) = (true, true));
    let verdicts = [rules.emptied(at(9)), arrive(&mut rules, 5, DEAD, 9)];
    let calm_from = verdicts.map(|verdict| verdict.unwrap_err().calm_from);
    assert_eq!(calm_from, [Some(at(0)); 2]);
}
