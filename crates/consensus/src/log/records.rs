//! The small records that a group has beside its entries, and how they are encoded.

use std::io;

use bytes::Bytes;
use rkyv::rancor;

use super::RaftLog;
use crate::entry::{LogIdRecord, Malformed, VERSION, VoteRecord, strip_version};
use crate::raft::{LogId, Vote};

pub(super) const VOTE: &str = "vote";
pub(super) const PURGED: &str = "purged";
pub(super) const BASE: &str = "base";
/// There, and not empty: the log is being cleared, up to this index of the store.
pub(super) const CLEARED: &str = "cleared";
/// The id of the last entry that was ever cleared away.
pub(super) const LAST_CLEARED: &str = "had";

impl RaftLog {
    /// A record that is a number; an empty one counts as none.
    pub(super) fn number(&self, name: &'static str) -> io::Result<Option<u64>> {
        let stored = self.record(name)?;
        stored
            .map(|bytes| {
                let number = bytes[..].try_into().map(u64::from_le_bytes);
                number.map_err(|_| Malformed::new("number", format!("{name} is none")).io())
            })
            .transpose()
    }

    pub(super) async fn put_number(
        &self,
        name: &'static str,
        number: Option<u64>,
    ) -> io::Result<()> {
        let value = number.map_or_else(Bytes::new, |number| number.to_le_bytes().to_vec().into());
        self.durable(|done| self.store.put_record(self.group, name, value, done))
            .await
    }

    /// A record, if it is there and not empty.
    fn record(&self, name: &'static str) -> io::Result<Option<Bytes>> {
        let stored = self
            .store
            .get_record(self.group, name)
            .map_err(io::Error::other)?;
        Ok(stored.filter(|stored| !stored.is_empty()))
    }

    /// The id of the last entry that was purged.
    pub(crate) fn purged(&self) -> io::Result<Option<LogId>> {
        self.log_id(PURGED)
    }

    /// The id of the last entry that was here when the log was cleared. Others have counted it as stored here, and may have committed it by that: a candidate that
    /// lacks it must not lead, whatever is here now.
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

/// A small record with its version.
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
