//! `manifest.json`: what a backup holds, and the size and checksum of each other file.
//!
//! The manifest's own checksum is its last field. It covers all bytes of the file except its value.

use super::ReadError;
use super::file_name::FileName;
use crate::{FORMAT_VERSION, MissingQueue, Scope};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The description of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// The version of the format.
    pub format: u32,
    /// The backup's instant, in milliseconds since the Unix epoch.
    pub created_ms: u64,
    /// The name of the original cluster.
    pub cluster: String,
    /// Its feature level.
    pub feature_level: u32,
    /// The part of the cluster that the backup covers.
    pub scope: Scope,
    /// The number of queues, streams and exchange histories.
    pub queues: u64,
    /// The number of messages. A shared record counts once for each queue.
    pub messages: u64,
    /// The number of non-durable queues, whose messages are omitted.
    pub non_durable_queues: u64,
    /// The number of exclusive queues, which are omitted.
    pub exclusive_queues: u64,
    /// The number of deleted queues whose pending dead letters are omitted.
    pub deleted_queues: u64,
    /// The number of queues that an export left empty, because it had no replica of their shard.
    #[serde(default)]
    pub lost_queues: u64,
    /// The number of damaged messages that an export skipped.
    #[serde(default)]
    pub unreadable_messages: u64,
    /// The number of queues that may be incomplete, because a restore was loading them.
    #[serde(default)]
    pub restoring_queues: u64,
    /// The queues that lack some or all of their present contents, because of damage or a lost quorum.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_queues: Vec<MissingQueue>,
    pub(super) files: BTreeMap<FileName, FileSummary>,
    /// The BLAKE3 hash of the manifest, in hexadecimal. It identifies the backup.
    pub checksum: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct FileSummary {
    pub(super) bytes: u64,
    blake3: String,
}

impl FileSummary {
    pub(super) fn of(contents: &blake3::Hasher) -> Self {
        Self {
            bytes: contents.count(),
            blake3: contents.finalize().to_string(),
        }
    }
}

/// The one field that every version of the manifest has.
#[derive(Deserialize)]
struct Version {
    format: u64,
}

impl Manifest {
    /// Returns the total size of the other files.
    pub fn bytes(&self) -> u64 {
        self.files
            .values()
            .fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    /// Sets the checksum, and returns the contents of the file.
    pub(super) fn seal(&mut self) -> String {
        let render = |manifest: &Self| format!("{:#}\n", serde_json::json!(manifest));
        self.checksum.clear();
        self.checksum = blake3::hash(render(self).as_bytes()).to_string();
        render(self)
    }

    /// Parses and verifies the contents of the file at `path`.
    pub(super) fn parse(bytes: &[u8], path: &Path) -> Result<Self, ReadError> {
        let damaged = |cause: String| ReadError::Damaged(path.to_owned(), cause);
        let invalid = |error| damaged(format!("it is not a valid manifest ({error})"));
        let Version { format } = serde_json::from_slice(bytes).map_err(invalid)?;
        if format > FORMAT_VERSION.into() {
            return Err(ReadError::Newer(path.to_owned(), format));
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(invalid)?;
        let covered = String::from_utf8_lossy(bytes).replacen(&manifest.checksum, "", 1);
        if blake3::hash(covered.as_bytes()).to_string() != manifest.checksum {
            return Err(damaged(
                "its checksum is wrong, as after an edit or a conversion of line endings"
                    .to_owned(),
            ));
        }
        match FileName::REQUIRED
            .iter()
            .find(|name| !manifest.files.contains_key(name))
        {
            Some(name) => Err(damaged(format!("it does not list {name}"))),
            None => Ok(manifest),
        }
    }
}
