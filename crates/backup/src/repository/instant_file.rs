//! The encoding of an instant file.
//!
//! ```text
//! "WARRENIN" version (4) checksum (32) predecessor's checksum (32) hash of each part (32) head
//! ```
//!
//! The *head* is the start of the instant's bytes, and the parts continue it. All hashes are BLAKE3.
//! The checksum covers the file's path and everything after the checksum.

use super::{ChainId, FileKind, FilePath, InstantName, RepositoryError};

pub(super) type Hash = [u8; 32];

/// The predecessor of a chain's first instant.
pub(super) const NO_PREDECESSOR: Hash = [0; 32];
const MAGIC: &[u8] = b"WARRENIN";
const VERSION: u32 = 1;

#[derive(Debug, Default)]
pub(super) struct InstantFile {
    pub(super) predecessor: Hash,
    pub(super) part_hashes: Vec<Hash>,
    pub(super) head: Vec<u8>,
}

impl InstantFile {
    /// Returns the length that [`Self::encode`] produces.
    pub(super) fn encoded_bytes(&self) -> u64 {
        let hashes = (2 + self.part_hashes.len()) * size_of::<Hash>();
        (MAGIC.len() + size_of_val(&VERSION) + hashes + self.head.len()) as u64
    }

    /// Returns the file's checksum and its contents.
    pub(super) fn encode(&self, path: &FilePath) -> (Hash, Vec<u8>) {
        let hashes = self.part_hashes.as_flattened();
        let body = [&self.predecessor[..], hashes, &self.head].concat();
        let checksum = checksum(path, &body);
        let bytes = [MAGIC, &VERSION.to_le_bytes(), &checksum, &body].concat();
        (checksum, bytes)
    }

    /// Verifies a file, and returns its checksum and its fields.
    pub(super) fn decode(
        chain: &ChainId,
        name: InstantName,
        bytes: &[u8],
    ) -> Result<(Hash, Self), RepositoryError> {
        let path = chain.file(FileKind::Instant(name));
        let damaged = |cause: &str| RepositoryError::Damaged(path.clone(), cause.to_owned());
        let (version, rest) = bytes
            .strip_prefix(MAGIC)
            .and_then(<[u8]>::split_first_chunk)
            .ok_or_else(|| damaged("it is not an instant file"))?;
        let version = u32::from_le_bytes(*version);
        if version != VERSION {
            let cause = format!(
                "has format {version}, but this release reads format {VERSION}; use a newer release"
            );
            return Err(RepositoryError::Incompatible(path, cause));
        }
        let parse = || {
            let (stated, body): (&Hash, _) = rest.split_first_chunk()?;
            let (predecessor, rest) = body.split_first_chunk()?;
            let (hashes, head) = rest.split_at_checked(name.part_count as usize * 32)?;
            let file = Self {
                predecessor: *predecessor,
                part_hashes: hashes.as_chunks().0.to_vec(),
                head: head.to_vec(),
            };
            (*stated == checksum(&path, body)).then_some((*stated, file))
        };
        parse().ok_or_else(|| damaged("its checksum is wrong"))
    }
}

fn checksum(path: &FilePath, body: &[u8]) -> Hash {
    let mut hasher = blake3::Hasher::new();
    hasher.update(format!("{path}\n").as_bytes()).update(body);
    hasher.finalize().into()
}
