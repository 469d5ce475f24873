//! Reads text one line at a time, from a pipe or from a file that may not fit in memory.

use std::io::{BufRead, BufReader, Error, Read, Result};

use encoding_rs_io::DecodeReaderBytesBuilder;

use crate::{BYTE_ORDER_MARK, BYTES_MAX, malformed};

/// Reads the first line, if any, without waiting for the writer to close its pipe.
///
/// # Errors
/// If the input is unreadable or is not text.
pub fn first_line(input: impl Read) -> Result<Option<String>> {
    lines(input).next().transpose()
}

/// Returns the lines without their endings, and without the byte order marks of joined files.
pub fn lines(input: impl Read) -> impl Iterator<Item = Result<String>> {
    // The decoder would replace invalid UTF-8, which must be an error.
    let decoded = DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .build(input);
    let mut input = BufReader::new(decoded);
    (1..).map_while(move |number| read_line(&mut input, number).transpose())
}

fn read_line(input: impl BufRead, number: usize) -> Result<Option<String>> {
    let (mut input, mut bytes) = (input.take(BYTES_MAX), Vec::new());
    input.read_until(b'\n', &mut bytes)?;
    if input.limit() == 0 {
        return Err(Error::other(format!(
            "line {number} is longer than {BYTES_MAX} bytes"
        )));
    }
    let text = str::from_utf8(&bytes)
        .ok()
        .filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| malformed(number))?;
    let line = text.trim_start_matches(BYTE_ORDER_MARK);
    Ok((!line.is_empty()).then(|| line.trim_end_matches(['\r', '\n']).to_owned()))
}
