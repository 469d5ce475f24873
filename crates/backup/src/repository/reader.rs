//! Reads the instants of a chain in the two passes of an extraction, and verifies every byte.
//!
//! Cost: [`DOWNLOADS_MAX`] files in memory, and 32 bytes for each part of the chain.

use super::instant_file::{Hash, InstantFile, NO_PREDECESSOR};
use super::{ChainId, FileKind, InstantName, InstantRef, RepositoryError, Store};
use std::collections::VecDeque;

/// The number of files that are fetched at a time.
const DOWNLOADS_MAX: usize = 8;

/// Reads a chain up to one instant.
pub struct ChainReader<'a> {
    store: &'a dyn Store,
    target: InstantRef<'a>,
    /// The instants that the first pass has verified, with the hashes of their parts.
    verified: Vec<(InstantName, Vec<Hash>)>,
    position: usize,
}

/// A file of the second pass.
enum Piece {
    Head(InstantName),
    Part(u32, Hash),
}

impl<'a> ChainReader<'a> {
    /// Prepares to read `target` and its predecessors.
    pub fn new(store: &'a dyn Store, target: InstantRef<'a>) -> Self {
        Self {
            store,
            target,
            verified: Vec::new(),
            position: 0,
        }
    }

    /// Returns the sequence number of the instant that was being read when a pass failed.
    pub fn position(&self) -> usize {
        self.position
    }

    /// The first pass. Gives `visit` the sequence number and the bytes of each instant, a piece at a
    /// time, until it returns true for that instant.
    pub fn read_starts<E: From<RepositoryError>>(
        &mut self,
        mut visit: impl FnMut(usize, &[u8]) -> Result<bool, E>,
    ) -> Result<(), E> {
        let (store, chain) = (self.store, self.target.chain);
        let (id, mut predecessor) = (chain.id(), NO_PREDECESSOR);
        let fetch = |sequence| {
            let name = chain.instant(sequence)?;
            Ok::<_, RepositoryError>((name, read_instant(store, id, name)?))
        };
        prefetch(0..=self.target.name.sequence, fetch, |fetched| {
            self.position = self.verified.len();
            let (name, (checksum, file)) = fetched?;
            let damaged = |cause: &str| {
                RepositoryError::Damaged(id.file(FileKind::Instant(name)), cause.to_owned())
            };
            if std::mem::replace(&mut predecessor, checksum) != file.predecessor {
                return Err(damaged("it does not continue the instant before it").into());
            }
            let mut parts = name.parts().zip(&file.part_hashes);
            let mut is_done = visit(name.sequence, &file.head)?;
            while !is_done {
                let (number, hash) = parts.next().ok_or_else(|| damaged("it ends early"))?;
                is_done = visit(name.sequence, &read_part(store, id, number, hash)?)?;
            }
            self.verified.push((name, file.part_hashes));
            Ok(())
        })
    }

    /// The second pass. Gives `visit` all bytes of the instants in `sequences`, which must ascend.
    pub fn read_whole<E: From<RepositoryError>>(
        &mut self,
        sequences: &[usize],
        mut visit: impl FnMut(usize, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (store, id) = (self.store, self.target.chain.id());
        let pieces = sequences.iter().flat_map(|&sequence| {
            let (name, hashes) = &self.verified[sequence];
            let parts = name.parts().zip(hashes);
            std::iter::once(Piece::Head(*name))
                .chain(parts.map(|(number, hash)| Piece::Part(number, *hash)))
                .map(move |piece| (sequence, piece))
        });
        let fetch = |(sequence, piece)| {
            let bytes = match piece {
                Piece::Head(name) => read_instant(store, id, name).map(|(_, file)| file.head),
                Piece::Part(number, hash) => read_part(store, id, number, &hash),
            };
            (sequence, bytes)
        };
        prefetch(pieces, fetch, |(sequence, bytes)| {
            self.position = sequence;
            visit(sequence, &bytes?)
        })
    }
}

/// Checks that an instant's own file is intact, and has a format and a key that can be read.
pub fn check_instant(store: &dyn Store, instant: InstantRef<'_>) -> Result<(), RepositoryError> {
    read_instant(store, instant.chain.id(), instant.name).map(drop)
}

fn read_instant(
    store: &dyn Store,
    chain: &ChainId,
    name: InstantName,
) -> Result<(Hash, InstantFile), RepositoryError> {
    let bytes = store.get(&chain.file(FileKind::Instant(name)))?;
    InstantFile::decode(chain, name, &bytes)
}

fn read_part(
    store: &dyn Store,
    chain: &ChainId,
    number: u32,
    hash: &Hash,
) -> Result<Vec<u8>, RepositoryError> {
    let path = chain.file(FileKind::Part(number));
    let bytes = store.get(&path)?;
    if blake3::hash(&bytes) != *hash {
        let cause = "its checksum is wrong".to_owned();
        return Err(RepositoryError::Damaged(path, cause));
    }
    Ok(bytes)
}

/// Calls `fetch` for several items at a time, and `visit` with the results in order.
fn prefetch<I: Send, T: Send, E>(
    mut items: impl Iterator<Item = I>,
    fetch: impl Fn(I) -> T + Sync,
    mut visit: impl FnMut(T) -> Result<(), E>,
) -> Result<(), E> {
    let fetch = &fetch;
    std::thread::scope(|scope| {
        let mut running = VecDeque::new();
        loop {
            let next = items.by_ref().take(DOWNLOADS_MAX - running.len());
            running.extend(next.map(|item| scope.spawn(move || fetch(item))));
            match running.pop_front().map(|download| download.join()) {
                Some(Ok(fetched)) => visit(fetched)?,
                Some(Err(panic)) => std::panic::resume_unwind(panic),
                None => return Ok(()),
            }
        }
    })
}
