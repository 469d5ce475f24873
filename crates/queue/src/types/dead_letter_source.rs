//! What a leader must know to send the dead letters of a queue that the routing table no longer has.
//!
//! ```text
//! source   table index (8) vhost queue has target (1) [target]
//! target   exchange has routing key (1) [routing key] strategy (1)
//! name     length (4) bytes
//! ```

use crate::codec::{ByteReader, put_u32, put_u64};
use std::sync::Arc;
use warren_model::queue_settings::{DeadLetterStrategy, DeadLetterTarget};

/// The origin and the destination of a queue's dead letters.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DeadLetterSource {
    /// The queue's virtual host.
    pub vhost: Arc<str>,
    /// The queue's name.
    pub queue: Arc<str>,
    /// The queue's dead-letter settings, if it has any.
    pub target: Option<DeadLetterTarget>,
    /// An index of the metadata log at which the queue had these settings.
    pub table_index: u64,
}

impl DeadLetterSource {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.table_index);
        put_name(out, self.vhost.as_bytes());
        put_name(out, self.queue.as_bytes());
        out.push(self.target.is_some().into());
        let Some(target) = &self.target else { return };
        put_name(out, &target.exchange);
        out.push(target.routing_key.is_some().into());
        if let Some(key) = &target.routing_key {
            put_name(out, key);
        }
        out.push(match target.strategy {
            None => 0,
            Some(DeadLetterStrategy::AtMostOnce) => 1,
            Some(DeadLetterStrategy::AtLeastOnce) => 2,
        });
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        Some(Self {
            table_index: read.u64()?,
            vhost: str::from_utf8(read_name(read)?).ok()?.into(),
            queue: str::from_utf8(read_name(read)?).ok()?.into(),
            target: match read.flag()? {
                true => Some(read_target(read)?),
                false => None,
            },
        })
    }
}

fn read_target(read: &mut ByteReader<'_>) -> Option<DeadLetterTarget> {
    Some(DeadLetterTarget {
        exchange: read_name(read)?.to_vec(),
        routing_key: match read.flag()? {
            true => Some(read_name(read)?.to_vec()),
            false => None,
        },
        strategy: match read.take()? {
            [0] => None,
            [1] => Some(DeadLetterStrategy::AtMostOnce),
            [2] => Some(DeadLetterStrategy::AtLeastOnce),
            _ => return None,
        },
    })
}

fn put_name(out: &mut Vec<u8>, name: &[u8]) {
    put_u32(out, name.len() as u32);
    out.extend_from_slice(name);
}

fn read_name<'a>(read: &mut ByteReader<'a>) -> Option<&'a [u8]> {
    let length = read.u32()? as usize;
    read.0.split_off(..length)
}
