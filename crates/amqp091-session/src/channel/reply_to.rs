//! The channel's side of RabbitMQ's direct reply-to: a consumer without a queue.
//!
//! When a channel consumes from the pseudo-queue [`REPLY_TO`], the host creates an address for it.
//! In that channel's publishes, a `reply_to` property that names the pseudo-queue is replaced by
//! the address. The host passes messages for the address to the session's `deliver_reply`. The
//! address exists as long as the consumer does.

use super::Channel;
use super::basic::short;
use super::topology::OkMethod;
use crate::connection::SessionCore;
use crate::consumers::ConsumerEntry;
use crate::{FrameOutcome, ProtocolError};
use warren_amqp091 as wire;
use warren_amqp091::{Properties, property_flags};
use warren_model::Refusal;
use warren_session_host::{Action, Host, REPLY_TO};

/// A channel's direct reply-to consumer.
#[derive(Debug)]
pub(crate) struct ReplyConsumer {
    pub(crate) number: u32,
    address: String,
}

/// Returns a copy of the property list with `reply_to` set to `address`, or `None` if `reply_to`
/// does not name the pseudo-queue.
///
/// # Errors
/// Returns 406 if `reply_to` names the pseudo-queue and the publisher has no address.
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

    /// Handles basic.consume on the pseudo-queue, which requires no permission.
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
        let address = host.open_reply_address(number);
        self.reply_consumer = Some(ReplyConsumer { number, address });
        self.tags.insert(tag.to_vec(), number);
        let consumer_tag = short(tag);
        self.write_reply(
            core,
            m.no_wait,
            wire::BasicConsumeOk { consumer_tag }.into(),
        )
    }

    /// Handles queue.declare on the pseudo-queue or on an address. RPC servers use it to check
    /// whether their caller is still connected.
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
        let action = Action::FindReplyAddress(name.to_owned());
        self.start_action(core, action, OkMethod::ReplyAddress, no_wait, host)
    }
}
