//! The small records that each group keeps in the log store besides its entries, and their
//! encoding.

use std::io;

use bytes::Bytes;
use rkyv::rancor;

use super::RaftLog;
use crate::raft::entry::{LogIdRecord, Malformed, VERSION, VoteRecord, strip_version};
use crate::raft::{LogId, Vote};

pub(super) const VOTE: &str = "vote";
pub(super) const PURGED: &str = "purged";
pub(super) const BASE: &str = "base";
/// If present and not empty, the log is being cleared up to this store index.
pub(super) const CLEARED: &str = "cleared";
/// The highest log id that was ever cleared.
pub(super) const LAST_CLEARED: &str = "had";

impl RaftLog {
    /// Reads a numeric record. An empty record counts as absent.
    pub(super) fn number(&self, name: &'static str) -> io::Result<Option<u64>> {
        let stored = self.record(name)?;
        stored
            .map(|bytes| {
                let number = bytes[..].try_into().map(u64::from_le_bytes);
                number.map_err(|_| {
                    Malformed::new("number", format!("record {name} is not a number")).io()
                })
            })
            .transpose()
    }

    /// Writes a numeric record, or empties a record of any kind.
    pub(crate) async fn put_number(
        &self,
        name: &'static str,
        number: Option<u64>,
    ) -> io::Result<()> {
        let value = number.map_or_else(Bytes::new, |number| number.to_le_bytes().to_vec().into());
        self.durable(|done| self.store.put_record(self.group, name, value, done))
            .await
    }

    /// Reads a record. An empty record counts as absent.
    fn record(&self, name: &'static str) -> io::Result<Option<Bytes>> {
        let stored = self
            .store
            .get_record(self.group, name)
            .map_err(io::Error::other)?;
        Ok(stored.filter(|stored| !stored.is_empty()))
    }

    /// Returns the id of the last purged entry.
    pub(crate) fn purged(&self) -> io::Result<Option<LogId>> {
        self.log_id(PURGED)
    }

    /// Returns the id of the last entry that this log held before it was cleared. A leader may have
    /// counted this replica towards committing that entry, so a candidate that lacks it must not be
    /// elected, regardless of the log's current contents.
    pub(crate) fn last_cleared(&self) -> io::Result<Option<LogId>> {
        self.log_id(LAST_CLEARED)
    }

    pub(super) fn vote(&self) -> io::Result<Option<Vote>> {
        Ok(self.get::<VoteRecord>(VOTE)?.map(Into::into))
    }

    fn log_id(&self, name: &'static str) -> io::Result<Option<LogId>> {
        Ok(self.get::<LogIdRecord>(name)?.map(Into::into))
    }

    fn get<R: VersionedRecord>(&self, name: &'static str) -> io::Result<Option<R>> {
        let record = self.record(name)?.map(|stored| R::from_bytes(&stored));
        record.transpose().map_err(Malformed::io)
    }

    pub(super) async fn put(
        &self,
        name: &'static str,
        record: &impl VersionedRecord,
    ) -> io::Result<()> {
        let value = record.bytes().map_err(Malformed::io)?;
        self.durable(|done| self.store.put_record(self.group, name, value, done))
            .await
    }
}

/// A small record that is stored with a version byte.
pub(super) trait VersionedRecord: Sized {
    fn bytes(&self) -> Result<Bytes, Malformed>;
    fn from_bytes(stored: &[u8]) -> Result<Self, Malformed>;
}

impl VersionedRecord for VoteRecord {
    fn bytes(&self) -> Result<Bytes, Malformed> {
        let bytes = rkyv::api::high::to_bytes_in::<_, rancor::Error>(self, vec![VERSION])
            .map_err(|e| Malformed::new("vote", e))?;
        Ok(bytes.into())
    }

    fn from_bytes(stored: &[u8]) -> Result<Self, Malformed> {
        rkyv::from_bytes::<Self, rancor::Error>(strip_version(stored, "vote")?)
            .map_err(|e| Malformed::new("vote", e))
    }
}

impl VersionedRecord for LogIdRecord {
    fn bytes(&self) -> Result<Bytes, Malformed> {
        let bytes = rkyv::api::high::to_bytes_in::<_, rancor::Error>(self, vec![VERSION])
            .map_err(|e| Malformed::new("log id", e))?;
        Ok(bytes.into())
    }

    fn from_bytes(stored: &[u8]) -> Result<Self, Malformed> {
        rkyv::from_bytes::<Self, rancor::Error>(strip_version(stored, "log id")?)
            .map_err(|e| Malformed::new("log id", e))
    }
}
