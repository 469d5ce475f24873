//! Sorts the frames of a backup into files that only their owner can read, or into an archive.

use super::file_name::FileName;
use super::manifest::{FileSummary, Manifest};
use super::{ArchiveWriter, WriteError};
use crate::{BASE_VERSION, BackupHeader, FORMAT_VERSION, Frame, Scope, TTLS_VERSION};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

const BUFFER_BYTES: usize = 1 << 20;
/// Files are synced after this many bytes. One large sync would stall a node that shares the disk.
const SYNC_BYTES: usize = 16 << 20;

/// Writes a backup to an existing directory, in which it overwrites no file, or to an archive.
pub struct BackupWriter<'a> {
    /// The directory, or the archive's name in errors.
    directory: PathBuf,
    archive: Option<&'a mut ArchiveWriter>,
    manifest: Manifest,
    /// The hash of each file that has been created.
    files: BTreeMap<FileName, blake3::Hasher>,
    section: u32,
    /// The file that `buffer` belongs to.
    current: FileName,
    buffer: Vec<u8>,
    unsynced: BTreeSet<FileName>,
    unsynced_bytes: usize,
}

impl<'a> BackupWriter<'a> {
    /// Starts a backup of `scope`.
    pub fn new(directory: &Path, header: BackupHeader, scope: Scope) -> Self {
        Self {
            directory: directory.to_owned(),
            archive: None,
            manifest: Manifest {
                format: BASE_VERSION,
                created_ms: header.created_ms,
                cluster: header.cluster,
                feature_level: header.feature_level,
                scope,
                queues: 0,
                messages: 0,
                non_durable_queues: header.non_durable_queues,
                exclusive_queues: header.exclusive_queues,
                deleted_queues: header.deleted_queues,
                lost_queues: 0,
                unreadable_messages: 0,
                restoring_queues: 0,
                missing_queues: Vec::new(),
                files: BTreeMap::new(),
                checksum: String::new(),
            },
            files: BTreeMap::new(),
            section: 0,
            current: FileName::Definitions,
            buffer: Vec::new(),
            unsynced: BTreeSet::new(),
            unsynced_bytes: 0,
        }
    }

    /// Sends the files to `archive` instead of the directory.
    #[must_use]
    pub fn with_archive(self, archive: &'a mut ArchiveWriter) -> Self {
        Self {
            archive: Some(archive),
            ..self
        }
    }

    /// Returns the manifest of the frames written so far.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Records what an export could not read, so that the backup does not pass for a complete one.
    pub fn set_losses(&mut self, lost_queues: u64, unreadable_messages: u64) {
        self.manifest.lost_queues = lost_queues;
        self.manifest.unreadable_messages = unreadable_messages;
    }

    /// Adds one of the frames between `Begin` and `End`.
    pub fn write(&mut self, frame: &Frame) -> Result<(), WriteError> {
        match frame {
            Frame::Definitions(text) => self
                .buffer_for(FileName::Definitions)?
                .extend_from_slice(text),
            Frame::Queue(queue) => {
                self.manifest.restoring_queues += u64::from(queue.is_restoring);
                self.manifest.queues += 1;
                if !queue.ttls.is_empty() {
                    self.manifest.format = self.manifest.format.max(TTLS_VERSION);
                }
                frame.encode(self.buffer_for(FileName::Queues)?);
            }
            Frame::Missing(_, queue) => {
                self.manifest.format = FORMAT_VERSION;
                self.manifest.missing_queues.push(queue.clone());
            }
            Frame::Section(number) => self.section = *number,
            Frame::Message(message) => {
                self.manifest.messages += message.placements.len() as u64;
                frame.encode(self.buffer_for(FileName::Messages(self.section))?);
            }
            Frame::Keys(..) | Frame::Tracking(..) => {
                frame.encode(self.buffer_for(FileName::State)?)
            }
            Frame::Heartbeat => {}
            Frame::Begin(_) | Frame::Change(_) | Frame::End { .. } | Frame::Failed { .. } => {
                return Err(WriteError::Invalid("a frame is out of place".to_owned()));
            }
        }
        Ok(())
    }

    /// Completes the backup. The manifest is written once all other files are durable.
    pub fn finish(&mut self) -> Result<(), WriteError> {
        for name in FileName::REQUIRED {
            self.buffer_for(name)?;
        }
        self.sync()?;
        let files = self.files.iter();
        self.manifest.files = files
            .map(|(name, hash)| (*name, FileSummary::of(hash)))
            .collect();
        let text = self.manifest.seal();
        self.buffer_for(FileName::Manifest)?.extend(text.bytes());
        self.sync()
    }

    /// Makes everything durable that has been written.
    pub fn sync(&mut self) -> Result<(), WriteError> {
        self.flush()?;
        self.unsynced_bytes = 0;
        if let Some(archive) = &self.archive {
            return archive
                .sync()
                .map_err(|error| WriteError::Io(self.directory.clone(), error));
        }
        let files = std::mem::take(&mut self.unsynced).into_iter();
        for path in files
            .map(|name| name.path(&self.directory))
            .chain([self.directory.clone()])
        {
            let synced = File::open(&path).and_then(|file| file.sync_all());
            synced.map_err(|error| WriteError::Io(path, error))?;
        }
        Ok(())
    }

    /// Removes the files that this writer has created.
    pub fn discard(self) -> Result<(), WriteError> {
        if let Some(archive) = self.archive {
            return archive
                .discard()
                .map_err(|error| WriteError::Io(self.directory, error));
        }
        self.files.keys().try_for_each(|name| {
            let path = name.path(&self.directory);
            fs::remove_file(&path).map_err(|error| WriteError::Io(path, error))
        })
    }

    /// Returns the buffer whose contents are appended to the file `name`.
    fn buffer_for(&mut self, name: FileName) -> Result<&mut Vec<u8>, WriteError> {
        if self.unsynced_bytes >= SYNC_BYTES {
            self.sync()?;
        }
        if name != self.current || self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
            self.current = name;
        }
        Ok(&mut self.buffer)
    }

    fn flush(&mut self) -> Result<(), WriteError> {
        let path = self.current.path(&self.directory);
        self.append_buffer(&path)
            .map_err(|error| WriteError::Io(path, error))
    }

    /// Opens the file for each write, because there may be more sections than file descriptors.
    fn append_buffer(&mut self, path: &Path) -> io::Result<()> {
        if let Some(archive) = &mut self.archive {
            archive.append(self.current, &self.buffer)?;
        } else {
            let is_new = !self.files.contains_key(&self.current);
            let mut file = File::options()
                .append(true)
                .create_new(is_new)
                .mode(0o600)
                .open(path)?;
            // `discard` must remove the file even if its first write fails.
            self.files.entry(self.current).or_default();
            file.write_all(&self.buffer)?;
        }
        self.files
            .entry(self.current)
            .or_default()
            .update(&self.buffer);
        self.unsynced.insert(self.current);
        self.unsynced_bytes += self.buffer.len();
        self.buffer.clear();
        Ok(())
    }
}
