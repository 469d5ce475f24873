//! Tests of the leader's lease table.

use super::*;

const LEASE: Duration = Duration::from_millis(1600);
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const NONE: Vec<u64> = Vec::new();
const LEADER: LeaderId = LeaderId {
    term: 3,
    node_id: NodeId(9),
};

fn id(index: u64) -> LogId {
    LogId::new(LEADER, index)
}

fn at(applied: u64) -> AppliedReport {
    AppliedReport {
        incarnation: Incarnation(1),
        applied,
    }
}

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Returns a table whose leader has applied its first entry, at index 10, and the time of the
/// election.
fn leading(members: &[NodeId]) -> (LeaseTable<u64>, Instant) {
    let (mut table, now) = (LeaseTable::new(LEASE), Instant::now());
    table.lead(LEADER, members.iter().copied(), None, now);
    table.applied_here(LogId::new(
        LeaderId {
            term: 2,
            node_id: NodeId(9),
        },
        9,
    ));
    assert_eq!(
        table.leading(),
        None,
        "an entry of an earlier term does not make the leader ready"
    );
    table.applied_here(id(10));
    (table, now)
}

#[test]
fn ack_waits_for_every_lease_holder() {
    let (mut table, now) = leading(&[A, B]);
    assert_eq!(table.wait(LEADER, 11, 11, now), Ok(NONE));
    assert_eq!(table.report(A, at(12), now), NONE);
    assert_eq!(table.report(B, at(10), now), NONE);
    assert_eq!(table.wait(LEADER, 12, 12, now), Ok(NONE));
    assert_eq!(table.report(B, at(11), now), vec![11]);
    assert_eq!(table.report(B, at(12), now), vec![12]);
    assert_eq!(table.acked_index(), Some(12));
}

#[test]
fn ack_waits_for_unresponsive_member_until_lease_expires() {
    let (mut table, now) = leading(&[A, B]);
    table.report(A, at(11), now);
    assert_eq!(table.wait(LEADER, 11, 11, now), Ok(NONE));
    let until = table.next_expiry(now).unwrap();
    assert!(
        until > now + LEASE,
        "a lease from an earlier leader may last this long"
    );
    assert_eq!(table.expire(until - ms(1)), NONE);
    assert_eq!(table.expire(until), vec![11]);
    assert_eq!(table.next_expiry(until), None);
}

#[test]
fn lagging_node_loses_its_lease_until_it_has_caught_up() {
    let (mut table, start) = leading(&[A]);
    let renew = |table: &mut LeaseTable<u64>, applied, now| {
        table.renew(A, at(applied), Some(now), true, now).map(drop)
    };
    assert_eq!(table.wait(LEADER, 20, 20, start), Ok(NONE));
    assert_eq!(renew(&mut table, 10, start), Ok(()));
    assert_eq!(renew(&mut table, 11, start + LEASE - ms(1)), Ok(()));
    for (applied, is_first) in [(12, true), (13, false)] {
        let refusal = LeaseRefusal::Lagging { is_first };
        assert_eq!(renew(&mut table, applied, start + LEASE), Err(refusal));
    }
    let late = start + LEASE * 3;
    assert_eq!(table.expire(late), vec![20]);
    assert!(renew(&mut table, 19, late).is_err());
    assert_eq!(table.last_seen(A), Some(late));
    assert_eq!(table.wait(LEADER, 21, 21, late), Ok(vec![21]));
    assert!(renew(&mut table, 20, late).is_err(), "entry 20 was late");
    let since = start + LEASE;
    assert_eq!(table.pace(A), Pace::Lagging { since });
    assert_eq!(table.wait(LEADER, 22, 22, late), Ok(vec![22]));
    assert_eq!(renew(&mut table, 21, late + ms(100)), Ok(()));
    assert_eq!(table.pace(A), Pace::KeepingUp);
}

#[test]
fn lease_is_withheld_even_from_a_node_that_has_caught_up() {
    let (mut table, start) = leading(&[A]);
    assert!(!table.withhold(A, LEASE, start + LEASE * 2));
    let now = start + LEASE * 3;
    assert!(table.withhold(A, LEASE, now));
    assert!(!table.withhold(A, LEASE, now), "one mark at a time");
    assert!(table.renew(A, at(10), Some(now), true, now).is_err());
    table.stop_withholding(A);
    assert!(table.renew(A, at(10), Some(now), true, now).is_ok());
}

#[test]
fn lease_is_withheld_from_a_node_that_joins_later() {
    let (mut table, start) = leading(&[A]);
    let now = start + LEASE;
    assert!(table.withhold(B, LEASE, now));
    table.admit(B, now);
    assert!(table.renew(B, at(10), Some(now), true, now).is_err());
}

#[test]
fn node_that_is_always_slightly_behind_keeps_its_lease() {
    let (mut table, start) = leading(&[A]);
    for index in 11..100 {
        let now = start + LEASE / 5 * index;
        table.wait(LEADER, index.into(), 0, now).unwrap();
        let report = at(u64::from(index) - 3);
        assert!(table.renew(A, report, Some(now), true, now).is_ok());
    }
}

#[test]
fn expired_leases_are_not_awaited() {
    let (mut table, now) = leading(&[A, B]);
    let late = now + LEASE * 2;
    assert!(table.renew(B, at(10), Some(late), true, late).is_ok());
    assert_eq!(table.wait(LEADER, 11, 11, late), Ok(NONE));
    assert!(
        table.next_expiry(late).unwrap() > late + LEASE,
        "A's expired lease is not awaited"
    );
}

#[test]
fn grant_is_bounded_by_quorum_ack_and_names_acked_index() {
    let (mut table, now) = leading(&[A]);
    table.report(A, at(11), now);
    assert_eq!(table.wait(LEADER, 11, 11, now), Ok(vec![11]));
    let grant = table
        .renew(A, at(5), Some(now), true, now + ms(600))
        .unwrap();
    assert_eq!(
        (Duration::from_nanos(grant.nanos), grant.must_apply),
        (ms(1000), 11)
    );
    assert_eq!(
        table.renew(A, at(5), Some(now), true, now + LEASE),
        Err(LeaseRefusal::NoQuorum)
    );
    assert_eq!(
        table.renew(A, at(5), None, true, now),
        Err(LeaseRefusal::NoQuorum)
    );
    assert_eq!(
        table.renew(B, at(5), Some(now), false, now),
        Err(LeaseRefusal::NotMember)
    );
    assert!(table.renew(B, at(5), Some(now), true, now).is_ok());
    assert!(
        !table.revoke(B, now + LEASE),
        "a node that was granted a lease is a holder"
    );
}

#[test]
fn regained_lease_is_awaited_again() {
    let (mut table, now) = leading(&[A]);
    let late = now + LEASE * 2;
    assert_eq!(
        table.wait(LEADER, 11, 11, late),
        Ok(vec![11]),
        "A's lease has expired"
    );
    let grant = table.renew(A, at(7), Some(late), true, late).unwrap();
    assert_eq!(grant.must_apply, 11);
    assert_eq!(table.wait(LEADER, 12, 12, late), Ok(NONE));
    assert_eq!(table.report(A, at(12), late), vec![12]);
}

#[test]
fn restart_resets_applied_index() {
    let (mut table, now) = leading(&[A, B]);
    assert_eq!(table.report(A, at(12), now), NONE);
    let restarted = AppliedReport {
        incarnation: Incarnation(2),
        applied: 9,
    };
    assert!(table.renew(A, restarted, Some(now), true, now).is_ok());
    assert_eq!(
        table.report(A, at(13), now),
        NONE,
        "a late report from the previous incarnation is ignored"
    );
    assert_eq!(table.report(B, at(12), now), NONE);
    assert_eq!(table.wait(LEADER, 12, 12, now), Ok(NONE));
    assert_eq!(
        table.report(
            A,
            AppliedReport {
                incarnation: Incarnation(2),
                applied: 12
            },
            now
        ),
        vec![12]
    );
}

#[test]
fn leader_grants_no_lease_before_its_first_entry() {
    let (mut table, now): (LeaseTable<u64>, _) = (LeaseTable::new(LEASE), Instant::now());
    assert_eq!(
        table.renew(A, at(5), Some(now), true, now),
        Err(LeaseRefusal::NotLeading)
    );
    table.lead(LEADER, [A], None, now);
    assert_eq!(
        table.renew(A, at(5), Some(now), true, now),
        Err(LeaseRefusal::NotLeading)
    );
    table.lead(LEADER, [A], Some(id(4)), now);
    assert_eq!(
        table
            .renew(A, at(5), Some(now), true, now)
            .map(|grant| grant.must_apply),
        Ok(4)
    );
}

#[test]
fn revoked_node_is_removable_after_lease_expires() {
    let (mut table, now) = leading(&[A]);
    assert!(!table.revoke(A, now));
    assert_eq!(
        table.renew(A, at(5), Some(now), true, now),
        Err(LeaseRefusal::NotMember)
    );
    assert!(table.revoke(A, now + LEASE * 2));
    table.admit(A, now);
    assert!(table.renew(A, at(5), Some(now), true, now).is_ok());
}

#[test]
fn joining_node_counts_as_just_seen() {
    let (mut table, now) = leading(&[]);
    let later = now + LEASE * 5;
    assert_eq!(
        table.last_seen(A),
        Some(now),
        "defaults to the start of the term"
    );
    table.admit(A, later);
    assert_eq!(table.last_seen(A), Some(later));
    assert_eq!(
        table.wait(LEADER, 11, 11, later),
        Ok(vec![11]),
        "the new node holds no lease"
    );
}

#[test]
fn released_lease_is_not_awaited() {
    let (mut table, now) = leading(&[A]);
    assert_eq!(table.wait(LEADER, 11, 11, now), Ok(NONE));
    assert_eq!(table.release(A, Incarnation(1), now), vec![11]);
}

#[test]
fn new_term_returns_previous_waiters() {
    let (mut table, now) = leading(&[A]);
    assert_eq!(table.wait(LEADER, 11, 11, now), Ok(NONE));
    let next = LeaderId {
        term: 5,
        node_id: NodeId(9),
    };
    assert_eq!(table.lead(next, [A], Some(id(11)), now), vec![11]);
    assert_eq!(table.wait(LEADER, 12, 12, now), Err(12));
    assert_eq!(
        table.leading(),
        None,
        "no entry of the new term is applied yet"
    );
}
