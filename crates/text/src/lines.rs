//! Reads text one line at a time, from a pipe or from a file that may not fit in memory.

use std::io::{BufRead, Cursor, Error, Read as _, Result};

use encoding_rs::{Encoding, UTF_8, UTF_16LE};

use crate::{BYTE_ORDER_MARK, BYTES_MAX, detect, malformed};

/// Reads the first line, if any, without waiting for the writer to close its pipe.
///
/// # Errors
/// If the input is unreadable or is not text.
pub fn first_line(input: impl BufRead) -> Result<Option<String>> {
    lines(input)?.next().transpose()
}

/// Returns the lines without their endings, and without the byte order marks of joined files.
///
/// # Errors
/// If the start of the input is unreadable.
pub fn lines(mut input: impl BufRead) -> Result<impl Iterator<Item = Result<String>>> {
    let mut start = Vec::new();
    input.by_ref().take(2).read_until(b'\n', &mut start)?;
    let encoding = detect(&start);
    let mut input = Cursor::new(start).chain(input);
    Ok((1..).map_while(move |number| read_line(&mut input, encoding, number).transpose()))
}

fn read_line(
    input: impl BufRead,
    encoding: &'static Encoding,
    number: usize,
) -> Result<Option<String>> {
    let (mut input, mut bytes) = (input.take(BYTES_MAX), Vec::new());
    while input.read_until(b'\n', &mut bytes)? > 0 && encoding != UTF_8 {
        // In UTF-16 this byte is half of a code unit, which need not be a newline.
        let missing = bytes.len() as u64 % 2;
        input.by_ref().take(missing).read_to_end(&mut bytes)?;
        if bytes.ends_with(if encoding == UTF_16LE {
            b"\n\0"
        } else {
            b"\0\n"
        }) {
            break;
        }
    }
    if input.limit() == 0 {
        return Err(Error::other(format!(
            "line {number} is longer than {BYTES_MAX} bytes"
        )));
    }
    let text = encoding
        .decode_without_bom_handling_and_without_replacement(&bytes)
        .ok_or_else(|| malformed(number))?;
    let line = text.trim_start_matches(BYTE_ORDER_MARK);
    Ok((!line.is_empty()).then(|| line.trim_end_matches(['\r', '\n']).to_owned()))
}
