//! A ring buffer of pre-encoded publishes, in which only each message's 16-byte stamp changes.
//!
//! A producer gets the size of the next block from [`PublishRing::block_size`], stamps the messages
//! in place with [`PublishRing::stamp`], and writes the returned bytes. The ring holds a whole
//! number of the plan's route cycles, so message n is always at index n modulo the ring's length.

use anyhow::{Result, ensure};
use warren_amqp091::{
    BasicPublish, CLASS_BASIC, FRAME_OVERHEAD, Method, OwnedTable, OwnedValue, Properties, Table,
    header_frame_len, write_content,
};
use warren_amqp091_client::CHANNEL;

use crate::client::connection::short_str;
use crate::verify::plan::Plan;
use crate::verify::stamp::{FILLER, STAMP_LEN, Stamp};

/// Target size of one socket write, in bytes.
pub const BLOCK_LEN: usize = 64 * 1024;
/// Minimum ring size in bytes. The route cycle is repeated until the ring reaches it.
const RING_MIN: usize = 4 * BLOCK_LEN;
/// Maximum ring size in bytes.
const RING_MAX: usize = 256 * 1024 * 1024;

/// Pre-encoded publish frames.
#[derive(Debug)]
pub struct PublishRing {
    bytes: Vec<u8>,
    /// Offset of each message's stamp.
    stamps: Vec<usize>,
    /// End offset of each message.
    ends: Vec<usize>,
    per_block: usize,
}

/// Encoding parameters shared by all messages in a ring.
#[derive(Clone, Copy, Debug)]
pub struct MessageShape {
    /// Body size in bytes, at least the size of a stamp.
    pub size: u32,
    /// Whether the messages are persistent.
    pub persistent: bool,
    /// The connection's maximum frame size.
    pub frame_max: u32,
}

impl PublishRing {
    /// Encodes the frames.
    ///
    /// # Errors
    /// Fails if the route cycle at this body size exceeds the maximum ring size.
    pub fn new(plan: &Plan, shape: MessageShape) -> Result<Self> {
        let mut ring = Self {
            bytes: Vec::new(),
            stamps: Vec::new(),
            ends: Vec::new(),
            per_block: 1,
        };
        let body = vec![FILLER; shape.size as usize];
        while ring.bytes.len() < RING_MIN {
            for route in &plan.routes {
                ring.push(
                    &plan.exchange,
                    &route.key,
                    &properties(route.header, shape.persistent)?,
                    shape.frame_max,
                    &body,
                )?;
            }
            ensure!(
                ring.bytes.len() <= RING_MAX,
                "{} routes of {}-byte messages take more than {RING_MAX} bytes; use fewer bindings or smaller messages",
                plan.routes.len(),
                shape.size
            );
        }
        ring.per_block = ring
            .len()
            .div_ceil(ring.bytes.len().div_ceil(BLOCK_LEN))
            .max(1);
        Ok(ring)
    }

    fn push(
        &mut self,
        exchange: &str,
        key: &str,
        properties: &[u8],
        frame_max: u32,
        body: &[u8],
    ) -> Result<()> {
        let publish = BasicPublish {
            exchange: short_str(exchange)?,
            routing_key: short_str(key)?,
            mandatory: false,
            immediate: false,
        };
        Method::BasicPublish(publish).write(CHANNEL, &mut self.bytes);
        self.stamps
            .push(self.bytes.len() + header_frame_len(properties.len()) + FRAME_OVERHEAD - 1);
        write_content(
            &mut self.bytes,
            CHANNEL,
            frame_max,
            CLASS_BASIC,
            properties,
            body,
        );
        self.ends.push(self.bytes.len());
        Ok(())
    }

    /// Returns the number of messages in the ring.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the maximum number of messages in the block that starts at `seq`. A block is about
    /// 64 KiB and does not wrap around.
    #[inline]
    pub fn block_size(&self, seq: u64) -> usize {
        self.per_block.min(self.len() - self.index_of(seq))
    }

    /// Stamps `count` messages starting at `first.seq` and returns their frames. `count` must not
    /// exceed [`Self::block_size`].
    #[inline]
    pub fn stamp(&mut self, first: Stamp, count: usize) -> &[u8] {
        let index = self.index_of(first.seq);
        let mut stamp = first;
        for &start in &self.stamps[index..index + count] {
            self.bytes[start..start + STAMP_LEN].copy_from_slice(&stamp.to_bytes());
            stamp.seq += 1;
        }
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        &self.bytes[start..self.ends[index + count - 1]]
    }

    #[inline]
    fn index_of(&self, seq: u64) -> usize {
        (seq % self.len() as u64) as usize
    }
}

/// Encodes the message properties: the delivery mode and, for a headers exchange, the header `n`.
fn properties(header: Option<i32>, persistent: bool) -> Result<Vec<u8>> {
    let mut table = OwnedTable::new();
    if let Some(value) = header {
        table.put("n", OwnedValue::I32(value));
    }
    let mut entries = Vec::new();
    table.encode_entries(&mut entries);
    let properties = Properties {
        headers: header.map(|_| Table::parse(&entries)).transpose()?,
        delivery_mode: Some(if persistent { 2 } else { 1 }),
        ..Properties::default()
    };
    let mut bytes = Vec::new();
    properties.encode(&mut bytes);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verify::plan::tests::plan;
    use warren_amqp091::{FrameKind, parse_content_header, parse_frame};

    /// A decoded publish: routing key, header `n`, delivery mode and body.
    struct DecodedPublish {
        key: String,
        header: Option<i128>,
        mode: Option<u8>,
        body: Vec<u8>,
    }

    /// Decodes publishes with the protocol crate's parser, as a broker would.
    fn decode_publishes(mut bytes: &[u8], frame_max: u32) -> Vec<DecodedPublish> {
        let mut all = Vec::new();
        let mut next = |kind| {
            let frame = parse_frame(bytes, frame_max).unwrap()?;
            assert_eq!((frame.kind, frame.channel), (kind, CHANNEL));
            assert!(frame.wire_len() <= frame_max as usize);
            bytes = &bytes[frame.wire_len()..];
            Some(frame.payload)
        };
        while let Some(payload) = next(FrameKind::Method) {
            let Method::BasicPublish(publish) = Method::decode(payload).unwrap() else {
                panic!("not a publish")
            };
            let header = parse_content_header(next(FrameKind::Header).unwrap()).unwrap();
            let properties = Properties::parse(header.properties).unwrap();
            let mut body = Vec::new();
            while (body.len() as u64) < header.body_size {
                body.extend_from_slice(next(FrameKind::Body).unwrap());
            }
            assert_eq!(body.len() as u64, header.body_size);
            all.push(DecodedPublish {
                key: publish.routing_key.to_string_lossy().into_owned(),
                header: properties
                    .headers
                    .and_then(|table| table.get("n")?.as_integer()),
                mode: properties.delivery_mode,
                body,
            });
        }
        all
    }

    fn stamp(seq: u64) -> Stamp {
        Stamp {
            run: 7,
            stream: 3,
            sent_us: 99,
            seq,
        }
    }

    #[test]
    fn stamped_blocks_contain_consecutive_messages() {
        let plan = plan("--queues 3");
        let shape = MessageShape {
            size: 20,
            persistent: true,
            frame_max: 131_072,
        };
        let mut ring = PublishRing::new(&plan, shape).unwrap();
        let mut seq = 0;
        while seq < 3 * ring.len() as u64 {
            let count = ring.block_size(seq);
            let bytes = ring.stamp(stamp(seq), count).to_vec();
            assert!(bytes.len() <= BLOCK_LEN + BLOCK_LEN / 4);
            let seen = decode_publishes(&bytes, shape.frame_max);
            assert_eq!(seen.len(), count);
            for message in seen {
                assert_eq!(
                    message.key,
                    plan.routes[usize::try_from(seq % 3).unwrap()].key
                );
                assert_eq!(message.mode, Some(2));
                assert_eq!(
                    Stamp::from_bytes(*message.body.first_chunk().unwrap()),
                    stamp(seq)
                );
                assert_eq!(message.body[STAMP_LEN..], [FILLER; 4]);
                seq += 1;
            }
        }
    }

    #[test]
    fn partial_block_can_be_stamped() {
        let mut ring = PublishRing::new(
            &plan(""),
            MessageShape {
                size: 16,
                persistent: false,
                frame_max: 4096,
            },
        )
        .unwrap();
        let seen = decode_publishes(ring.stamp(stamp(5), 2), 4096);
        let seqs: Vec<u64> = seen
            .iter()
            .map(|message| Stamp::from_bytes(*message.body.first_chunk().unwrap()).seq)
            .collect();
        assert_eq!(seqs, [5, 6]);
        assert_eq!(seen[0].mode, Some(1));
    }

    #[test]
    fn large_body_is_split_into_frames() {
        let mut ring = PublishRing::new(
            &plan(""),
            MessageShape {
                size: 200_000,
                persistent: false,
                frame_max: 4096,
            },
        )
        .unwrap();
        assert_eq!(ring.block_size(0), 1);
        let seen = decode_publishes(ring.stamp(stamp(1), 1), 4096);
        assert_eq!(seen[0].body.len(), 200_000);
        assert_eq!(
            Stamp::from_bytes(*seen[0].body.first_chunk().unwrap()),
            stamp(1)
        );
        assert!(seen[0].body[STAMP_LEN..].iter().all(|byte| *byte == FILLER));
    }

    #[test]
    fn header_follows_route() {
        let plan = plan("--queues 2 --exchange-type headers --bindings 3");
        let mut ring = PublishRing::new(
            &plan,
            MessageShape {
                size: 16,
                persistent: false,
                frame_max: 4096,
            },
        )
        .unwrap();
        let seen = decode_publishes(ring.stamp(stamp(0), 4), 4096);
        let headers: Vec<_> = seen.iter().map(|message| message.header.unwrap()).collect();
        assert_eq!(headers, [0, 1, 2, 0]);
    }
}
