//! A message's additional routing keys, from its `CC` and `BCC` headers.
//!
//! The keys are packed into one buffer, each prefixed with a length byte. This lets them serve as
//! one route cache key and avoids an allocation per key.

use smallvec::SmallVec;
use warren_amqp091::{Table, Value};
use warren_model::Refusal;

/// Packed, length-prefixed routing keys.
pub type CcKeys = SmallVec<u8, 128>;

/// Extracts the keys from a message's headers. As in RabbitMQ, array items that are not strings are
/// ignored.
///
/// # Errors
/// 406 if either header is not an array.
#[inline]
pub fn from_headers(headers: Table<'_>) -> Result<CcKeys, Refusal> {
    let mut packed = CcKeys::new();
    for name in ["CC", "BCC"] {
        let Some(value) = headers.get(name) else {
            continue;
        };
        let Value::Array(list) = value else {
            return Err(Refusal::precondition_failed(format!(
                "invalid message: {{unacceptable_type_in_header,\"{name}\",{}}}",
                value.type_name()
            )));
        };
        for entry in list.iter() {
            // Skip longer keys: only '#' could match them, so they cannot be intentional.
            if let Value::LongStr(key) = entry
                && let Ok(length) = u8::try_from(key.len())
            {
                packed.push(length);
                packed.extend_from_slice_copy(key);
            }
        }
    }
    Ok(packed)
}

/// Iterates over packed keys.
#[inline]
pub fn keys(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = packed.split_first()?;
        let (key, rest) = rest.split_at_checked(usize::from(*length))?;
        packed = rest;
        Some(key)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp091::{OwnedTable, OwnedValue};

    #[test]
    fn keys_are_strings_from_cc_and_bcc() {
        let text = |text: &str| OwnedValue::LongStr(text.as_bytes().to_vec());
        let mut headers = OwnedTable::new();
        headers
            .put(
                "CC",
                OwnedValue::Array(vec![text("a"), OwnedValue::I64(1), text("")]),
            )
            .put(
                "BCC",
                OwnedValue::Array(vec![text(&"x".repeat(256)), text("b.c")]),
            );
        let bytes = headers.to_bytes();
        let packed = from_headers(Table::parse(&bytes).unwrap()).unwrap();
        assert_eq!(keys(&packed).collect::<Vec<_>>(), [&b"a"[..], b"", b"b.c"]);
        assert_eq!(keys(&[]).count(), 0);
    }

    #[test]
    fn non_array_header_is_refused() {
        let mut headers = OwnedTable::new();
        headers.put("BCC", OwnedValue::LongStr(b"a".to_vec()));
        let refusal = from_headers(Table::parse(&headers.to_bytes()).unwrap()).unwrap_err();
        let text = r#"invalid message: {unacceptable_type_in_header,"BCC",longstr}"#;
        assert_eq!((refusal.code, &*refusal.text), (406, text));
    }
}
