//! The `mqtt` invariant: sessions resume, a takeover silences the older connection, retained values
//! have one order and never go back, and wills are published when they are due. It holds under all faults.

use crate::client::mqtt::{Ack, FAILURE, Packet};
use std::collections::{BTreeMap, BTreeSet};
use warren_routing::Table;

pub(crate) const NAME: &str = "mqtt";

/// Checks the Session Present flag of a CONNACK. `expected` is `None` if only CONNECTs without a
/// response have preceded it.
pub(crate) fn check_session(id: &str, expected: Option<bool>, found: bool) -> Result<(), String> {
    match expected == Some(!found) {
        true => Err(format!("'{id}' got a CONNACK with Session Present {found}")),
        false => Ok(()),
    }
}

/// Checks a packet that follows a publish which was sent after the CONNACK of a newer connection.
pub(crate) fn check_replaced(id: &str, packet: &Packet) -> Result<(), String> {
    let is_accepted = matches!(
        packet,
        Packet::Ack { kind: Ack::Puback | Ack::Pubrec, code, .. } if *code < FAILURE
    );
    match is_accepted {
        true => Err(format!("'{id}' could publish after it was taken over")),
        false => Ok(()),
    }
}

/// Checks a table after all clients have left.
pub(crate) fn check_no_records(table: &Table) -> Result<(), String> {
    match table.mqtt_sessions().find_map(|s| table.mqtt_client(s)) {
        Some(client) => Err(format!(
            "all clients have left, but the table has '{}' as {:?}",
            client.client_id, client.state
        )),
        None => Ok(()),
    }
}

/// The bounds on the retained value that one connection may get. The topic's only publisher sends
/// ascending numbers, and waits for the response to each.
#[derive(Debug, Default)]
pub(crate) struct RetainedView {
    /// The newest value that was acknowledged before the latest SUBSCRIBE, or 0.
    acknowledged: u32,
    newest_live: u32,
    is_value_due: bool,
}

impl RetainedView {
    pub(crate) fn record_subscribe(&mut self, acknowledged: u32) {
        (self.acknowledged, self.is_value_due) = (acknowledged, acknowledged > 0);
    }

    /// Returns whether the server still owes the retained value.
    pub(crate) fn is_value_due(&self) -> bool {
        self.is_value_due
    }

    pub(crate) fn check(&mut self, topic: &str, value: u32, retain: bool) -> Result<(), String> {
        if !retain {
            self.newest_live = self.newest_live.max(value);
            return Ok(());
        }
        self.is_value_due = false;
        let newer = if value < self.acknowledged {
            format!("{} was acknowledged", self.acknowledged)
        } else if value < self.newest_live {
            format!("the subscriber got {}", self.newest_live)
        } else {
            return Ok(());
        };
        Err(format!(
            "'{topic}' had the retained value {value} after {newer}"
        ))
    }
}

/// The order in which subscribers have seen the values of a topic with several writers.
#[derive(Debug, Default)]
pub(crate) struct TopicOrder {
    /// How often each value was sent. One that was sent again may have two places in the order.
    sends: BTreeMap<u32, u32>,
    connections: Vec<Vec<u32>>,
}

impl TopicOrder {
    pub(crate) fn record_send(&mut self, value: u32) {
        *self.sends.entry(value).or_default() += 1;
    }

    /// Records the values that one connection has got, whether retained or live.
    pub(crate) fn record_connection(&mut self, values: Vec<u32>) {
        self.connections.push(values);
    }

    /// Checks that one order of the values explains all connections.
    pub(crate) fn check(&self, topic: &str) -> Result<(), String> {
        let mut earlier = BTreeMap::<u32, BTreeSet<u32>>::new();
        for values in &self.connections {
            let mut values = values.clone();
            values.retain(|value| self.sends.get(value) == Some(&1));
            // Another SUBSCRIBE repeats the current value.
            values.dedup();
            for [before, after] in values.array_windows() {
                earlier.entry(*after).or_default().insert(*before);
            }
        }
        // The values that cannot be put in order are on a cycle, or follow one.
        loop {
            let mut found = earlier
                .iter()
                .filter(|(_, of)| !of.iter().any(|v| earlier.contains_key(v)));
            let Some((&value, _)) = found.next() else {
                break;
            };
            earlier.remove(&value);
        }
        match earlier.first_key_value() {
            Some((value, before)) => Err(format!(
                "the subscribers of '{topic}' saw no single order, beginning at {value} after {before:?}"
            )),
            None => Ok(()),
        }
    }
}

/// Checks the last value that a persistent session has got, once the writers have finished.
pub(crate) fn check_last_value(
    topic: &str,
    last: Option<u32>,
    retained: u32,
) -> Result<(), String> {
    match last == Some(retained) {
        true => Ok(()),
        false => Err(format!(
            "'{topic}' retains {retained}, but its subscriber ends with {last:?}"
        )),
    }
}

/// Checks that a persistent session has got all retained messages of its subscription.
pub(crate) fn check_retained_arrived(round: &str, missing: &BTreeSet<u32>) -> Result<(), String> {
    match missing.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "the device of '{round}' lacks the retained settings {missing:?}"
        )),
    }
}

/// The numbered wills of one topic. Nothing is known of a will whose CONNECT or DISCONNECT got no
/// response.
#[derive(Debug, Default)]
pub(crate) struct Wills {
    /// Whether each will must be published, or must not.
    is_due: BTreeMap<u32, bool>,
    published: BTreeSet<u32>,
}

impl Wills {
    /// Records that an accepted connection has ended without a normal DISCONNECT.
    pub(crate) fn record_due(&mut self, number: u32) {
        self.is_due.insert(number, true);
    }

    /// Records that the server has processed a normal DISCONNECT.
    pub(crate) fn record_discarded(&mut self, number: u32) {
        self.is_due.insert(number, false);
    }

    pub(crate) fn record_published(&mut self, number: u32) {
        self.published.insert(number);
    }

    /// Checks that no discarded will was published.
    pub(crate) fn check_discarded(&self, topic: &str) -> Result<(), String> {
        match self.find_wrong(false) {
            Some(number) => Err(format!("will {number} of '{topic}' followed a DISCONNECT")),
            None => Ok(()),
        }
    }

    /// Checks that every due will was published.
    pub(crate) fn check_due(&self, topic: &str) -> Result<(), String> {
        match self.find_wrong(true) {
            Some(number) => Err(format!("will {number} of '{topic}' was not published")),
            None => Ok(()),
        }
    }

    fn find_wrong(&self, is_due: bool) -> Option<u32> {
        let selected = self.is_due.iter().filter(|(_, due)| **due == is_due);
        let mut numbers = selected.map(|(number, _)| *number);
        numbers.find(|number| self.published.contains(number) != is_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::mqtt_client::{ClientAction, ClientClaim, WillFate};
    use warren_model::{Command, SessionId};
    use warren_routing::ApplyOutput;

    #[test]
    fn lost_or_invented_session_is_a_violation() {
        for found in [false, true] {
            assert!(check_session("c", Some(!found), found).is_err());
            assert_eq!(check_session("c", Some(found), found), Ok(()));
            assert_eq!(check_session("c", None, found), Ok(()));
        }
    }

    #[test]
    fn acknowledgement_after_a_takeover_is_a_violation() {
        let check = |kind, code| check_replaced("c", &Packet::Ack { kind, id: 1, code });
        assert!(check(Ack::Puback, 0).is_err());
        assert!(check(Ack::Pubrec, 0x10).is_err());
        assert_eq!(check(Ack::Puback, FAILURE), Ok(()));
    }

    #[test]
    fn retained_value_is_no_older_than_an_acknowledged_or_a_live_one() {
        let mut view = RetainedView::default();
        view.record_subscribe(5);
        view.check("t", 4, false).unwrap();
        assert!(view.is_value_due());
        assert!(view.check("t", 4, true).is_err());
        view.check("t", 5, true).unwrap();
        assert!(!view.is_value_due());
        view.check("t", 7, false).unwrap();
        assert!(view.check("t", 6, true).is_err());
        view.check("t", 7, true).unwrap();
    }

    #[test]
    fn disagreement_or_step_back_is_a_violation_unless_the_value_was_sent_again() {
        let check = |sends: &[u32], connections: &[&[u32]]| {
            let mut order = TopicOrder::default();
            sends.iter().for_each(|value| order.record_send(*value));
            connections
                .iter()
                .for_each(|values| order.record_connection(values.to_vec()));
            order.check("t").is_ok()
        };
        assert!(check(&[1, 2, 3], &[&[3, 3, 1], &[1, 2], &[3, 2]]));
        assert!(!check(&[1, 2, 3], &[&[3, 1], &[1, 2], &[2, 3]]));
        assert!(!check(&[1, 2], &[&[2, 1, 2]]));
        assert!(check(&[1, 2, 2], &[&[2, 1, 2]]));
    }

    #[test]
    fn missing_will_and_will_after_disconnect_are_violations() {
        let mut wills = Wills::default();
        wills.record_due(1);
        wills.record_discarded(2);
        assert!(wills.check_due("t").is_err());
        for number in [1, 1, 3] {
            wills.record_published(number);
        }
        assert_eq!(wills.check_due("t"), Ok(()));
        assert_eq!(wills.check_discarded("t"), Ok(()));
        wills.record_published(2);
        assert!(wills.check_discarded("t").is_err());
    }

    #[test]
    fn remaining_client_record_is_a_violation() {
        let (mut table, session) = (Table::default(), SessionId::default());
        let vhost = Command::PutVhost { name: "/".into() };
        let claim = ClientAction::Claim(ClientClaim {
            vhost: "/".into(),
            client_id: "c".into(),
            resumes: false,
            will: None,
        });
        table.apply(1, &[vhost, claim.of(session)], &mut ApplyOutput::default());
        assert!(check_no_records(&table).is_err());
        let release = ClientAction::Release(WillFate::Discard).of(session);
        table.apply(2, &[release], &mut ApplyOutput::default());
        assert_eq!(check_no_records(&table), Ok(()));
    }
}
