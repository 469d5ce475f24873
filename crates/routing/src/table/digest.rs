//! The table digest: the 256-bit sum of the hashes of all records.
//!
//! Operators and tests compare digests to verify that nodes have equal tables. A sum can be updated
//! in constant time and does not depend on the order of insertion. It detects accidental
//! divergence, such as a bug or disk corruption. It does not resist an attacker who chooses records
//! whose hashes cancel out.

/// The wrapping sum of record hashes. Zero for an empty table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Digest([u64; 4]);

impl Digest {
    /// Returns the digest of one record.
    pub fn of(key: &[u8], value: &[u8]) -> Self {
        Self(hash_record(key, value))
    }

    pub fn add(&mut self, other: Self) {
        let mut carry = false;
        for (sum, word) in self.0.iter_mut().zip(other.0) {
            let (first, over) = sum.overflowing_add(word);
            let (second, again) = first.overflowing_add(u64::from(carry));
            *sum = second;
            carry = over | again;
        }
    }

    pub fn remove(&mut self, other: Self) {
        let mut borrow = false;
        for (sum, word) in self.0.iter_mut().zip(other.0) {
            let (first, under) = sum.overflowing_sub(word);
            let (second, again) = first.overflowing_sub(u64::from(borrow));
            *sum = second;
            borrow = under | again;
        }
    }

    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, word) in bytes.as_chunks_mut().0.iter_mut().zip(self.0) {
            *chunk = word.to_le_bytes();
        }
        bytes
    }
}

/// BLAKE3 of the key's length (u32, little endian), the key and the value, as four little-endian
/// words.
fn hash_record(key: &[u8], value: &[u8]) -> [u64; 4] {
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(&(key.len() as u32).to_le_bytes())
        .update(key)
        .update(value);
    let hash = *hasher.finalize().as_bytes();
    let (words, _) = hash.as_chunks();
    std::array::from_fn(|index| u64::from_le_bytes(words[index]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_ignores_order_and_remove_undoes_add() {
        let (mut a, mut b) = (Digest::default(), Digest::default());
        for i in 0..100u8 {
            a.add(Digest::of(&[i], b"x"));
            b.add(Digest::of(&[99 - i], b"x"));
        }
        assert_eq!(a, b);
        b.remove(Digest::of(&[1], b"x"));
        assert_ne!(a, b);
        b.add(Digest::of(&[1, b'x'], b""));
        assert_ne!(
            a, b,
            "the boundary between key and value affects the digest"
        );
        for i in 0..100u8 {
            a.remove(Digest::of(&[i], b"x"));
        }
        assert_eq!(a, Digest::default());
    }
}
