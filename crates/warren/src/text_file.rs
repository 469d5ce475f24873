//! Reads the text files that operators write.

use encoding_rs::UTF_8;
use std::fs::File;
use std::io::{Error, Read as _, Result};
use std::path::Path;

/// Reads a file of at most `bytes_max` in UTF-8, or in UTF-16 with a byte order mark, as PowerShell
/// writes it.
pub(crate) fn read(path: &Path, bytes_max: u64) -> Result<String> {
    let mut bytes = Vec::new();
    (File::open(path)?.take(bytes_max + 1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(Error::other(format!(
            "the file is larger than {bytes_max} bytes"
        )));
    }
    let (text, _, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed {
        return Err(Error::other("the file is not valid UTF-8 or UTF-16"));
    }
    Ok(text.into_owned())
}
