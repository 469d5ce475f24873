//! The `flows` invariant: the numbered messages of one MQTT or STOMP publisher reach their
//! subscribers, as often and in the order that the protocol promises. It holds under all faults.

use std::collections::{BTreeMap, BTreeSet};

/// The promise to the subscribers, apart from the arrival of every acknowledged message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Promise {
    /// Nothing more, as for a shared subscription.
    NoLoss,
    /// A repeated delivery is flagged, as in STOMP.
    FlaggedRepeats,
    /// QoS 1: first deliveries are in order, and a redelivery is flagged and keeps its packet
    /// identifier.
    AtLeastOnce,
    /// QoS 2: each message arrives once, and in order.
    ExactlyOnce,
}

/// The messages of one publisher, which numbers them and its connections in ascending order.
#[derive(Debug)]
pub(crate) struct Flow {
    name: String,
    promise: Promise,
    messages: BTreeMap<u32, History>,
    /// The numbers in the order of their first deliveries.
    arrivals: Vec<u32>,
}

#[derive(Debug, Default)]
struct History {
    first_connection: u32,
    /// How often the publisher has sent it. At QoS 1, each time may add a copy to the queue.
    sends: usize,
    /// The connection on which the server has acknowledged it.
    acknowledged_on: Option<u32>,
    /// The packet identifiers of its deliveries.
    ids: BTreeSet<u16>,
    /// Whether the subscriber has left it unacknowledged, and has not received it since.
    is_returned: bool,
}

impl Flow {
    pub(crate) const NAME: &str = "flows";

    pub(crate) fn new(name: &str, promise: Promise) -> Self {
        Self {
            name: name.to_owned(),
            promise,
            messages: BTreeMap::new(),
            arrivals: Vec::new(),
        }
    }

    pub(crate) fn record_send(&mut self, number: u32, connection: u32) {
        let new = History {
            first_connection: connection,
            ..History::default()
        };
        self.messages.entry(number).or_insert(new).sends += 1;
    }

    pub(crate) fn record_acknowledgement(&mut self, number: u32, connection: u32) {
        if let Some(history) = self.messages.get_mut(&number) {
            history.acknowledged_on = Some(connection);
        }
    }

    pub(crate) fn is_acknowledged(&self, number: u32) -> bool {
        let history = self.messages.get(&number);
        history.is_some_and(|history| history.acknowledged_on.is_some())
    }

    /// Records that the subscriber has acknowledged no delivery of a message, which must arrive again.
    pub(crate) fn record_return(&mut self, number: u32) {
        if let Some(history) = self.messages.get_mut(&number) {
            history.is_returned = true;
        }
    }

    /// Checks a message that a client has passed to its application.
    pub(crate) fn check_delivery(
        &mut self,
        number: u32,
        id: u16,
        is_flagged: bool,
    ) -> Result<(), String> {
        let failure = |problem| Err(format!("message {number} of '{}' {problem}", self.name));
        let Some(history) = self.messages.get_mut(&number) else {
            return failure("arrived, but was never sent or committed");
        };
        let (is_first, is_new_id) = (history.ids.is_empty(), history.ids.insert(id));
        history.is_returned = false;
        self.arrivals.extend(is_first.then_some(number));
        match self.promise {
            Promise::ExactlyOnce if !is_first => failure("arrived twice at QoS 2"),
            Promise::AtLeastOnce if history.ids.len() > history.sends => {
                failure("was redelivered with another packet identifier")
            }
            Promise::AtLeastOnce | Promise::FlaggedRepeats if !is_new_id && !is_flagged => {
                failure("was redelivered without its flag")
            }
            Promise::NoLoss
            | Promise::FlaggedRepeats
            | Promise::AtLeastOnce
            | Promise::ExactlyOnce => Ok(()),
        }
    }

    /// Checks that every acknowledged message has arrived.
    pub(crate) fn check_complete(&self) -> Result<(), String> {
        let is_missing = |history: &History| {
            history.acknowledged_on.is_some() && (history.ids.is_empty() || history.is_returned)
        };
        match self
            .messages
            .iter()
            .find(|(_, history)| is_missing(history))
        {
            Some((number, _)) => Err(format!(
                "message {number} of '{}' was acknowledged, but has not arrived, or not again after its return",
                self.name
            )),
            None => Ok(()),
        }
    }

    /// Checks the order of the first deliveries. A later message may overtake one that was refused,
    /// and the publisher may have missed that refusal when their connection ended.
    pub(crate) fn check_order(&self) -> Result<(), String> {
        if matches!(self.promise, Promise::NoLoss | Promise::FlaggedRepeats) {
            return Ok(());
        }
        let mut newest = 0;
        for &number in &self.arrivals {
            newest = number.max(newest);
            let later = self.messages[&newest].first_connection;
            let acknowledged_on = self.messages[&number].acknowledged_on;
            if number < newest && acknowledged_on.is_some_and(|connection| connection <= later) {
                let name = &self.name;
                return Err(format!(
                    "message {number} of '{name}' arrived after {newest}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a flow in which the messages 1 and 2 were sent once, and acknowledged.
    fn acknowledged(promise: Promise) -> Flow {
        let mut flow = Flow::new("t", promise);
        for number in [1, 2] {
            flow.record_send(number, 1);
            flow.record_acknowledgement(number, 1);
        }
        flow
    }

    #[test]
    fn lost_or_foreign_message_is_a_violation() {
        let mut flow = acknowledged(Promise::NoLoss);
        flow.record_send(3, 1);
        flow.check_delivery(2, 1, false).unwrap();
        assert!(flow.check_complete().unwrap_err().contains("message 1"));
        flow.check_delivery(1, 2, false).unwrap();
        assert_eq!(flow.check_complete(), Ok(()));
        assert!(flow.check_delivery(4, 3, false).is_err());
    }

    #[test]
    fn returned_message_must_arrive_again() {
        let mut flow = acknowledged(Promise::FlaggedRepeats);
        for number in [1, 2] {
            flow.check_delivery(number, 0, false).unwrap();
        }
        flow.record_return(2);
        assert!(flow.check_complete().unwrap_err().contains("message 2"));
        flow.check_delivery(2, 0, true).unwrap();
        assert_eq!(flow.check_complete(), Ok(()));
    }

    #[test]
    fn repeated_delivery_must_keep_the_promise() {
        for (promise, id, is_flagged, is_allowed) in [
            (Promise::NoLoss, 8, false, true),
            (Promise::FlaggedRepeats, 7, true, true),
            (Promise::FlaggedRepeats, 7, false, false),
            (Promise::AtLeastOnce, 7, true, true),
            (Promise::AtLeastOnce, 7, false, false),
            (Promise::AtLeastOnce, 8, true, false),
            (Promise::ExactlyOnce, 7, true, false),
        ] {
            let mut flow = acknowledged(promise);
            flow.check_delivery(1, 7, false).unwrap();
            let verdict = flow.check_delivery(1, id, is_flagged);
            assert_eq!(verdict.is_ok(), is_allowed, "{promise:?} {id} {is_flagged}");
        }
    }

    #[test]
    fn resent_message_may_arrive_twice_only_at_qos_1() {
        for (promise, is_allowed) in [(Promise::AtLeastOnce, true), (Promise::ExactlyOnce, false)] {
            let mut flow = acknowledged(promise);
            flow.record_send(1, 2);
            flow.check_delivery(1, 7, false).unwrap();
            assert_eq!(flow.check_delivery(1, 8, false).is_ok(), is_allowed);
        }
    }

    #[test]
    fn message_may_be_overtaken_only_if_a_later_connection_has_resent_it() {
        let mut flow = acknowledged(Promise::AtLeastOnce);
        flow.check_delivery(2, 1, false).unwrap();
        flow.check_delivery(1, 2, false).unwrap();
        assert!(flow.check_order().is_err());
        flow.record_acknowledgement(1, 2);
        assert_eq!(flow.check_order(), Ok(()));
    }
}
