//! A backup as one sequence of bytes, which can be written to a pipe without temporary files.
//!
//! ```text
//! archive  "warren-backup-archive-1\n" piece*
//! piece    length of the name (1) name size (4) bytes
//! ```
//!
//! A file is the concatenation of the pieces with its name. The manifest is the last piece. A piece
//! without a name discards all earlier ones, so that a backup can start over.
//!
//! Cost: a reader keeps 16 bytes for each piece, which usually has 1 MiB.

use super::ReadError;
use super::file_name::FileName;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek as _, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// The first bytes of an archive.
pub const ARCHIVE_MAGIC: &[u8] = b"warren-backup-archive-1\n";

/// Writes the pieces of an archive.
pub struct ArchiveWriter {
    output: File,
    is_started: bool,
}

impl ArchiveWriter {
    /// Writes nothing until there is a piece. `output` may be a pipe.
    pub fn new(output: File) -> Self {
        Self {
            output,
            is_started: false,
        }
    }

    /// Appends `bytes` to the file `name`.
    pub(super) fn append(&mut self, name: FileName, bytes: &[u8]) -> io::Result<()> {
        self.write_piece(&name.to_string(), bytes)
    }

    /// Marks all pieces so far as discarded.
    pub(super) fn discard(&mut self) -> io::Result<()> {
        self.write_piece("", &[])
    }

    /// Makes the pieces durable, if the output is a file.
    pub(super) fn sync(&self) -> io::Result<()> {
        match self.output.metadata()?.is_file() {
            true => self.output.sync_all(),
            false => Ok(()),
        }
    }

    fn write_piece(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if !std::mem::replace(&mut self.is_started, true) {
            self.output.write_all(ARCHIVE_MAGIC)?;
        }
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        let header = [&[name.len() as u8], name.as_bytes(), &length.to_le_bytes()].concat();
        self.output.write_all(&header)?;
        self.output.write_all(bytes)
    }
}

type Pieces = BTreeMap<FileName, Vec<Range<u64>>>;

/// An archive in a regular file, and the locations of its pieces.
#[derive(Debug)]
pub(super) struct Archive {
    file: File,
    pieces: Pieces,
}

impl Archive {
    /// Locates the pieces. `path` names the archive in errors.
    pub(super) fn open(file: File, path: &Path) -> Result<Self, ReadError> {
        let path = path.to_owned();
        match locate_pieces(&file) {
            Ok(pieces) => Ok(Self { file, pieces }),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(ReadError::Damaged(
                path,
                "the archive is truncated".to_owned(),
            )),
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                Err(ReadError::Damaged(path, error.to_string()))
            }
            Err(error) => Err(ReadError::Io(path, error)),
        }
    }

    /// Returns the size of a file, or `None` if the archive lacks it.
    pub(super) fn size(&self, name: FileName) -> Option<u64> {
        let pieces = self.pieces.get(&name)?;
        Some(pieces.iter().map(|piece| piece.end - piece.start).sum())
    }

    /// Returns a reader of a file. Readers are independent of each other.
    pub(super) fn reader(&self, name: FileName) -> impl Read {
        PieceReader {
            file: &self.file,
            current: 0..0,
            rest: self.pieces.get(&name).map_or(&[], Vec::as_slice),
        }
    }
}

fn locate_pieces(file: &File) -> io::Result<Pieces> {
    let invalid = |cause: &str| io::Error::new(ErrorKind::InvalidData, cause);
    let (mut input, mut pieces) = (BufReader::new(file), Pieces::new());
    if read_array::<{ ARCHIVE_MAGIC.len() }>(&mut input)? != ARCHIVE_MAGIC {
        return Err(invalid(
            "it is neither a backup's directory nor an uncompressed archive",
        ));
    }
    while !pieces.contains_key(&FileName::Manifest) {
        let [name_length] = read_array(&mut input)?;
        let mut name = vec![0; name_length.into()];
        input.read_exact(&mut name)?;
        let length = u32::from_le_bytes(read_array(&mut input)?);
        let start = input.stream_position()?;
        input.seek_relative(length.into())?;
        if name.is_empty() {
            pieces.clear();
            continue;
        }
        let name = FileName::parse(&String::from_utf8_lossy(&name))
            .ok_or_else(|| invalid("a piece has an invalid name"))?;
        pieces
            .entry(name)
            .or_default()
            .push(start..start + u64::from(length));
    }
    match file.metadata()?.len().checked_sub(input.stream_position()?) {
        Some(0) => Ok(pieces),
        Some(_) => Err(invalid("other data follows the end of the archive")),
        None => Err(ErrorKind::UnexpectedEof.into()),
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map(|()| bytes)
}

struct PieceReader<'a> {
    file: &'a File,
    current: Range<u64>,
    rest: &'a [Range<u64>],
}

impl Read for PieceReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.rest.split_off_first() {
                Some(next) => self.current = next.clone(),
                None => return Ok(0),
            }
        }
        let wanted = buffer
            .len()
            .min((self.current.end - self.current.start) as usize);
        let length = self
            .file
            .read_at(&mut buffer[..wanted], self.current.start)?;
        self.current.start += length as u64;
        Ok(length)
    }
}
