//! [`BatchGroup`]: a session's batches for several shards, with the message records that they share.
//!
//! A publisher forwards all batches of a group that have the same leader in one frame, which carries
//! each shared body once. The frame is self-contained. Both nodes also put the bodies into their
//! [`BodyCache`], so that the shards' appends need not carry them again.
//!
//! ```text
//! head   252 version archive      see `GroupHead`
//! bulk   the bodies, then the other bytes of each batch
//! ```

use super::wire::{MalformedFrame, ShardBatch, check_items, check_version};
use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, rancor};
use std::collections::BTreeMap;
use warren_consensus::{BatchId, BodyCache, BodySpan, SharedBody};
use warren_model::{NodeId, ShardId};
use warren_queue::entry::{EntryOp, EntryReader};
use warren_transport::Frame;

/// The first byte of the head. No other frame of the publish traffic class starts with it.
const GROUP_TAG: u8 = 252;
/// The most bytes of records in the batches of one frame. It bounds the memory that a small frame
/// can make its receiver use.
const RECORD_BYTES_MAX: usize = 32 << 20;

/// Batches, and the bodies that their spans refer to.
#[derive(Default)]
pub struct BatchGroup {
    pub(crate) bodies: Vec<SharedBody>,
    pub(crate) members: Vec<GroupMember>,
}

/// A complete batch, with the places of the shared bodies in its block in ascending order.
pub(crate) struct GroupMember {
    pub(crate) batch: ShardBatch,
    pub(crate) spans: Vec<BodySpan>,
}

#[derive(Archive, Serialize, Deserialize, Default)]
struct GroupHead {
    /// The length and the holders of each body.
    bodies: Vec<(u32, Vec<NodeId>)>,
    members: Vec<MemberHead>,
}

#[derive(Archive, Serialize, Deserialize)]
struct MemberHead {
    batch: ShardBatch,
    block_len: u32,
    /// The offset in the block and the index of each body.
    spans: Vec<(u32, u32)>,
}

impl BatchGroup {
    pub fn is_group_frame(frame: &Frame) -> bool {
        frame.head.first() == Some(&GROUP_TAG)
    }

    pub(crate) fn add_to_cache(&self, cache: &BodyCache) {
        let places = self.members.iter().map(|GroupMember { batch, spans }| {
            let id = BatchId {
                shard: batch.shard,
                session: batch.session,
                number: batch.number,
            };
            (id, &spans[..])
        });
        cache.insert(&self.bodies, places);
    }

    /// Returns how many of the first `members` fit into one frame. It is at least one.
    pub(crate) fn count_for_frame(members: &[&GroupMember]) -> usize {
        let mut bytes = 0;
        let fitting = members.iter().take_while(|member| {
            bytes += member.batch.block.len();
            bytes <= RECORD_BYTES_MAX
        });
        fitting.count().max(1)
    }

    /// Encodes some of this group's members, with the bodies that they contain.
    pub(crate) fn encode(&self, members: &[&GroupMember]) -> Result<Frame, MalformedFrame> {
        let mut head = GroupHead::default();
        let (mut bodies, mut others): (Vec<&[u8]>, Vec<&[u8]>) = Default::default();
        let mut index_in_frame = BTreeMap::new();
        for GroupMember { batch, spans } in members {
            let (mut placed, mut done) = (Vec::with_capacity(spans.len()), 0);
            for span in spans {
                let body = &self.bodies[span.body as usize];
                let index = *index_in_frame.entry(span.body).or_insert_with(|| {
                    let holders = body.holders().iter().copied().collect();
                    head.bodies.push((body.bytes().len() as u32, holders));
                    bodies.push(body.bytes());
                    bodies.len() as u32 - 1
                });
                placed.push((span.offset, index));
                others.push(&batch.block[done..span.offset as usize]);
                done = span.offset as usize + body.bytes().len();
            }
            others.push(&batch.block[done..]);
            head.members.push(MemberHead {
                batch: batch.clone(),
                block_len: batch.block.len() as u32,
                spans: placed,
            });
        }
        let prefix = vec![GROUP_TAG, super::wire::VERSION];
        let head = rkyv::api::high::to_bytes_in::<_, rancor::Error>(&head, prefix)?;
        bodies.append(&mut others);
        Ok(Frame::new(head, bodies.concat()))
    }

    pub fn decode(frame: &Frame) -> Result<Self, MalformedFrame> {
        let [GROUP_TAG, version, archive @ ..] = &frame.head[..] else {
            return Err(malformed("truncated head"));
        };
        check_version(*version)?;
        let head = rkyv::from_bytes::<GroupHead, rancor::Error>(archive)?;
        let record_bytes: u64 = head.members.iter().map(|m| u64::from(m.block_len)).sum();
        let span_count: usize = head.members.iter().map(|m| m.spans.len()).sum();
        if record_bytes > RECORD_BYTES_MAX as u64 || head.bodies.len() > span_count {
            return Err(malformed("too large"));
        }
        let (mut group, mut bulk) = (Self::default(), &frame.bulk[..]);
        for (len, holders) in head.bodies {
            let bytes = take(&mut bulk, len as usize)?;
            group
                .bodies
                .push(SharedBody::new(bytes, holders.into_iter().collect()));
        }
        for member in head.members {
            let block = group.rebuild_block(&member, &mut bulk)?;
            check_items(&member.batch.items, &block)?;
            let spans = member
                .spans
                .iter()
                .map(|&(offset, body)| BodySpan { offset, body });
            group.members.push(GroupMember {
                spans: spans.collect(),
                batch: ShardBatch {
                    block,
                    ..member.batch
                },
            });
        }
        Ok(group)
    }

    /// Combines a member's bodies with its other bytes, which are next in `bulk`.
    fn rebuild_block(
        &self,
        member: &MemberHead,
        bulk: &mut &[u8],
    ) -> Result<Bytes, MalformedFrame> {
        let block_len = member.block_len as usize;
        let mut block = Vec::new();
        for &(offset, index) in &member.spans {
            let offset = offset as usize;
            let body = self
                .bodies
                .get(index as usize)
                .map(SharedBody::bytes)
                .filter(|body| offset >= block.len() && offset + body.len() <= block_len)
                .ok_or_else(|| malformed("a body is outside its block"))?;
            if body.len() == block_len && member.spans.len() == 1 {
                return Ok(body.clone());
            }
            block.reserve_exact(block_len - block.len());
            block.extend_from_slice(take(bulk, offset - block.len())?);
            block.extend_from_slice(body);
        }
        block.extend_from_slice(take(bulk, block_len - block.len())?);
        Ok(block.into())
    }
}

fn take<'a>(bulk: &mut &'a [u8], len: usize) -> Result<&'a [u8], MalformedFrame> {
    bulk.split_off(..len)
        .ok_or_else(|| malformed("truncated bulk"))
}

fn malformed(reason: &str) -> MalformedFrame {
    MalformedFrame(format!("group of batches: {reason}"))
}

/// Lists the batches with messages in a shard's log entry, each with the offset of its block.
pub fn locate_batches(shard: ShardId, entry: &[u8]) -> Vec<(BatchId, usize)> {
    let locate = |op| {
        let EntryOp::Batch(batch) = op else {
            return None;
        };
        let id = BatchId {
            shard,
            session: batch.session,
            number: batch.number,
        };
        let run = batch.runs().next()?;
        Some((id, run.block_at as usize))
    };
    EntryReader::new(entry)
        .flatten()
        .filter_map(locate)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::wire::PublishItem;
    use warren_model::{QueueId, SessionId};

    fn member(shard: u16, block: impl Into<Bytes>, spans: &[(u32, u32)]) -> GroupMember {
        let block = block.into();
        let item = PublishItem {
            queue: QueueId(1),
            offset: 0,
            len: block.len() as u32,
        };
        let spans = spans
            .iter()
            .map(|&(offset, body)| BodySpan { offset, body });
        GroupMember {
            spans: spans.collect(),
            batch: ShardBatch {
                shard: ShardId(shard),
                session: SessionId::default(),
                number: 1,
                items: vec![item],
                settled: Vec::new(),
                block,
            },
        }
    }

    fn sample() -> BatchGroup {
        let body = |text: &str| SharedBody::new(text.as_bytes(), [NodeId(4)].into());
        BatchGroup {
            bodies: vec![body("UNUSED"), body("ONE"), body("TWO")],
            members: vec![
                member(0, "aONEbTWOc", &[(1, 1), (5, 2)]),
                member(1, "TWO", &[(0, 2)]),
                member(2, "ONETWOd", &[(0, 1), (3, 2)]),
            ],
        }
    }

    fn encode_all(group: &BatchGroup) -> Frame {
        group.encode(&Vec::from_iter(&group.members)).unwrap()
    }

    #[test]
    fn frame_carries_each_body_once_and_restores_all_batches() {
        let sent = sample();
        let frame = encode_all(&sent);
        assert!(BatchGroup::is_group_frame(&frame));
        assert_eq!(frame.bulk, "ONETWOabcd");
        let received = BatchGroup::decode(&frame).unwrap();
        let batches = |group: &BatchGroup| -> Vec<String> {
            group
                .members
                .iter()
                .map(|m| format!("{:?}", m.batch))
                .collect()
        };
        assert_eq!(batches(&received), batches(&sent));
        assert_eq!(received.members[1].spans, [BodySpan { offset: 0, body: 1 }]);
        assert_eq!(received.bodies[1].holders(), sent.bodies[2].holders());
    }

    #[test]
    fn truncated_or_corrupt_frame_never_panics() {
        let Frame { head, bulk } = encode_all(&sample());
        for end in 0..bulk.len() {
            assert!(BatchGroup::decode(&Frame::new(head.clone(), bulk.slice(..end))).is_err());
        }
        for at in 0..head.len() {
            let _ = BatchGroup::decode(&Frame::new(head.slice(..at), bulk.clone()));
            for bit in 0..8 {
                let mut changed = head.to_vec();
                changed[at] ^= 1 << bit;
                let _ = BatchGroup::decode(&Frame::new(changed, bulk.clone()));
            }
        }
    }

    #[test]
    fn sender_splits_a_group_that_the_receiver_would_refuse() {
        let body = SharedBody::new(&vec![7; 1 << 20], [].into());
        let members = (0..33).map(|shard| member(shard, body.bytes().clone(), &[(0, 0)]));
        let group = BatchGroup {
            members: members.collect(),
            bodies: vec![body],
        };
        assert!(BatchGroup::decode(&encode_all(&group)).is_err());
        let members = Vec::from_iter(&group.members);
        assert_eq!(BatchGroup::count_for_frame(&members), 32);
        assert!(BatchGroup::decode(&group.encode(&members[..32]).unwrap()).is_ok());
    }
}
