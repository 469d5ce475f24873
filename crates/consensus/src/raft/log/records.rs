//! The small records that each group keeps in the log store besides its entries.

use std::io;

use bytes::Bytes;
use rkyv::Serialize;

use super::RaftLog;
use crate::raft::entry::{
    LogIdRecord, Malformed, RecordSerializer, VoteRecord, decode_versioned, encode_versioned,
};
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
        let decode = |stored: Bytes| decode_versioned::<VoteRecord>(&stored, "vote");
        let record = self.record(VOTE)?.map(decode).transpose();
        Ok(record.map_err(Malformed::io)?.map(Into::into))
    }

    fn log_id(&self, name: &'static str) -> io::Result<Option<LogId>> {
        let decode = |stored: Bytes| decode_versioned::<LogIdRecord>(&stored, "log id");
        let record = self.record(name)?.map(decode).transpose();
        Ok(record.map_err(Malformed::io)?.map(Into::into))
    }

    pub(super) async fn put(
        &self,
        name: &'static str,
        record: &impl for<'a> Serialize<RecordSerializer<'a>>,
    ) -> io::Result<()> {
        let value = Bytes::from(encode_versioned(record, name).map_err(Malformed::io)?);
        self.durable(|done| self.store.put_record(self.group, name, value, done))
            .await
    }
}
