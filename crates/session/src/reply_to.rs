//! Direct reply-to as a channel sees it: a consumer without a queue, and its address.
//!
//! Flow: a channel consumes from the pseudo-queue [`REPLY_TO`], for which the host makes an
//! address. Its publishes that name the pseudo-queue as `reply_to` carry the address instead.
//! Messages to the address come back through [`Session::deliver_reply`]. The address ends with the
//! consumer.

use crate::basic::short;
use crate::channel::Channel;
use crate::connection::{Session, SessionCore};
use crate::consumers::ConsumerEntry;
use crate::requests::{Continuation, PipelineClass};
use crate::{FrameOutcome, Host, HostRequest, ProtocolError};
use warren_model::Refusal;
use warren_protocol as wire;
use warren_protocol::{Properties, property_flags, write_deliver};

/// The pseudo-queue's name. An address is this, a dot, and whatever the host chooses.
pub const REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// A channel's consumer of replies.
#[derive(Debug)]
pub(crate) struct ReplyConsumer {
    pub(crate) number: u32,
    address: String,
}

/// Whether a name has the form of an address.
pub(crate) fn is_reply_address(name: &str) -> bool {
    name.strip_prefix(REPLY_TO)
        .is_some_and(|rest| rest.starts_with('.'))
}

/// A property list with the publisher's address for its `reply_to`, if that is the pseudo-queue.
///
/// # Errors
/// If it is, and the publisher has no address (406).
#[inline]
pub fn with_reply_address(raw: &[u8], address: Option<&str>) -> Result<Option<Vec<u8>>, Refusal> {
    if !property_flags(raw).is_ok_and(|flags| flags.has_reply_to()) {
        return Ok(None);
    }
    let names_pseudo_queue = |p: &Properties<'_>| {
        p.reply_to
            .is_some_and(|to| to.as_bytes() == REPLY_TO.as_bytes())
    };
    let Some(properties) = Properties::parse(raw).ok().filter(names_pseudo_queue) else {
        return Ok(None);
    };
    let Some(address) = address else {
        return Err(Refusal::precondition_failed(
            "fast reply consumer does not exist",
        ));
    };
    let mut rewritten = Vec::with_capacity(raw.len() + address.len());
    let reply_to = Some(short(address.as_bytes()));
    Properties {
        reply_to,
        ..properties
    }
    .encode(&mut rewritten);
    Ok(Some(rewritten))
}

impl Channel {
    #[inline]
    pub(crate) fn reply_address(&self) -> Option<&str> {
        self.reply_consumer.as_ref().map(|c| c.address.as_str())
    }

    /// basic.consume of the pseudo-queue, which takes no permission.
    pub(crate) fn consume_replies(
        &mut self,
        core: &mut SessionCore,
        m: &wire::BasicConsume<'_>,
        tag: &[u8],
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if self.reply_consumer.is_some() {
            return Err(Refusal::precondition_failed("reply consumer already set").into());
        }
        if !m.no_ack {
            return Err(Refusal::precondition_failed("reply consumer cannot acknowledge").into());
        }
        let mut entry = ConsumerEntry::new(self.number, tag.to_vec(), true, false);
        entry.consume_ok_sent = true;
        let number = core.add_consumer(entry)?;
        let address = host.open_reply_address(number)?;
        self.reply_consumer = Some(ReplyConsumer { number, address });
        self.tags.insert(tag.to_vec(), number);
        let consumer_tag = short(tag);
        self.write_reply(
            core,
            m.no_wait,
            wire::BasicConsumeOk { consumer_tag }.into(),
        )
    }

    /// queue.declare of the pseudo-queue or of an address: a server asks whether its caller is
    /// still there.
    pub(crate) fn declare_reply_queue(
        &mut self,
        core: &mut SessionCore,
        name: &str,
        no_wait: bool,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !self.pending.is_empty() {
            return Ok(FrameOutcome::Stall);
        }
        if name == REPLY_TO {
            let ok = wire::QueueDeclareOk {
                queue: short(name.as_bytes()),
                message_count: 0,
                consumer_count: 1,
            };
            return self.write_reply(core, no_wait, ok.into());
        }
        let waiting = Continuation::Counts(name.to_owned());
        let request = HostRequest::FindReplyAddress(name.to_owned());
        self.send_request(
            core,
            PipelineClass::Serial,
            (50, 10),
            no_wait,
            waiting,
            request,
            host,
        )
    }
}

impl Session {
    /// A message to a reply consumer's address. It is dropped if the consumer is gone.
    pub fn deliver_reply(&mut self, consumer: u32, address: &str, properties: &[u8], body: &[u8]) {
        let core = &mut self.core;
        let Some(entry) = core.consumers.get(&consumer) else {
            return;
        };
        let Some(channel) = self.channels.get_mut(entry.channel) else {
            return;
        };
        channel.last_tag += 1;
        write_deliver(
            &mut core.out,
            entry.channel,
            core.frame_max,
            &entry.tag,
            channel.last_tag,
            false,
            b"",
            address.as_bytes(),
            properties,
            body,
        );
        channel.count(core, |counts| counts.deliver_no_ack += 1);
    }
}
