//! The format of message bodies: a stamp that identifies the message, filler of any length, and a
//! checksum over both.
//!
//! ```text
//! run:u64 round:u16 publisher:u16 queue:u16 0:u16 seq:u64 filler… checksum:u64
//! ```
//!
//! Integers are big-endian. The checksum is the first 8 bytes of the BLAKE3 hash.

use thiserror::Error;

const HEADER_LEN: usize = 24;
const CHECKSUM_LEN: usize = 8;
/// The minimum length of a body.
pub const MIN_BODY_LEN: usize = HEADER_LEN + CHECKSUM_LEN;

/// Identifies a message by its publisher and sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// Identifies the test run, so that messages from other runs are detected.
    pub run: u64,
    /// The round within the run.
    pub round: u16,
    /// The publisher's number.
    pub publisher: u16,
    /// The index of the queue that it was published to.
    pub queue: u16,
    /// The publisher's sequence number, from 0.
    pub seq: u64,
}

/// The reason why a body cannot have come from a publisher of this test.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BodyError {
    /// The body is shorter than the minimum.
    #[error("body of {0} bytes is too short")]
    Short(usize),
    /// The checksum does not match.
    #[error("body of {0} bytes has an invalid checksum")]
    Checksum(usize),
}

impl Stamp {
    /// Builds a body of `len` bytes, or of the minimum length if that is greater.
    pub fn body(&self, len: usize) -> Vec<u8> {
        let mut body = Vec::with_capacity(len.max(MIN_BODY_LEN));
        body.extend_from_slice(&self.run.to_be_bytes());
        for field in [self.round, self.publisher, self.queue, 0] {
            body.extend_from_slice(&field.to_be_bytes());
        }
        body.extend_from_slice(&self.seq.to_be_bytes());
        // The filler differs between messages, so that a block swapped in from another message is
        // detected.
        let mut filler = self.seq ^ u64::from(self.publisher) << 48 | 1;
        while body.len() + CHECKSUM_LEN < len {
            filler ^= filler << 13;
            filler ^= filler >> 7;
            filler ^= filler << 17;
            let bytes = filler.to_be_bytes();
            let count = (len - CHECKSUM_LEN - body.len()).min(bytes.len());
            body.extend_from_slice(&bytes[..count]);
        }
        let checksum = checksum(&body);
        body.extend_from_slice(&checksum);
        body
    }

    /// Parses and verifies a body.
    ///
    /// # Errors
    /// If the body is too short or its checksum does not match.
    pub fn parse(body: &[u8]) -> Result<Self, BodyError> {
        let Some((content, found)) = body.split_last_chunk::<CHECKSUM_LEN>() else {
            return Err(BodyError::Short(body.len()));
        };
        let Some((head, _)) = content.split_first_chunk::<HEADER_LEN>() else {
            return Err(BodyError::Short(body.len()));
        };
        if checksum(content) != *found {
            return Err(BodyError::Checksum(body.len()));
        }
        let [run, ids, seq] = [0, 8, 16].map(|at| {
            head[at..at + 8]
                .iter()
                .fold(0_u64, |word, byte| word << 8 | u64::from(*byte))
        });
        let id = |index: u32| (ids >> (48 - 16 * index)) as u16;
        Ok(Self {
            run,
            round: id(0),
            publisher: id(1),
            queue: id(2),
            seq,
        })
    }
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_LEN] {
    let hash = blake3::hash(content);
    let mut first = [0; CHECKSUM_LEN];
    first.copy_from_slice(&hash.as_bytes()[..CHECKSUM_LEN]);
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp {
        run: 0xfedc_ba98_7654_3210,
        round: 3,
        publisher: 0x8001,
        queue: 7,
        seq: u64::MAX - 5,
    };

    #[test]
    fn stamp_round_trips_at_any_body_length() {
        for len in [0, MIN_BODY_LEN, MIN_BODY_LEN + 1, 100, 300_000] {
            let body = STAMP.body(len);
            assert_eq!(body.len(), len.max(MIN_BODY_LEN));
            assert_eq!(Stamp::parse(&body), Ok(STAMP));
        }
    }

    #[test]
    fn modified_or_truncated_body_is_rejected() {
        let body = STAMP.body(100);
        for at in 0..body.len() {
            let mut corrupted = body.clone();
            corrupted[at] ^= 0x40;
            assert_eq!(Stamp::parse(&corrupted), Err(BodyError::Checksum(100)));
            assert!(Stamp::parse(&body[..at]).is_err());
        }
    }
}
