//! Copies the routing table from the state store, for work that must see all of it at one instant.
//! Holding the table's lock for that long would stall the metadata group and the heartbeats.

use std::io;

use bytes::Bytes;
use warren_model::FeatureLevel;
use warren_storage::{Space, StorageError};

use super::checksum::RecordVerifier;
use super::{LOG_ID, TABLE};
use crate::metadata::config::OpenError;
use crate::metadata::handle::Metadata;
use crate::raft::entry::{LogIdRecord, decode_versioned};

impl Metadata {
    /// Passes the records of this node's routing table to `sink`, in key order and on a blocking thread.
    /// Returns `sink` and the table's log index. The node must have been in service.
    ///
    /// # Errors
    /// Fails if the state store cannot be written or read, or is damaged.
    pub async fn scan_table<S: Extend<(Bytes, Bytes)> + Send + 'static>(
        &self,
        sink: S,
    ) -> io::Result<(S, u64)> {
        let machine = &self.core.machine;
        // A failure of this scan must not stop the group, as that of a write does.
        let scan = machine.with_current_store(|store| Ok(store.scan(Space::Table)));
        let scan = scan.await?.map_err(io::Error::other)?;
        let read = machine.blocking.run(move || read_table(scan, sink)).await;
        read.map_err(io::Error::other)?.map_err(io::Error::other)
    }
}

fn read_table<S: Extend<(Bytes, Bytes)>>(
    records: impl Iterator<Item = Result<(Bytes, Bytes), StorageError>>,
    mut sink: S,
) -> Result<(S, u64), OpenError> {
    let (mut verifier, mut index) = (RecordVerifier::default(), 0);
    for record in records {
        let (key, value) = record?;
        verifier.add(&key, &value)?;
        match key.first() {
            Some(&TABLE) => sink.extend([(key.slice(1..), value)]),
            Some(&LOG_ID) => index = decode_versioned::<LogIdRecord>(&value, "log id")?.index,
            Some(_) | None => {}
        }
    }
    verifier.check_sum()?;
    verifier.check_presence(FeatureLevel::OLDEST_SERVED)?;
    Ok((sink, index))
}
