//! Reads text input in UTF-8, with or without a byte-order mark, or in UTF-16 with one, as
//! PowerShell writes it.

use std::io::{self, BufRead, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};

/// Reads and decodes a file.
pub fn read_file(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Reads and decodes standard input to its end.
pub fn read_stdin() -> io::Result<String> {
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    decode(&bytes)
}

/// Reads the first line, if any. For UTF-8 input, this does not wait for the writer to close the
/// pipe.
pub fn first_line(mut input: impl BufRead) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    input.read_until(b'\n', &mut bytes)?;
    // In UTF-16 the newline byte is only half of a code unit, so read everything before decoding.
    if Encoding::for_bom(&bytes).is_some_and(|(encoding, _)| encoding != UTF_8) {
        input.read_to_end(&mut bytes)?;
    }
    let text = decode(&bytes)?;
    Ok(text
        .lines()
        .next()
        .map(|line| line.trim_end_matches('\r').to_owned()))
}

fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, had_errors) = UTF_8.decode(bytes);
    if had_errors {
        let valid = text
            .chars()
            .take_while(|c| *c != char::REPLACEMENT_CHARACTER);
        let line = valid.filter(|c| *c == '\n').count() + 1;
        let reason = format!("not valid UTF-8 or UTF-16 text at line {line}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn first_line_strips_bom_and_line_ending() {
        for bytes in [
            b"s".as_slice(),
            b"\xef\xbb\xbfs\r\nt",
            b"\xff\xfes\0\r\0\n\0t\0",
        ] {
            assert_eq!(first_line(bytes).unwrap().unwrap(), "s");
        }
        assert_eq!(first_line(io::empty()).unwrap(), None);
    }

    #[test]
    fn decode_strips_byte_order_mark() {
        for bytes in [
            b"s\xc3\xa4".as_slice(),
            b"\xef\xbb\xbfs\xc3\xa4",
            b"\xff\xfes\0\xe4\0",
            b"\xfe\xff\0s\0\xe4",
        ] {
            assert_eq!(decode(bytes).unwrap(), "s\u{e4}");
        }
        assert!(decode(b"s\xe4").is_err());
    }

    #[test]
    fn invalid_or_truncated_character_names_its_line() {
        for bytes in [b"a\n\xe4\nb".as_slice(), b"a\n\xc3", b"\xff\xfe\n\0a"] {
            assert!(decode(bytes).unwrap_err().to_string().ends_with("line 2"));
        }
    }
}
