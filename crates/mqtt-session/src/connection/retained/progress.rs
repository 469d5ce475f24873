//! How far the retained messages of one filter are sent, and which of them the client has not acknowledged.
//!
//! A persistent session stores that before the SUBACK, after each page, and when its connection ends. The
//! next connection sends the unacknowledged ones with their packet identifiers, and then the rest. If the
//! node fails, it also repeats those that were acknowledged since the last write.
//!
//! A message cannot be sent again once its value or its subscription has changed. At QoS 2, the client may
//! have received it, so its identifier gets a PUBREL instead.
//!
//! ```text
//! progress   name(filter) name(last sent topic) entry*
//! entry      name(topic) packet identifier (2) position (8) QoS (1)
//! name       length (1) bytes
//! ```
//!
//! This is a stored format. Integers are big-endian.

use super::{Connection, Read, channel};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use warren_model::mqtt::Qos;
use warren_session_host::Host;

/// Follows every topic, because UTF-8 has no such byte.
const END: &[u8] = b"\xff";

#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Progress {
    /// All topics up to this one have been sent.
    last_sent: Vec<u8>,
    /// The unacknowledged messages by topic: those of this connection, and those to send again.
    in_flight: BTreeMap<Vec<u8>, SentValue>,
    due_again: BTreeMap<Vec<u8>, SentValue>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SentValue {
    pub(super) id: u16,
    /// The value's position in the store.
    pub(super) position: u64,
    pub(super) qos: Qos,
}

impl Progress {
    /// Makes all topics due, for another SUBSCRIBE with the same filter.
    pub(super) fn restart(&mut self) {
        self.last_sent.clear();
    }

    pub(super) fn is_due(&self, topic: &[u8]) -> bool {
        topic > &self.last_sent[..] || self.due_again.contains_key(topic)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.last_sent == END && self.in_flight.is_empty() && self.due_again.is_empty()
    }

    /// Returns the identifier with which an earlier connection has sent this very value.
    pub(super) fn id_of(&self, topic: &[u8], position: Option<u64>, qos: Qos) -> Option<u16> {
        let sent = self.due_again.get(topic)?;
        (Some(sent.position) == position && sent.qos == qos).then_some(sent.id)
    }

    /// Moves the key that a page follows past the topics that are not due.
    pub(super) fn skip_sent(&self, after: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let after = after.unwrap_or_default();
        let mut later = self
            .due_again
            .range::<[u8], _>((Bound::Excluded(&after[..]), Bound::Unbounded));
        let before_due = later
            .next()
            .and_then(|(topic, _)| Some(topic.split_last()?.1));
        let skipped = before_due.unwrap_or(END).min(&self.last_sent[..]);
        Some(skipped.max(&after[..]).to_vec()).filter(|key| !key.is_empty())
    }

    /// `unacknowledged` is set if the next connection would have to send the message again.
    pub(super) fn record_sent(&mut self, topic: &[u8], unacknowledged: Option<SentValue>) {
        self.due_again.remove(topic);
        self.in_flight
            .extend(unacknowledged.map(|sent| (topic.to_vec(), sent)));
        self.advance_to(topic);
    }

    pub(super) fn record_acknowledged(&mut self, topic: &[u8], id: u16) {
        if self.in_flight.get(topic).is_some_and(|sent| sent.id == id) {
            self.in_flight.remove(topic);
        }
    }

    /// Records that no topic up to `next` is left. Some that were due may have lost their values.
    pub(super) fn finish_page(&mut self, next: Option<&[u8]>) {
        let last = next.unwrap_or(END);
        self.due_again.retain(|topic, _| &topic[..] > last);
        self.advance_to(last);
    }

    fn advance_to(&mut self, topic: &[u8]) {
        if topic > &self.last_sent[..] {
            topic.clone_into(&mut self.last_sent);
        }
    }

    /// Returns the messages that the next connection would send again.
    fn unacknowledged(&self) -> impl Iterator<Item = (&Vec<u8>, &SentValue)> {
        self.due_again.iter().chain(&self.in_flight)
    }

    fn encode(&self, filter: &[u8]) -> Vec<u8> {
        let put_name = |out: &mut Vec<u8>, name: &[u8]| {
            out.push(name.len() as u8);
            out.extend_from_slice(name);
        };
        let mut out = Vec::new();
        put_name(&mut out, filter);
        put_name(&mut out, &self.last_sent);
        for (topic, sent) in self.unacknowledged() {
            put_name(&mut out, topic);
            out.extend(sent.id.to_be_bytes());
            out.extend(sent.position.to_be_bytes());
            out.push(sent.qos as u8);
        }
        out
    }

    /// Returns the filter and its progress.
    fn decode(mut bytes: &[u8]) -> Option<(Vec<u8>, Self)> {
        fn take_name(bytes: &mut &[u8]) -> Option<Vec<u8>> {
            let len = usize::from(*bytes.split_off_first()?);
            bytes.split_off(..len).map(<[u8]>::to_vec)
        }
        let (filter, last_sent) = (take_name(&mut bytes)?, take_name(&mut bytes)?);
        let mut due_again = BTreeMap::new();
        while let Some(topic) = take_name(&mut bytes) {
            let id = u16::from_be_bytes(bytes.split_off(..2)?.try_into().ok()?);
            let position = u64::from_be_bytes(bytes.split_off(..8)?.try_into().ok()?);
            let qos = Qos::from_number(*bytes.split_off_first()?)?;
            due_again.insert(topic, SentValue { id, position, qos });
        }
        let progress = Self {
            last_sent,
            in_flight: BTreeMap::new(),
            due_again,
        };
        Some((filter, progress))
    }
}

impl Connection {
    /// Continues a read of an earlier connection.
    pub(in crate::connection) fn restore_read(&mut self, stored: &[u8]) {
        if let Some((filter, progress)) = Progress::decode(stored) {
            for sent in progress.due_again.values() {
                if sent.qos == Qos::ExactlyOnce {
                    self.in_flight.reserve(sent.id);
                }
            }
            let read = Read {
                start: None,
                progress,
                is_stored: true,
            };
            self.retained.waiting.insert(filter.clone());
            self.retained.reads.insert(filter, read);
        }
    }

    /// Frees the reserved identifiers whose messages will not be sent again. Many clients pass a message
    /// on at its PUBREL, so that must precede the topic's newer messages.
    #[cold]
    pub(super) fn release_abandoned(&mut self) {
        let mut kept = BTreeSet::new();
        for (filter, read) in &self.retained.reads {
            let page = self.retained.page.as_ref();
            let page = page.filter(|page| page.filter == *filter);
            for (topic, sent) in &read.progress.due_again {
                if page.is_none_or(|page| page.may_send(topic, sent.position)) {
                    kept.insert(sent.id);
                }
            }
        }
        for id in self.in_flight.release_reserved(&kept, &mut self.output) {
            self.packet_ids.store_abandoned(id);
        }
    }

    /// Returns whether the session stores the progress of this filter.
    pub(super) fn save_read(&mut self, filter: &[u8], channel: u16) -> bool {
        let read = self
            .retained
            .reads
            .get(filter)
            .filter(|read| read.is_stored);
        let Some(read) = read else { return false };
        let progress = read.progress.encode(filter);
        self.packet_ids
            .store_progress(filter, Some(&progress), channel);
        true
    }

    /// Stores the progress of the reads that have begun, because the connection ends.
    pub(in crate::connection) fn save_reads(&mut self, host: &mut impl Host) {
        let retained = &self.retained;
        let begun = retained
            .reads
            .keys()
            .filter(|filter| !retained.waiting.contains(*filter));
        let begun = Vec::from_iter(begun.cloned());
        let mut abandoned = BTreeSet::from_iter(self.in_flight.unreceived_retained());
        for (_, sent) in (retained.reads.values()).flat_map(|read| read.progress.unacknowledged()) {
            abandoned.remove(&sent.id);
        }
        let mut has_writes = !abandoned.is_empty();
        for id in abandoned {
            self.packet_ids.store_abandoned(id);
        }
        for filter in begun {
            has_writes |= self.save_read(&filter, channel::UNAWAITED);
        }
        // An aborted connection has no further iteration. If this fails, the next one repeats messages.
        if has_writes {
            let _ = self.write_packet_ids(host);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENT: SentValue = SentValue {
        id: 7,
        position: 9,
        qos: Qos::ExactlyOnce,
    };

    #[test]
    fn stored_format_is_fixed() {
        let mut progress = Progress::default();
        progress.record_sent(b"a/1", Some(SENT));
        progress.record_sent(b"a/2", None);
        let expected = b"\x03a/#\x03a/2\x03a/1\0\x07\0\0\0\0\0\0\0\x09\x02";
        assert_eq!(progress.encode(b"a/#"), expected);
        let (filter, restored) = Progress::decode(expected).unwrap();
        assert_eq!(
            (filter, restored.encode(b"a/#")),
            (b"a/#".to_vec(), expected.to_vec())
        );
    }

    #[test]
    fn restored_read_continues_with_the_unacknowledged_topics() {
        let mut progress = Progress::default();
        for (topic, id) in [(b"b1", 1), (b"c1", 7), (b"d1", 2)] {
            progress.record_sent(topic, Some(SentValue { id, ..SENT }));
        }
        progress.record_acknowledged(b"b1", 1);
        progress.record_acknowledged(b"d1", 2);
        let (_, mut restored) = Progress::decode(&progress.encode(b"#")).unwrap();
        let due = [b"b1", b"c1", b"d1", b"e1"].map(|topic| restored.is_due(topic));
        assert_eq!(due, [false, true, false, true]);
        assert_eq!(
            [9, 10].map(|at| restored.id_of(b"c1", Some(at), SENT.qos)),
            [Some(7), None]
        );
        assert_eq!(restored.skip_sent(None), Some(b"c".to_vec()));
        assert_eq!(
            restored.skip_sent(Some(b"c1".to_vec())),
            Some(b"d1".to_vec())
        );
        restored.finish_page(None);
        assert!(restored.is_finished());
    }
}
