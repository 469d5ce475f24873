//! The formats in which replicas request and return messages. A request is an
//! [`AdminRequest::Messages`](warren_node_core::cluster::rpc::AdminRequest), which lists runs of positions. The
//! response is binary, with big-endian integers and sizes in bytes:
//!
//! ```text
//! response  last entry (8) values (4) { length (4) value }* answer*
//! answer    (4)    the index of a value, or one of the four highest numbers
//! ```

use bytes::{Buf, BufMut, Bytes};
use warren_model::QueueId;
use warren_shard_store::repair::MessageKey;
use warren_shard_store::repair::lookup::{Answer, Answers};

/// Maximum messages in one request.
pub(super) const KEYS_MAX: usize = 1 << 16;

const LOST: u32 = u32::MAX;
const NOT_RECEIVED: u32 = u32::MAX - 1;
const DEFERRED: u32 = u32::MAX - 2;
const UNKNOWN: u32 = u32::MAX - 3;

/// A queue, a first position and a count.
pub(super) type KeyRun = (u64, u64, u32);

pub(super) fn encode_keys(keys: &[MessageKey]) -> Vec<KeyRun> {
    let runs = keys.chunk_by(|(queue, at), next| (*queue, at + 1) == *next);
    runs.map(|run| (run[0].0.0, run[0].1, run.len() as u32))
        .collect()
}

/// Returns `None` if the keys are too many, or are not in ascending order.
pub(super) fn decode_keys(runs: &[KeyRun]) -> Option<Vec<MessageKey>> {
    let mut keys = Vec::new();
    for &(queue, first, count) in runs {
        if keys.len() + count as usize > KEYS_MAX {
            return None;
        }
        keys.extend((first..first.checked_add(count.into())?).map(|at| (QueueId(queue), at)));
    }
    keys.is_sorted_by(|key, next| key < next).then_some(keys)
}

pub(super) fn encode_answers(answers: &Answers) -> Vec<u8> {
    let mut out = answers.last_entry.to_be_bytes().to_vec();
    out.put_u32(answers.values.len() as u32);
    for value in &answers.values {
        out.put_u32(value.len() as u32);
        out.extend_from_slice(value);
    }
    for answer in &answers.answers {
        out.put_u32(match *answer {
            Answer::Value(index) => index,
            Answer::Lost => LOST,
            Answer::NotReceived => NOT_RECEIVED,
            Answer::Deferred => DEFERRED,
            Answer::Unknown => UNKNOWN,
        });
    }
    out
}

/// Returns `None` unless `bytes` is a valid response to a request for `count` messages.
pub(super) fn decode_answers(mut bytes: Bytes, count: usize) -> Option<Answers> {
    let mut decoded = Answers {
        last_entry: bytes.try_get_u64().ok()?,
        ..Answers::default()
    };
    let values = bytes
        .try_get_u32()
        .ok()
        .filter(|values| *values as usize <= count)?;
    for _ in 0..values {
        let len = bytes.try_get_u32().ok()? as usize;
        decoded
            .values
            .push((len <= bytes.len()).then(|| bytes.split_to(len))?);
    }
    for _ in 0..count {
        decoded.answers.push(match bytes.try_get_u32().ok()? {
            LOST => Answer::Lost,
            NOT_RECEIVED => Answer::NotReceived,
            DEFERRED => Answer::Deferred,
            UNKNOWN => Answer::Unknown,
            index => (index < values).then_some(Answer::Value(index))?,
        });
    }
    bytes.is_empty().then_some(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_and_excessive_or_unsorted_runs_are_rejected() {
        let keys = [(1, 4), (1, 5), (1, 7), (2, 8)].map(|(queue, at)| (QueueId(queue), at));
        let runs = encode_keys(&keys);
        assert_eq!(runs, [(1, 4, 2), (1, 7, 1), (2, 8, 1)]);
        assert_eq!(decode_keys(&runs).unwrap(), keys);
        assert_eq!(decode_keys(&[(1, 0, u32::MAX)]), None);
        assert_eq!(decode_keys(&[(1, u64::MAX, 2)]), None);
        assert_eq!(decode_keys(&[(1, 4, 2), (1, 5, 1)]), None);
    }

    #[test]
    fn response_encoding_is_stable_and_malformed_one_is_rejected() {
        use Answer::*;
        let answers = Answers {
            last_entry: 9,
            values: vec!["ab".into()],
            answers: vec![Value(0), Lost, NotReceived, Deferred, Unknown],
        };
        let bytes = Bytes::from(encode_answers(&answers));
        let expected: [&[u8]; 2] = [
            b"\0\0\0\0\0\0\0\x09\0\0\0\x01\0\0\0\x02ab\0\0\0\0",
            b"\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff\xfd\xff\xff\xff\xfc",
        ];
        assert_eq!(bytes, expected.concat());
        assert_eq!(decode_answers(bytes.clone(), 5), Some(answers));
        assert_eq!(decode_answers(bytes.clone(), 4), None);
        for at in 0..bytes.len() {
            assert_eq!(decode_answers(bytes.slice(..at), 5), None);
        }
        let mut bad_index = bytes.to_vec();
        bad_index[21] = 1;
        assert_eq!(decode_answers(bad_index.into(), 5), None);
    }
}
