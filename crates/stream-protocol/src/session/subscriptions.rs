//! A connection's subscriptions and their credit, which counts chunks.

use super::groups::Membership;
use super::{NAME_MAX, Phase, Session};
use crate::chunks::{Chunk, ChunkLimits, Chunks};
use crate::frame::client::{Pairs, Start, Subscribe};
use crate::frame::deliver::{ChunkOrigin, OVERHEAD_BYTES, write_deliver};
use crate::frame::wire::{FrameWriter, RequestId};
use crate::frame::{ResponseCode, key};
use crate::host::{Filter, Host, Permission, StreamKey, SubscriptionKey};

/// Maximum size of a subscription's properties, which include its filter values.
const PROPERTY_BYTES_MAX: usize = 64 << 10;

/// A subscription to a stream.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// Its id and serial.
    pub key: SubscriptionKey,
    /// The stream.
    pub stream: StreamKey,
    /// The stream's name.
    pub stream_name: String,
    /// The properties that the client sent.
    pub properties: Pairs,
    /// The number of chunks that may be delivered.
    pub credit: u32,
    /// Messages delivered.
    pub consumed: u64,
    pub(super) start: Start,
    /// The Subscribe request, until it is answered.
    pub(super) request: Option<RequestId>,
    /// Set for a member of a single active consumer group.
    pub(super) membership: Option<Membership>,
}

impl Subscription {
    /// Returns whether the subscription belongs to a single active consumer group.
    #[must_use]
    pub fn is_group_member(&self) -> bool {
        self.membership.is_some()
    }

    /// Returns whether the subscription receives messages when it has credit.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.request.is_none() && self.membership.is_none_or(Membership::is_active)
    }

    pub(super) fn filter(&self) -> Option<Filter> {
        let values = self
            .properties
            .iter()
            .filter(|(name, _)| name.starts_with("filter."));
        let values: Vec<Vec<u8>> = values
            .map(|(_, value)| value.clone().into_bytes())
            .collect();
        (!values.is_empty()).then(|| Filter {
            values,
            match_unfiltered: self.property("match-unfiltered") == Some("true"),
        })
    }

    fn property(&self, name: &str) -> Option<&str> {
        let found = self
            .properties
            .iter()
            .find(|(candidate, _)| candidate == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Returns the stream's position in the super stream that the properties name, if it has one.
    fn partition(&self, host: &impl Host) -> Option<u32> {
        let partitions = host.partitions(self.property("super-stream")?).ok()?;
        let position = partitions
            .iter()
            .position(|name| *name == self.stream_name)?;
        u32::try_from(position).ok()
    }
}

impl Session {
    pub(super) fn subscribe(
        &mut self,
        request: RequestId,
        subscribe: Subscribe<'_>,
        host: &mut impl Host,
    ) -> Result<(), ResponseCode> {
        let stream = host.find_stream(subscribe.stream, Permission::Read)?;
        if self.subscriptions.contains_key(&subscribe.id) {
            return Err(ResponseCode::SubscriptionIdInUse);
        }
        let key = SubscriptionKey {
            id: subscribe.id,
            serial: self.next_serial(),
        };
        let mut subscription = Subscription {
            key,
            stream,
            stream_name: subscribe.stream.to_owned(),
            properties: subscribe.properties,
            credit: subscribe.credit.into(),
            consumed: 0,
            start: subscribe.start,
            request: Some(request),
            membership: None,
        };
        let sizes = subscription
            .properties
            .iter()
            .map(|(name, value)| 4 + name.len() + value.len());
        let name = subscription.property("name").unwrap_or_default();
        let joins_group = subscription.property("single-active-consumer") == Some("true");
        if sizes.sum::<usize>() > PROPERTY_BYTES_MAX
            || name.len() > NAME_MAX
            || (joins_group && name.is_empty())
        {
            return Err(ResponseCode::PreconditionFailed);
        }
        host.watch_stream(stream);
        if joins_group {
            host.join_group(key, stream, name, subscription.partition(host));
            subscription.membership = Some(Membership::default());
        } else {
            host.start_reading(key, stream, subscription.start, subscription.filter());
        }
        self.subscriptions.insert(key.id, subscription);
        Ok(())
    }

    /// Completes [`Host::start_reading`] or [`Host::join_group`]. After the response to Subscribe,
    /// the protocol can report a failure only for the stream as a whole.
    pub fn subscribed(
        &mut self,
        key: SubscriptionKey,
        result: Result<(), ResponseCode>,
        host: &mut impl Host,
    ) {
        let Some(subscription) = self.subscription_mut(key) else {
            return;
        };
        let (request, stream) = (subscription.request.take(), subscription.stream);
        if let Some(request) = request {
            self.respond(request, result.err().unwrap_or(ResponseCode::Ok));
        }
        match (result, request) {
            (Ok(()), _) => {}
            (Err(_), Some(_)) => {
                drop(self.end_subscriptions(|candidate| candidate.key == key, host))
            }
            (Err(_), None) => self.stream_deleted(stream, host),
        }
    }

    /// Ends the selected subscriptions. Returns the stream name of one of them, if there were any.
    pub(super) fn end_subscriptions(
        &mut self,
        select: impl Fn(&Subscription) -> bool,
        host: &mut impl Host,
    ) -> Option<String> {
        let mut stream_name = None;
        for (_, ended) in self
            .subscriptions
            .extract_if(.., |_, subscription| select(subscription))
        {
            host.stop_reading(ended.key);
            if ended.is_group_member() {
                host.leave_group(ended.key);
            }
            if let Some(request) = ended.request {
                self.errors.record(ResponseCode::StreamUnavailable);
                FrameWriter::response(&mut self.out, request, ResponseCode::StreamUnavailable);
            }
            stream_name = Some(ended.stream_name);
        }
        stream_name
    }

    /// Adds credit. An inactive member of a group gets an error, but keeps the credit for its next
    /// turn.
    pub(super) fn add_credit(&mut self, id: u8, chunks: u16) {
        let code = match self.subscriptions.get_mut(&id) {
            Some(subscription) => {
                subscription.credit = subscription.credit.saturating_add(chunks.into());
                if subscription.membership.is_none_or(Membership::is_active) {
                    return;
                }
                ResponseCode::PreconditionFailed
            }
            None => ResponseCode::SubscriptionNotFound,
        };
        self.errors.record(code);
        FrameWriter::new(&mut self.out, key::CREDIT | key::RESPONSE)
            .code(code)
            .u8(id);
    }

    /// Returns whether a chunk can be delivered to a subscription.
    #[must_use]
    pub fn has_credit(&self, key: SubscriptionKey) -> bool {
        let subscription = self.subscriptions.get(&key.id);
        self.phase == Phase::Running
            && subscription
                .is_some_and(|found| found.key == key && found.credit > 0 && found.is_active())
    }

    /// Takes the next chunk and delivers it. It is cut to fit `limits` and the connection's own.
    /// Returns `None` if no entry fits or the subscription has no credit.
    pub fn deliver<'a>(
        &mut self,
        key: SubscriptionKey,
        origin: ChunkOrigin,
        chunks: &'a mut Chunks,
        mut limits: ChunkLimits,
    ) -> Option<Chunk<'a>> {
        if !self.has_credit(key) {
            return None;
        }
        let room = (self.frame_max as usize).saturating_sub(OVERHEAD_BYTES);
        limits.bytes_max = limits.bytes_max.min(room);
        limits.isolates_sub_batches |= self.isolates_sub_batches;
        let chunk = chunks.take(limits)?;
        write_deliver(&mut self.out, self.deliver_version, key.id, origin, &chunk);
        let subscription = self.subscription_mut(key)?;
        subscription.credit -= 1;
        subscription.consumed += u64::from(chunk.messages);
        Some(chunk)
    }

    /// Iterates the subscriptions.
    pub fn subscriptions(&self) -> impl Iterator<Item = &Subscription> {
        self.subscriptions.values()
    }

    pub(super) fn subscription_mut(&mut self, key: SubscriptionKey) -> Option<&mut Subscription> {
        self.subscriptions
            .get_mut(&key.id)
            .filter(|subscription| subscription.key == key)
    }
}
