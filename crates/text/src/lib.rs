//! Reads the text that people edit, for the server and `warrenctl`: configuration, definitions,
//! messages, secrets and PEM files.
//!
//! Text may be in UTF-8 or, as PowerShell writes it, in UTF-16 with a byte order mark.
//! An error names the line but never quotes it, because it may hold a secret.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod lines;

use std::borrow::Cow;
use std::fs::File;
use std::io::{Error, ErrorKind, Read, Result};
use std::path::Path;

use encoding_rs::UTF_8;

pub use lines::{first_line, lines};

/// The limit for input that has no lower one of its own.
const BYTES_MAX: u64 = 1 << 30;
/// A bundle of all public CAs has about 250 kB.
const PEM_BYTES_MAX: u64 = 16 << 20;
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Reads a file.
///
/// # Errors
/// If the file is unreadable, is not text or exceeds 1 GiB.
pub fn read_file(path: &Path) -> Result<String> {
    read_file_up_to(path, BYTES_MAX)
}

/// Reads a file of at most `bytes_max`.
///
/// # Errors
/// If the file is unreadable, is not text or is too large.
pub fn read_file_up_to(path: &Path, bytes_max: u64) -> Result<String> {
    decode(&read_bytes(File::open(path)?, bytes_max)?).map(Cow::into_owned)
}

/// Reads standard input to its end.
///
/// # Errors
/// If the input is unreadable, is not text or exceeds 1 GiB.
pub fn read_stdin() -> Result<String> {
    decode(&read_bytes(std::io::stdin(), BYTES_MAX)?).map(Cow::into_owned)
}

/// Reads a file whose comments may be in any encoding. Invalid bytes become replacement characters.
///
/// # Errors
/// If the file is unreadable or too large.
pub fn read_file_lossy(path: &Path, bytes_max: u64) -> Result<String> {
    let bytes = read_bytes(File::open(path)?, bytes_max)?;
    Ok(UTF_8.decode(&bytes).0.into_owned())
}

/// Reads a file of certificates or keys, in the form that PEM parsers expect.
///
/// # Errors
/// If the file is unreadable or too large.
pub fn read_pem(path: &Path) -> Result<String> {
    Ok(normalize_pem(&read_file_lossy(path, PEM_BYTES_MAX)?))
}

/// Decodes text, and drops its byte order mark.
///
/// # Errors
/// If the bytes are malformed or contain NUL, which would silently become part of a secret.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') {
        let valid = text.split([char::REPLACEMENT_CHARACTER, '\0']).next();
        return Err(malformed(valid.unwrap_or_default().split('\n').count()));
    }
    Ok(text)
}

/// Parsers skip a section whose first line is indented, as in a copy from YAML, or follows a byte
/// order mark, as in a bundle that `cat` has joined.
fn normalize_pem(text: &str) -> String {
    let text = text
        .replace(BYTE_ORDER_MARK, "")
        .replace("----------BEGIN", "-----\n-----BEGIN");
    let lines = text.split(['\r', '\n']).map(str::trim);
    lines
        .filter(|line| !line.is_empty())
        .flat_map(|line| [line, "\n"])
        .collect()
}

fn read_bytes(input: impl Read, bytes_max: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(Error::other(format!(
            "the file is larger than {bytes_max} bytes"
        )));
    }
    Ok(bytes)
}

fn malformed(line: usize) -> Error {
    let reason = format!("not valid UTF-8, or UTF-16 with a byte order mark, at line {line}");
    Error::new(ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_text_and_lines() {
        // In UTF-16, these characters contain the bytes of a newline at an odd offset.
        let second = "\u{100}\u{a05}\u{100}\u{1f407}";
        let text = format!("s\u{e4}\r\n\n{second}");
        let marked = format!("\u{feff}{text}");
        let utf16 = |order: fn(u16) -> [u8; 2]| -> Vec<u8> {
            marked.encode_utf16().flat_map(order).collect()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(decode(&bytes).unwrap(), text);
            let all: Result<Vec<_>> = lines(&bytes[..]).collect();
            assert_eq!(all.unwrap(), ["s\u{e4}", "", second]);
        }
    }

    #[test]
    fn utf16_without_byte_order_mark_is_refused() {
        for bytes in [b"p\0w\0\n\0", b"\0p\0w\0\n"] {
            for error in [
                decode(bytes).unwrap_err(),
                first_line(&bytes[..]).unwrap_err(),
            ] {
                assert!(error.to_string().ends_with("byte order mark, at line 1"));
            }
        }
    }

    #[test]
    fn invalid_or_truncated_character_names_its_line() {
        for bytes in [b"a\n\xe4\nb".as_slice(), b"a\n\xc3", b"\xef\xbb\xbf\n\xe4"] {
            assert!(decode(bytes).unwrap_err().to_string().ends_with("line 2"));
            let error = lines(bytes).find_map(Result::err).unwrap();
            assert!(error.to_string().ends_with("line 2"));
        }
        assert!(decode(b"\xff\xfe\n\0a").is_err());
    }

    #[test]
    fn first_line_does_not_wait_for_more_input() {
        for start in [b"\xef\xbb\xbfs\r\n".as_slice(), b"\xff\xfes\0\n\0"] {
            let mut later = b"t".as_slice();
            assert_eq!(first_line(start.chain(&mut later)).unwrap().unwrap(), "s");
            assert_eq!(later, b"t");
        }
        assert_eq!(first_line(std::io::empty()).unwrap(), None);
    }

    #[test]
    fn pem_sections_survive_indentation_and_concatenation() {
        let pasted = "\u{feff}-----BEGIN A-----\r\n  YQ== \r\n\r\n  -----END A-----";
        let clean = "-----BEGIN A-----\nYQ==\n-----END A-----\n";
        assert_eq!(normalize_pem(&pasted.repeat(2)), clean.repeat(2));
    }
}
