//! Reads the files of a backup, and compares them with the manifest.

use super::ReadError;
use super::archive::Archive;
use super::file_name::FileName;
use super::manifest::{FileSummary, Manifest};
use crate::definitions::{RowSink, read_rows};
use crate::{Frame, FrameDecoder, List, Row, Scope};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

const READ_BYTES: u64 = 256 << 10;
/// A manifest takes about 150 bytes for each file and for each missing queue.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;

/// A backup whose manifest is intact.
#[derive(Debug)]
pub struct Backup {
    files: Files,
    manifest: Manifest,
}

/// The files of a directory or of an archive.
#[derive(Debug)]
struct Files {
    path: PathBuf,
    archive: Option<Archive>,
}

impl Backup {
    /// Reads the manifest, and checks that each file has its size. [`Self::verify`] checks the rest.
    pub fn open(directory: &Path) -> Result<Self, ReadError> {
        let (path, archive) = (directory.to_owned(), None);
        Self::from_files(Files { path, archive })
    }

    /// Like [`Self::open`], for an archive that starts at the current position of a regular file.
    /// `path` names it in errors.
    pub fn open_archive(file: File, path: &Path) -> Result<Self, ReadError> {
        let (path, archive) = (path.to_owned(), Some(Archive::open(file, path)?));
        Self::from_files(Files { path, archive })
    }

    fn from_files(files: Files) -> Result<Self, ReadError> {
        let path = FileName::Manifest.path(&files.path);
        if files.size(FileName::Manifest)? > MANIFEST_BYTES_MAX {
            return Err(ReadError::Damaged(
                path,
                "it is too large for a manifest".to_owned(),
            ));
        }
        let mut bytes = Vec::new();
        files
            .open(FileName::Manifest)?
            .read_to_end(&mut bytes)
            .map_err(|error| ReadError::Io(path.clone(), error))?;
        let backup = Self {
            files,
            manifest: Manifest::parse(&bytes, &path)?,
        };
        for (name, file) in &backup.manifest.files {
            let size = backup.files.size(*name)?;
            if size != file.bytes {
                return Err(backup.damaged(
                    *name,
                    format!("it has {size} bytes instead of {}", file.bytes),
                ));
            }
        }
        Ok(backup)
    }

    /// Returns the manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Passes each definition in `scope` to `visit`.
    pub fn read_definitions<E: From<ReadError>>(
        &self,
        scope: &Scope,
        visit: &mut dyn FnMut(List, Row) -> Result<(), E>,
    ) -> Result<(), E> {
        const NAME: FileName = FileName::Definitions;
        // Rows have no checksums of their own.
        self.read_file::<ReadError>(NAME, &mut |_| Ok(()))?;
        let read = |visit: RowSink<'_, E>| {
            read_rows(self.files.open(NAME)?, visit).map_err(|error| self.damaged(NAME, error))?
        };
        scope.select(read, visit)
    }

    /// Passes the `Message` frames of a section to `visit`, in order.
    pub fn read_section<E: From<ReadError>>(
        &self,
        section: u32,
        visit: &mut dyn FnMut(Frame) -> Result<(), E>,
    ) -> Result<(), E> {
        self.read_frames(FileName::Messages(section), visit)
    }

    /// Passes the `Keys` and `Tracking` frames to `visit`.
    pub fn read_state<E: From<ReadError>>(
        &self,
        visit: &mut dyn FnMut(Frame) -> Result<(), E>,
    ) -> Result<(), E> {
        match self.manifest.files.contains_key(&FileName::State) {
            true => self.read_frames(FileName::State, visit),
            false => Ok(()),
        }
    }

    pub(super) fn content_files(&self) -> impl Iterator<Item = FileName> {
        self.manifest
            .files
            .range(FileName::Messages(0)..)
            .map(|(name, _)| *name)
    }

    pub(super) fn read_frames<E: From<ReadError>>(
        &self,
        name: FileName,
        visit: &mut dyn FnMut(Frame) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut decoder, damaged) = (FrameDecoder::default(), |error| self.damaged(name, error));
        self.read_file::<E>(name, &mut |bytes| {
            decoder.push(bytes);
            while let Some(frame) = decoder.next_frame().map_err(damaged)? {
                visit(frame)?;
            }
            Ok(())
        })?;
        Ok(decoder.finish().map_err(damaged)?)
    }

    /// Passes a file to `visit` in pieces, and then checks its checksum.
    fn read_file<E: From<ReadError>>(
        &self,
        name: FileName,
        visit: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut file, mut hash, mut piece) =
            (self.files.open(name)?, blake3::Hasher::new(), Vec::new());
        let unreadable = |error| ReadError::Io(name.path(&self.files.path), error);
        while (&mut file)
            .take(READ_BYTES)
            .read_to_end(&mut piece)
            .map_err(unreadable)?
            > 0
        {
            hash.update(&piece);
            visit(&piece)?;
            piece.clear();
        }
        if self.manifest.files.get(&name) != Some(&FileSummary::of(&hash)) {
            return Err(self
                .damaged(name, "its checksum differs from the manifest")
                .into());
        }
        Ok(())
    }

    pub(super) fn damaged(&self, name: FileName, cause: impl ToString) -> ReadError {
        ReadError::Damaged(name.path(&self.files.path), cause.to_string())
    }
}

impl Files {
    fn size(&self, name: FileName) -> Result<u64, ReadError> {
        let path = name.path(&self.path);
        match &self.archive {
            Some(archive) => archive.size(name).ok_or(ReadError::Missing(path)),
            None => regular_file_size(&path),
        }
    }

    fn open(&self, name: FileName) -> Result<Box<dyn Read + '_>, ReadError> {
        let path = name.path(&self.path);
        Ok(match &self.archive {
            Some(archive) => Box::new(archive.reader(name)),
            None => Box::new(File::open(&path).map_err(|error| ReadError::Io(path, error))?),
        })
    }
}

/// Refuses pipes and devices, whose reads may never end.
fn regular_file_size(path: &Path) -> Result<u64, ReadError> {
    let path = path.to_owned();
    match path.metadata() {
        Ok(metadata) if metadata.is_file() => Ok(metadata.len()),
        Ok(_) => Err(ReadError::Damaged(
            path,
            "it is not a regular file".to_owned(),
        )),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Err(ReadError::Missing(path))
        }
        Err(error) => Err(ReadError::Io(path, error)),
    }
}
