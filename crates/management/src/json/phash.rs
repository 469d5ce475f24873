//! The hash of a binding's arguments that RabbitMQ uses in properties keys: Erlang's `phash2` of
//! the field table as a list of `{Key, Type, Value}`.
//!
//! Erlang guarantees that this hash is stable across machines and releases, and tools store it in
//! their state. The algorithm feeds a term, depth first, into Bob Jenkins' `lookup2` hash. Each
//! term type is salted with a multiple of the golden ratio.

use warren_amqp091::{Table, Value};

const GOLDEN_RATIO: u32 = 0x9e37_79b9;
/// Erlang hashes integers outside this range as bignums.
const SMALL: std::ops::Range<i128> = -(1 << 27)..1 << 27;
/// Erlang's type tag for the empty list.
const NIL: u32 = 2;

/// Hashes a non-empty field table, taking its entries in their stored order.
pub(crate) fn hash_table(table: Table<'_>) -> u32 {
    let mut hash = Phash2(0);
    hash.table(table);
    hash.0
}

#[derive(Clone, Copy)]
enum Term {
    Small = 1,
    Nil = 2,
    Atom = 3,
    Tuple = 9,
    BigNegative = 10,
    BigPositive = 11,
    Float = 12,
    Binary = 13,
}

impl Term {
    fn salt(self) -> u32 {
        GOLDEN_RATIO.wrapping_mul(self as u32)
    }
}

struct Phash2(u32);

impl Phash2 {
    fn table(&mut self, table: Table<'_>) {
        for (key, value) in table {
            self.feed(Term::Tuple, 3);
            self.binary(key.as_bytes());
            self.typed(&value);
        }
        self.feed(Term::Nil, NIL.into());
    }

    fn typed(&mut self, value: &Value<'_>) {
        self.atom(value.type_name());
        match *value {
            Value::Bool(flag) => self.atom(if flag { "true" } else { "false" }),
            Value::Void => self.atom("undefined"),
            Value::I8(number) => self.integer(number.into()),
            Value::U8(number) => self.integer(number.into()),
            Value::I16(number) => self.integer(number.into()),
            Value::U16(number) => self.integer(number.into()),
            Value::I32(number) => self.integer(number.into()),
            Value::U32(number) => self.integer(number.into()),
            Value::I64(number) | Value::L64(number) => self.integer(number.into()),
            Value::Timestamp(seconds) => self.integer(seconds.into()),
            Value::F32(number) => self.float(number.into()),
            Value::F64(number) => self.float(number),
            Value::Decimal { scale, value } => {
                self.feed(Term::Tuple, 2);
                self.integer(scale.into());
                self.integer(value.into());
            }
            Value::LongStr(bytes) | Value::Bytes(bytes) => self.binary(bytes),
            Value::Table(table) => self.table(table),
            Value::Array(items) => {
                for item in items.iter() {
                    self.feed(Term::Tuple, 2);
                    self.typed(&item);
                }
                self.feed(Term::Nil, NIL.into());
            }
        }
    }

    /// Hashes an atom, which contributes the PJW hash of its name.
    fn atom(&mut self, name: &str) {
        let pjw = name.bytes().fold(0u32, |hash, byte| {
            let hash = (hash << 4).wrapping_add(byte.into());
            let top = hash & 0xf000_0000;
            hash ^ top ^ (top >> 24)
        });
        self.feed(Term::Atom, pjw.into());
    }

    fn integer(&mut self, number: i128) {
        // No field type is wider than 64 bits.
        let magnitude = u64::try_from(number.unsigned_abs()).unwrap_or(u64::MAX);
        match (SMALL.contains(&number), number < 0) {
            (true, false) => self.feed(Term::Small, magnitude),
            (true, true) => {
                self.feed(Term::Small, magnitude);
                self.feed(Term::Small, (1 << 32) - magnitude);
            }
            (false, false) => self.feed(Term::BigPositive, magnitude),
            (false, true) => self.feed(Term::BigNegative, magnitude),
        }
    }

    fn float(&mut self, number: f64) {
        // Adding 0.0 normalizes -0.0 to 0.0.
        self.feed(Term::Float, (number + 0.0).to_bits().rotate_left(32));
    }

    fn binary(&mut self, bytes: &[u8]) {
        self.0 = self.0.wrapping_add(Term::Binary.salt());
        if bytes.is_empty() {
            return;
        }
        let (blocks, rest) = bytes.as_chunks::<12>();
        let start = [GOLDEN_RATIO, GOLDEN_RATIO, self.0];
        let mut state = blocks.iter().fold(start, |state, block| mix(state, block));
        // The lowest byte of the last word is reserved for the length.
        let mut last = [0; 12];
        last[..rest.len()].copy_from_slice(rest);
        last[8..].rotate_right(1);
        state[2] = state[2].wrapping_add(u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        self.0 = mix(state, &last)[2];
    }

    fn feed(&mut self, term: Term, bits: u64) {
        self.0 = mix([term.salt(), term.salt(), self.0], &bits.to_le_bytes())[2];
    }
}

/// Adds up to three words to the state and runs one round of `lookup2`.
fn mix(mut state: [u32; 3], bytes: &[u8]) -> [u32; 3] {
    for (word, input) in state.iter_mut().zip(bytes.as_chunks::<4>().0) {
        *word = word.wrapping_add(u32::from_le_bytes(*input));
    }
    let [mut a, mut b, mut c] = state;
    for [first, second, third] in [[13, 8, 13], [12, 16, 5], [3, 10, 15]] {
        a = a.wrapping_sub(b).wrapping_sub(c) ^ (c >> first);
        b = b.wrapping_sub(c).wrapping_sub(a) ^ (a << second);
        c = c.wrapping_sub(a).wrapping_sub(b) ^ (b >> third);
    }
    [a, b, c]
}
