//! A connection's publishers, and their entries until they are confirmed.

use super::refused_ids::RefusedIds;
use super::{NAME_MAX, Phase, Session};
use crate::ErrorCounts;
use crate::frame::publish::PublishedEntry;
use crate::frame::wire::FrameWriter;
use crate::frame::{ResponseCode, key};
use crate::host::{Host, Permission, StreamKey};
use crate::sub_batch::UNCOMPRESSED_MAX;
use std::collections::BTreeMap;

/// Input waits at a Publish frame while this many bytes are unconfirmed.
const UNCONFIRMED_MAX: usize = 2 << 20;
/// The memory that an entry needs in addition to its data, filter value and reference.
const ENTRY_OVERHEAD: usize = 48;
/// The least that a compressed batch counts towards the limit of its frame, for the set-up of its
/// decoder.
const DECODER_COST: usize = 4 << 10;

/// A publisher that a client has declared.
#[derive(Clone, Debug)]
pub struct Publisher {
    /// Distinguishes publishers that have had the same id.
    serial: u64,
    pub(super) stream: StreamKey,
    /// The stream's name.
    pub stream_name: String,
    /// The name under which entries are deduplicated; empty if they are not.
    pub reference: String,
    /// Entries received.
    pub published: u64,
    /// Entries confirmed.
    pub confirmed: u64,
    /// Entries refused.
    pub errored: u64,
    refused_ids: RefusedIds,
}

/// The entries of a Publish frame that the host has accepted.
struct Unconfirmed {
    publisher: u8,
    serial: u64,
    publishing_ids: Vec<u64>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Publishers {
    by_id: BTreeMap<u8, Publisher>,
    /// By ticket.
    unconfirmed: BTreeMap<u64, Unconfirmed>,
    unconfirmed_bytes: usize,
    /// Entries received and confirmed since the connection opened.
    totals: (u64, u64),
}

impl Publishers {
    pub(super) fn has_room(&self) -> bool {
        self.unconfirmed_bytes < UNCONFIRMED_MAX
    }

    /// Returns whether the host accepts a publisher's messages now. Those of an unknown publisher are
    /// refused at once.
    pub(super) fn may_publish(&self, id: u8, host: &impl Host) -> bool {
        self.by_id.get(&id).is_none_or(|publisher| {
            host.may_publish(publisher.stream, !publisher.reference.is_empty())
        })
    }

    pub(super) fn remove(&mut self, id: u8) -> Result<(), ResponseCode> {
        self.by_id
            .remove(&id)
            .map(drop)
            .ok_or(ResponseCode::PublisherNotFound)
    }

    /// Removes the publishers of a stream. Returns the stream's name if there were any.
    pub(super) fn remove_all(&mut self, stream: StreamKey) -> Option<String> {
        let removed = self
            .by_id
            .extract_if(.., |_, publisher| publisher.stream == stream);
        removed.last().map(|(_, publisher)| publisher.stream_name)
    }
}

impl Session {
    pub(super) fn declare_publisher(
        &mut self,
        id: u8,
        reference: &str,
        stream_name: &str,
        host: &mut impl Host,
    ) -> Result<(), ResponseCode> {
        let stream = host.find_stream(stream_name, Permission::Write)?;
        let conflicts = |(other_id, other): (u8, &Publisher)| {
            other_id == id
                || (!reference.is_empty() && other.reference == reference && other.stream == stream)
        };
        if reference.len() > NAME_MAX || self.publishers().any(conflicts) {
            return Err(ResponseCode::PreconditionFailed);
        }
        host.watch_stream(stream);
        let publisher = Publisher {
            serial: self.next_serial(),
            stream,
            stream_name: stream_name.to_owned(),
            reference: reference.to_owned(),
            published: 0,
            confirmed: 0,
            errored: 0,
            refused_ids: RefusedIds::default(),
        };
        self.publishers.by_id.insert(id, publisher);
        Ok(())
    }

    /// Passes a frame's entries to the host, up to the first invalid one. The entries after it are
    /// refused too, because deduplication would discard it if it were sent again after them.
    pub(super) fn publish(&mut self, id: u8, entries: &[PublishedEntry<'_>], host: &mut impl Host) {
        let ticket = self.next_serial();
        let Some(publisher) = self.publishers.by_id.get_mut(&id) else {
            return write_errors(
                &mut self.out,
                &mut self.errors,
                id,
                &publishing_ids(entries),
                ResponseCode::PublisherNotFound,
            );
        };
        let mut cost = 0;
        let is_invalid = |entry| !is_valid(entry, self.config.message_max, &mut cost);
        let (valid, refused) =
            entries.split_at(entries.iter().position(is_invalid).unwrap_or(entries.len()));
        self.decompressed += cost;
        publisher.published += entries.len() as u64;
        publisher.errored += refused.len() as u64;
        self.publishers.totals.0 += entries.len() as u64;
        let refused = publishing_ids(refused);
        publisher.refused_ids.record_refusals(&refused);
        write_errors(
            &mut self.out,
            &mut self.errors,
            id,
            &refused,
            ResponseCode::PreconditionFailed,
        );
        if valid.is_empty() {
            return;
        }
        host.publish(ticket, publisher.stream, &publisher.reference, valid);
        let overhead = ENTRY_OVERHEAD + publisher.reference.len();
        let sizes = valid
            .iter()
            .map(|entry| overhead + entry.filter_value.len() + entry.data.len());
        let unconfirmed = Unconfirmed {
            publisher: id,
            serial: publisher.serial,
            publishing_ids: publishing_ids(valid),
            bytes: sizes.sum(),
        };
        self.publishers.unconfirmed_bytes += unconfirmed.bytes;
        self.publishers.unconfirmed.insert(ticket, unconfirmed);
    }

    /// Completes the publish that the host received with `ticket`. The result lists the indexes of
    /// refused entries in ascending order; an error refuses all entries.
    pub fn confirm(&mut self, ticket: u64, result: Result<&[u32], ResponseCode>) {
        let Some(batch) = self.publishers.unconfirmed.remove(&ticket) else {
            return;
        };
        self.publishers.unconfirmed_bytes -= batch.bytes;
        let publisher = self.publishers.by_id.get_mut(&batch.publisher);
        let is_open = matches!(self.phase, Phase::Running | Phase::Ending);
        let Some(publisher) =
            publisher.filter(|publisher| is_open && publisher.serial == batch.serial)
        else {
            return;
        };
        let (mut confirmed, mut refused, mut index) = (batch.publishing_ids, Vec::new(), 0);
        if result != Ok(&[]) {
            let is_refused = |_: &mut u64| {
                index += 1;
                !result.is_ok_and(|indexes| indexes.binary_search(&(index - 1)).is_err())
            };
            refused.extend(confirmed.extract_if(.., is_refused));
        }
        let mut skipped = Vec::new();
        if !publisher.reference.is_empty() {
            let ids = &mut publisher.refused_ids;
            ids.record_refusals(&refused);
            skipped.extend(confirmed.extract_if(.., |id| !ids.record_confirm(*id)));
        }
        publisher.confirmed += confirmed.len() as u64;
        publisher.errored += (refused.len() + skipped.len()) as u64;
        self.publishers.totals.1 += confirmed.len() as u64;
        // Like RabbitMQ, confirm a frame's duplicates separately. The Rust client stops reading a
        // frame at an id that occurs twice.
        let repeated = match publisher.reference.is_empty() {
            true => Vec::new(),
            false => take_repeated(&mut confirmed),
        };
        write_confirms(&mut self.out, batch.publisher, &confirmed);
        write_confirms(&mut self.out, batch.publisher, &repeated);
        let code = result.err().unwrap_or(ResponseCode::StreamUnavailable);
        write_errors(
            &mut self.out,
            &mut self.errors,
            batch.publisher,
            &refused,
            code,
        );
        write_errors(
            &mut self.out,
            &mut self.errors,
            batch.publisher,
            &skipped,
            ResponseCode::PreconditionFailed,
        );
    }

    /// Iterates the publishers with their ids.
    pub fn publishers(&self) -> impl Iterator<Item = (u8, &Publisher)> {
        self.publishers
            .by_id
            .iter()
            .map(|(id, publisher)| (*id, publisher))
    }

    /// Returns the numbers of entries received and confirmed since the connection opened.
    #[must_use]
    pub fn publish_totals(&self) -> (u64, u64) {
        self.publishers.totals
    }
}

/// Checks an entry. `cost` adds up what the frame's batches decompress to, which has the same limit
/// as a single batch.
fn is_valid(entry: &PublishedEntry<'_>, message_max: u64, cost: &mut usize) -> bool {
    let fits = |message: &[u8]| message.len() as u64 <= message_max;
    let Some(batch) = entry.sub_batch else {
        return fits(entry.data);
    };
    if batch.compression != 0 {
        *cost += (batch.uncompressed_bytes as usize).clamp(DECODER_COST, UNCOMPRESSED_MAX + 1);
    }
    *cost <= UNCOMPRESSED_MAX
        && batch
            .unpack(entry.data)
            .is_ok_and(|unpacked| unpacked.messages().all(fits))
}

fn publishing_ids(entries: &[PublishedEntry<'_>]) -> Vec<u64> {
    entries.iter().map(|entry| entry.publishing_id).collect()
}

/// Removes and returns the ids that are not above all earlier ones.
fn take_repeated(publishing_ids: &mut Vec<u64>) -> Vec<u64> {
    let mut highest = None;
    let is_repeated = |id: &mut u64| {
        let before = highest;
        highest = highest.max(Some(*id));
        highest == before
    };
    publishing_ids.extract_if(.., is_repeated).collect()
}

fn write_confirms(out: &mut Vec<u8>, publisher: u8, publishing_ids: &[u64]) {
    if !publishing_ids.is_empty() {
        let mut frame = FrameWriter::new(out, key::PUBLISH_CONFIRM);
        frame.u8(publisher).array(publishing_ids, |frame, id| {
            frame.u64(*id);
        });
    }
}

fn write_errors(
    out: &mut Vec<u8>,
    errors: &mut ErrorCounts,
    publisher: u8,
    publishing_ids: &[u64],
    code: ResponseCode,
) {
    if !publishing_ids.is_empty() {
        errors.record(code);
        let mut frame = FrameWriter::new(out, key::PUBLISH_ERROR);
        frame.u8(publisher).array(publishing_ids, |frame, id| {
            frame.u64(*id).code(code);
        });
    }
}
