//! Finds and hides the server name in a ClientHello (RFC 8446, section 4.1.2). The functions accept
//! any bytes, and leave validation to rustls.

use rustls::pki_types::ServerName;
use std::ops::Range;

const CLIENT_HELLO: u8 = 1;
/// The offset of the session id, after the message header, the version and the random value.
const SESSION_ID_OFFSET: usize = 4 + 2 + 32;
const SERVER_NAME_TYPE: [u8; 2] = [0, 0];
/// An extension type from the range for private use.
const PRIVATE_TYPE: [u8; 2] = [0xff, 0x57];

/// Returns the length of the first handshake message, including its header.
pub fn message_length(bytes: &[u8]) -> Option<usize> {
    Some(vector(bytes, 1, 3)?.end)
}

/// Returns whether the message is a ClientHello with one server name that rustls would refuse.
pub fn has_invalid_name(message: &[u8]) -> bool {
    server_name(message).is_some_and(|name| ServerName::try_from(name).is_err())
}

fn server_name(message: &[u8]) -> Option<&[u8]> {
    let mut offsets = extension_offsets(message)?.into_iter();
    let offset = offsets.find(|&offset| message[offset..].starts_with(&SERVER_NAME_TYPE))?;
    let data = message.get(vector(message, offset + 2, 2)?)?;
    let (list, name) = (vector(data, 0, 2)?, vector(data, 3, 2)?);
    let is_one_host_name = data[2] == 0 && list.end == data.len() && name.end == data.len();
    (is_one_host_name && !name.is_empty()).then(|| &data[name])
}

/// Exchanges the server name's extension type and the private one, if `bytes` begins with a
/// ClientHello. The hello may be truncated, as for a PSK binder, or followed by other messages.
///
/// The offsets do not depend on the types, so a second call restores any input.
pub fn swap_name_type(bytes: &mut [u8]) {
    for offset in extension_offsets(bytes).unwrap_or_default() {
        let extension_type = &mut bytes[offset..offset + 2];
        if *extension_type == SERVER_NAME_TYPE {
            extension_type.copy_from_slice(&PRIVATE_TYPE);
        } else if *extension_type == PRIVATE_TYPE {
            extension_type.copy_from_slice(&SERVER_NAME_TYPE);
        }
    }
}

/// Returns the offset of each extension whose type and length are present.
fn extension_offsets(bytes: &[u8]) -> Option<Vec<usize>> {
    if bytes.first() != Some(&CLIENT_HELLO) {
        return None;
    }
    let hello = bytes.get(..message_length(bytes)?).unwrap_or(bytes);
    let session_id = vector(hello, SESSION_ID_OFFSET, 1)?;
    let cipher_suites = vector(hello, session_id.end, 2)?;
    let compression_methods = vector(hello, cipher_suites.end, 1)?;
    let mut offset = vector(hello, compression_methods.end, 2)?.start;
    let mut offsets = Vec::new();
    while let Some(data) = vector(hello, offset + 2, 2) {
        offsets.push(offset);
        offset = data.end;
    }
    Some(offsets)
}

/// Returns the range that a length prefix of `width` bytes announces. It may extend past `bytes`.
fn vector(bytes: &[u8], offset: usize, width: usize) -> Option<Range<usize>> {
    let start = offset + width;
    let prefix = bytes.get(offset..start)?.iter();
    let length = prefix.fold(0, |length, &byte| (length << 8) | usize::from(byte));
    Some(start..start + length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prefixed(bytes: &[u8]) -> Vec<u8> {
        [&(bytes.len() as u16).to_be_bytes(), bytes].concat()
    }

    /// Returns a hello with a server name and an empty extension of the private type.
    fn hello(name: &str) -> Vec<u8> {
        let list = prefixed(&[vec![0], prefixed(name.as_bytes())].concat());
        let extensions = [
            &SERVER_NAME_TYPE[..],
            &prefixed(&list),
            &PRIVATE_TYPE,
            &[0, 0],
        ]
        .concat();
        let body = [
            &[3; 34][..],
            &[0, 0, 2, 0x13, 1, 1, 0],
            &prefixed(&extensions),
        ]
        .concat();
        [vec![CLIENT_HELLO, 0], prefixed(&body)].concat()
    }

    #[test]
    fn only_invalid_names_are_hidden() {
        assert!(has_invalid_name(&hello("vhost:/")));
        for name in ["localhost", "127.0.0.1", "::1", ""] {
            assert!(!has_invalid_name(&hello(name)), "{name}");
        }
    }

    #[test]
    fn second_swap_restores_damaged_and_truncated_hellos() {
        let intact = hello("vhost:/");
        for (offset, byte) in (0..intact.len()).flat_map(|at| [0, 1, 7, 0xff].map(|b| (at, b))) {
            let mut damaged = intact.clone();
            damaged[offset] = byte;
            for length in 0..=damaged.len() {
                let mut bytes = damaged[..length].to_vec();
                let is_hidden = has_invalid_name(&bytes);
                swap_name_type(&mut bytes);
                assert!(!is_hidden || bytes != damaged[..length]);
                swap_name_type(&mut bytes);
                assert_eq!(bytes, damaged[..length]);
            }
        }
    }

    #[test]
    fn swap_leaves_later_messages_unchanged() {
        let mut bytes = [hello("vhost:/"), vec![0; 8]].concat();
        swap_name_type(&mut bytes);
        assert!(bytes.ends_with(&[0; 8]));
    }
}
