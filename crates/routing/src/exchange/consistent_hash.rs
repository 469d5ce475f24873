//! The `x-consistent-hash` exchange type. Each message goes to one destination, chosen by hashing
//! its routing key, a header or a property. Destinations receive messages in proportion to their
//! weights. A binding's key is its weight, from 1 to 10000.
//!
//! The algorithm is weighted rendezvous hashing: each destination computes a pseudo-random score
//! from the key and its own name, and the best score wins. The choice is a pure function of the key
//! and the set of destinations and weights, so a restart cannot change it. Removing a destination
//! moves only its own keys, adding one moves only the keys it gains, and a redeclared queue gets
//! its old keys back.
//!
//! The weights of several bindings to one destination are added. RabbitMQ counts only the first,
//! and drops the queue when any of them is removed.
//!
//! Cost: one score (two multiplications) per destination and one logarithm per distinct weight.
//! Memory is per destination, regardless of weight. The arithmetic uses only IEEE 754 addition,
//! multiplication and division, which give identical results on all machines.

use super::{
    BadProperties, ExchangeType, MatchContext, MatcherStore, NewBinding, ParsedProperties, Scratch,
};
use crate::arguments::as_text;
use crate::table::bindings::DestinationSlot;
use crate::table::hash::{StableHasher, mix};
use crate::text;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_amqp091::{Table, Value};
use warren_model::Refusal;
use warren_model::long_id::LongId;

/// RabbitMQ's limit.
const WEIGHT_MAX: u32 = 10_000;

#[derive(Clone, Debug)]
pub(crate) struct ConsistentHash {
    input: HashInput,
    /// Destinations grouped by total weight, in ascending order. No group is empty.
    groups: Vec<WeightGroup>,
    positions: BTreeMap<DestinationSlot, MemberPosition>,
    /// The numbers of each destination's bindings.
    bindings: BTreeSet<(DestinationSlot, u32)>,
}

/// The position of a destination: the weight of its group and its index in that group.
#[derive(Clone, Copy, Debug)]
struct MemberPosition {
    weight: u64,
    index: u32,
}

/// The part of a message that is hashed.
#[derive(Clone, Debug)]
enum HashInput {
    RoutingKey,
    Header(Box<[u8]>),
    MessageId,
    CorrelationId,
    Timestamp,
}

#[derive(Clone, Debug)]
struct WeightGroup {
    weight: u64,
    members: Vec<Member>,
}

#[derive(Clone, Debug)]
struct Member {
    destination: DestinationSlot,
    /// Stable hash of the destination's kind and name.
    seed: u64,
    /// Breaks ties between equal scores, which occur only if two names have the same hash.
    name: Arc<str>,
}

impl Member {
    fn new(destination: DestinationSlot, name: &Arc<str>) -> Self {
        let mut hash = StableHasher::new();
        hash.write(if destination.as_queue().is_some() {
            b"q"
        } else {
            b"e"
        });
        hash.write(name.as_bytes());
        Self {
            destination,
            seed: hash.finish(),
            name: Arc::clone(name),
        }
    }

    #[inline]
    fn score(&self, key: u64) -> u64 {
        mix(self.seed ^ key)
    }
}

impl WeightGroup {
    /// Returns the member with the highest score for `key`.
    fn best(&self, key: u64) -> Option<(u64, &Member)> {
        let mut members = self
            .members
            .iter()
            .map(|member| (member.score(key), member));
        let first = members.next()?;
        Some(members.fold(first, |best, other| {
            let better = other.0 > best.0
                || other.0 == best.0
                    && (&other.1.name, other.1.destination.as_queue().is_some())
                        < (&best.1.name, best.1.destination.as_queue().is_some());
            if better { other } else { best }
        }))
    }
}

impl ConsistentHash {
    /// Returns the destination for `key`: the one that minimizes `-ln(score) / weight`.
    fn winner(&self, key: u64) -> Option<DestinationSlot> {
        if let [group] = &self.groups[..] {
            return group.best(key).map(|(_, member)| member.destination);
        }
        let scored = self.groups.iter().filter_map(|group| {
            let (score, member) = group.best(key)?;
            Some((minus_ln(score) / group.weight as f64, member.destination))
        });
        scored
            .reduce(|best, other| if other.0 < best.0 { other } else { best })
            .map(|(_, destination)| destination)
    }

    fn find_group(&self, weight: u64) -> Result<usize, usize> {
        self.groups
            .binary_search_by_key(&weight, |group| group.weight)
    }

    /// Removes a destination and returns it with its total weight.
    fn remove_member(&mut self, destination: DestinationSlot) -> Option<(Member, u64)> {
        let MemberPosition { weight, index } = self.positions.remove(&destination)?;
        let Ok(at) = self.find_group(weight) else {
            unreachable!("a destination's weight has a group");
        };
        let members = &mut self.groups[at].members;
        let member = members.swap_remove(index as usize);
        if let Some(moved) = members.get(index as usize) {
            self.positions
                .insert(moved.destination, MemberPosition { weight, index });
        } else if members.is_empty() {
            self.groups.remove(at);
        }
        Some((member, weight))
    }

    /// Inserts a destination that is not already present.
    fn insert_member(&mut self, member: Member, weight: u64) {
        let at = self.find_group(weight).unwrap_or_else(|at| {
            let members = Vec::new();
            self.groups.insert(at, WeightGroup { weight, members });
            at
        });
        let members = &mut self.groups[at].members;
        let index = members.len() as u32;
        self.positions
            .insert(member.destination, MemberPosition { weight, index });
        members.push(member);
    }

    fn weight_of(&self, destination: DestinationSlot) -> u64 {
        self.positions
            .get(&destination)
            .map_or(0, |position| position.weight)
    }

    fn key(&self, lookup: &MatchContext<'_, '_>) -> Result<u64, BadProperties> {
        let mut hash = StableHasher::new();
        let parsed = || lookup.message.parsed();
        let id =
            |id: LongId| parsed().map(|parsed| id.read(&parsed.properties).unwrap_or_default());
        match &self.input {
            HashInput::RoutingKey => hash.write(lookup.message.first_key()),
            HashInput::Header(name) => {
                if let Some(value) = ParsedProperties::header(parsed()?, name) {
                    hash_value(&mut hash, value);
                }
            }
            HashInput::MessageId => hash.write(id(LongId::Message)?),
            HashInput::CorrelationId => hash.write(id(LongId::Correlation)?),
            HashInput::Timestamp => {
                if let Some(seconds) = parsed()?.properties.timestamp {
                    hash.write(seconds.to_string().as_bytes());
                }
            }
        }
        Ok(hash.finish())
    }
}

/// Hashes a header value: strings and byte arrays as they are, integers of any width as decimal
/// text, and other types in their wire encoding.
fn hash_value(hash: &mut StableHasher, value: &Value<'_>) {
    if let Some(number) = value.as_integer() {
        return hash.write(number.to_string().as_bytes());
    }
    if let Value::LongStr(bytes) | Value::Bytes(bytes) = value {
        return hash.write(bytes);
    }
    let mut wire = Vec::new();
    value.encode(&mut wire);
    hash.write(&wire);
}

/// Computes `-ln((x + 1/2) / 2^53)`, where `x` is the upper 53 bits of `score`. The platform's `ln`
/// is avoided because its last bit may differ between machines.
fn minus_ln(score: u64) -> f64 {
    const MANTISSA: u64 = (1 << 52) - 1;
    let unit = ((score >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
    let bits = unit.to_bits();
    let mut exponent = (bits >> 52) as i64 - 1023;
    let mut mantissa = f64::from_bits(bits & MANTISSA | 1023 << 52);
    if mantissa > std::f64::consts::SQRT_2 {
        mantissa /= 2.0;
        exponent += 1;
    }
    // ln(m) = 2 atanh(s), where s = (m - 1) / (m + 1). Since |s| < 0.172, nine terms give full
    // precision.
    let s = (mantissa - 1.0) / (mantissa + 1.0);
    let square = s * s;
    let series = [17.0, 15.0, 13.0, 11.0, 9.0, 7.0, 5.0, 3.0]
        .iter()
        .fold(0.0, |sum, odd| (sum + 1.0 / odd) * square);
    -(exponent as f64 * std::f64::consts::LN_2 + 2.0 * s * (1.0 + series))
}

fn parse_weight(key: &[u8]) -> Result<u32, Refusal> {
    let not_a_number = || {
        Refusal::precondition_failed(format!(
            "The binding key must be an integer: {}",
            text::erlang_binary(key)
        ))
    };
    let (negative, digits) = match key {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(not_a_number());
    }
    let value = digits.iter().fold(0u32, |value, digit| {
        value
            .saturating_mul(10)
            .saturating_add(u32::from(digit - b'0'))
    });
    if negative || value == 0 {
        return Err(Refusal::precondition_failed(
            "The binding key must be greater than 0",
        ));
    }
    if value > WEIGHT_MAX {
        return Err(Refusal::precondition_failed(format!(
            "The binding key must not exceed {WEIGHT_MAX}"
        )));
    }
    Ok(value)
}

impl ExchangeType for ConsistentHash {
    fn new(arguments: Table<'_>, exchange: &str) -> Result<Self, Refusal> {
        let text = |name: &str| match arguments.get(name) {
            None => Ok(None),
            Some(value) => as_text(&value).map(Some).ok_or_else(|| {
                Refusal::precondition_failed(format!(
                    "invalid type '{}' for arg '{name}' in {exchange}",
                    value.type_name()
                ))
            }),
        };
        let input = match (text("hash-header")?, text("hash-property")?) {
            (None, None) => HashInput::RoutingKey,
            (Some(name), None) => HashInput::Header(name.into()),
            (None, Some(b"message_id")) => HashInput::MessageId,
            (None, Some(b"correlation_id")) => HashInput::CorrelationId,
            (None, Some(b"timestamp")) => HashInput::Timestamp,
            (None, Some(other)) => {
                return Err(Refusal::precondition_failed(format!(
                    "Unsupported property: {}",
                    String::from_utf8_lossy(other)
                )));
            }
            (Some(_), Some(_)) => {
                return Err(Refusal::precondition_failed(
                    "hash-header and hash-property are mutually exclusive",
                ));
            }
        };
        Ok(Self {
            input,
            groups: Vec::new(),
            positions: BTreeMap::new(),
            bindings: BTreeSet::new(),
        })
    }

    fn check_binding(&self, key: &[u8], _: Table<'_>) -> Result<(), Refusal> {
        parse_weight(key).map(drop)
    }

    fn add(&mut self, store: &mut MatcherStore<'_>, binding: &NewBinding<'_>) {
        // Bindings are checked before they are recorded.
        let added = parse_weight(binding.key).unwrap_or(1);
        store.bindings.set_matcher_data(binding.number, added);
        self.bindings.insert((binding.destination, binding.number));
        let (member, before) = self.remove_member(binding.destination).unwrap_or_else(|| {
            (
                Member::new(binding.destination, binding.destination_name),
                0,
            )
        });
        self.insert_member(member, before + u64::from(added));
    }

    fn remove(&mut self, store: &mut MatcherStore<'_>, number: u32) {
        let removed = u64::from(store.bindings.matcher_data(number));
        let destination = store.bindings.get(number).destination;
        self.bindings.remove(&(destination, number));
        let Some((member, before)) = self.remove_member(destination) else {
            unreachable!("every binding's destination has a position");
        };
        if before > removed {
            self.insert_member(member, before - removed);
        }
    }

    fn route(
        &self,
        lookup: &MatchContext<'_, '_>,
        _: &mut Scratch,
        hits: &mut Vec<u32>,
    ) -> Result<(), BadProperties> {
        if !self.groups.is_empty()
            && let Some(winner) = self.winner(self.key(lookup)?)
        {
            let of_winner = self.bindings.range((winner, 0)..=(winner, u32::MAX));
            hits.extend(of_winner.map(|(_, number)| number));
        }
        Ok(())
    }

    fn explain(
        &self,
        lookup: &MatchContext<'_, '_>,
        number: u32,
    ) -> Result<(bool, String), BadProperties> {
        let key = self.key(lookup)?;
        let destination = lookup.bindings.get(number).destination;
        let matched = self.winner(key) == Some(destination);
        let weight = self.weight_of(destination);
        let total: u64 = self
            .positions
            .values()
            .map(|position| position.weight)
            .sum();
        let result = if matched {
            "has the best score"
        } else {
            "another destination has a better score"
        };
        Ok((
            matched,
            format!("{result} for hash {key:016x}; weight {weight} of {total}"),
        ))
    }

    fn picks_one(&self) -> bool {
        true
    }

    fn reads_message(&self) -> bool {
        match self.input {
            HashInput::RoutingKey => false,
            HashInput::Header(_)
            | HashInput::MessageId
            | HashInput::CorrelationId
            | HashInput::Timestamp => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weight_must_be_integer_within_range() {
        assert_eq!(parse_weight(b"1"), Ok(1));
        assert_eq!(parse_weight(b"10000"), Ok(10_000));
        let text = |key: &[u8]| parse_weight(key).unwrap_err().text;
        for key in [&b"abc"[..], b"", b"1.5", b" 1", b"1 ", b"-", b"\xff"] {
            assert!(
                text(key).starts_with("The binding key must be an integer: <<"),
                "{key:?}"
            );
        }
        assert_eq!(
            text(b"abc"),
            "The binding key must be an integer: <<\"abc\">>"
        );
        for key in [&b"0"[..], b"-1", b"-99999999999999999999"] {
            assert_eq!(text(key), "The binding key must be greater than 0");
        }
        for key in [&b"10001"[..], b"100000000", b"99999999999999999999"] {
            assert_eq!(text(key), "The binding key must not exceed 10000");
        }
    }

    #[test]
    fn minus_ln_matches_std_within_rounding() {
        for score in [
            0,
            1 << 11,
            12345 << 40,
            u64::MAX / 2,
            u64::MAX / 3,
            u64::MAX - (1 << 12),
            u64::MAX,
        ] {
            let unit = ((score >> 11) as f64 + 0.5) / (1u64 << 53) as f64;
            let (ours, std) = (minus_ln(score), -unit.ln());
            assert!((ours - std).abs() <= std * 4e-15, "{score:x}: {ours} {std}");
        }
    }
}
