//! Copies the routing table from the state store, for work that must see all of it at one instant.
//! Holding the table's lock for that long would stall the metadata group and the heartbeats.

use std::io;

use warren_routing::Table;
use warren_storage::Space;

use super::{MetadataMachine, restore};
use crate::metadata::config::OpenError;

impl MetadataMachine {
    pub(crate) async fn copy_table(&self) -> io::Result<Table> {
        // A failure of this scan must not stop the group, as that of a write does.
        let scan = self.with_current_store(|store| Ok(store.scan(Space::Table)));
        let scan = scan.await?.map_err(io::Error::other)?;
        let rebuild = move || restore(scan.map(|record| record.map_err(OpenError::from)));
        let restored = self.blocking.run(rebuild).await.map_err(io::Error::other)?;
        Ok(restored.map_err(io::Error::other)?.table)
    }
}
