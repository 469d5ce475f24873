//! Helpers for the harnesses of file-based engines: copying a directory as a killed process would
//! leave it, and corrupting records.

use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;

use crate::record::{self, Address, HEADER_BYTES};

/// Recursively copies a directory that is in use, and starts over if a file is created, removed or
/// renamed meanwhile.
///
/// Files are copied in ascending order of `rank`. A file that describes other files must be copied
/// before them.
pub fn copy_in_use(from: &Path, to: &Path, rank: fn(&str) -> u32) {
    while let Err(error) = copy(from, to, rank) {
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
        std::fs::remove_dir_all(to).unwrap();
    }
}

fn copy(from: &Path, to: &Path, rank: fn(&str) -> u32) -> std::io::Result<()> {
    std::fs::create_dir(to)?;
    let list = || -> std::io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(from)? {
            names.push(entry?.file_name().into_string().unwrap());
        }
        names.sort_by_key(|name| (rank(name), name.clone()));
        Ok(names)
    };
    let names = list()?;
    for name in &names {
        if from.join(name).is_dir() {
            copy(&from.join(name), &to.join(name), rank)?;
        } else {
            std::fs::copy(from.join(name), to.join(name))?;
        }
    }
    // A file that was renamed during the copy may contain a mix of two files' bytes, and a copied
    // file may describe one that was created after the listing.
    if list()? != names {
        return Err(ErrorKind::NotFound.into());
    }
    Ok(())
}

/// Flips a bit in byte `at` of every stored copy of a record in the directory.
pub fn corrupt_record_in(dir: &Path, address: Address<'_>, at: usize) {
    let mut flipped = 0;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let ends = HEADER_BYTES..=bytes.len();
        let offsets: Vec<usize> = ends
            .map(|end| end - HEADER_BYTES)
            .filter(|begin| is_record(&bytes[*begin..], address))
            .collect();
        for offset in &offsets {
            bytes[offset + at] ^= 0x10;
        }
        if !offsets.is_empty() {
            std::fs::write(&path, bytes).unwrap();
        }
        flipped += offsets.len();
    }
    assert!(flipped > 0, "{address:?} was not found in any file");
}

fn is_record(bytes: &[u8], address: Address<'_>) -> bool {
    let length = u32::from_le_bytes(bytes[1..5].try_into().unwrap()) as usize;
    let Some(stored) = bytes.get(..HEADER_BYTES.saturating_add(length)) else {
        return false;
    };
    bytes[0] == record::VERSION && record::decode(address, Bytes::copy_from_slice(stored)).is_ok()
}
