//! The 16-byte stamp at the start of every message body: run id, stream, send time and sequence
//! number.
//!
//! A stream is the message sequence of one producer. The run id keeps messages left by an earlier
//! run from being counted. The rest of the body is filler.

/// Size of a stamp in bytes, and the minimum body size.
pub const STAMP_LEN: usize = 16;
/// The byte that pads bodies after the stamp.
pub const FILLER: u8 = b'w';

/// Identifies a message and records when it was sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// Id of the run, which two runs are unlikely to share.
    pub run: u16,
    /// Index of the producer.
    pub stream: u16,
    /// Microseconds since the run began, modulo 2³².
    pub sent_us: u32,
    /// Sequence number within the stream, starting at 0.
    pub seq: u64,
}

impl Stamp {
    /// Encodes the stamp.
    #[inline]
    pub fn to_bytes(self) -> [u8; STAMP_LEN] {
        let head =
            u64::from(self.run) << 48 | u64::from(self.stream) << 32 | u64::from(self.sent_us);
        (u128::from(head) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// Decodes a stamp from the first bytes of a body.
    #[inline]
    pub fn from_bytes(bytes: [u8; STAMP_LEN]) -> Self {
        let whole = u128::from_be_bytes(bytes);
        let head = (whole >> 64) as u64;
        Self {
            run: (head >> 48) as u16,
            stream: (head >> 32) as u16,
            sent_us: head as u32,
            seq: whole as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamp_round_trips() {
        let stamp = Stamp {
            run: 0xfedc,
            stream: 0x8001,
            sent_us: 0xffff_fffe,
            seq: u64::MAX - 3,
        };
        assert_eq!(Stamp::from_bytes(stamp.to_bytes()), stamp);
    }
}
