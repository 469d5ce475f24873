//! Little-endian encoding of integers and ids, shared by this crate's stored formats.

use warren_model::{ConsumerId, Incarnation, NodeId, SessionId};

pub(crate) fn put_u64(bytes: &mut Vec<u8>, n: u64) {
    bytes.extend_from_slice(&n.to_le_bytes());
}

pub(crate) fn put_u32(bytes: &mut Vec<u8>, n: u32) {
    bytes.extend_from_slice(&n.to_le_bytes());
}

pub(crate) fn put_session(bytes: &mut Vec<u8>, session: SessionId) {
    put_u64(bytes, session.node.0);
    put_u64(bytes, session.incarnation.0);
    put_u64(bytes, session.number);
}

pub(crate) fn put_consumer(bytes: &mut Vec<u8>, consumer: ConsumerId) {
    put_session(bytes, consumer.session);
    put_u32(bytes, consumer.number);
}

/// Decodes values from the front of a byte slice. Each method returns `None` if the input is
/// truncated or invalid.
pub(crate) struct ByteReader<'a>(pub(crate) &'a [u8]);

impl ByteReader<'_> {
    pub(crate) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    pub(crate) fn flag(&mut self) -> Option<bool> {
        let [flag] = self.take()?;
        (flag <= 1).then_some(flag == 1)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    pub(crate) fn session(&mut self) -> Option<SessionId> {
        Some(SessionId {
            node: NodeId(self.u64()?),
            incarnation: Incarnation(self.u64()?),
            number: self.u64()?,
        })
    }

    pub(crate) fn consumer(&mut self) -> Option<ConsumerId> {
        Some(ConsumerId {
            session: self.session()?,
            number: self.u32()?,
        })
    }
}
