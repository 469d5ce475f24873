//! Damage to a stored routing table that the verification at startup cannot detect. It stands for a
//! bug in applying an entry, which would leave the stored checksum valid.

use bytes::Bytes;
use warren_storage::memory::Disk;
use warren_storage::{Space, Storage, StorageError, Write};

/// The key of the table's checksum, and the value that marks its sum as unknown.
const UNKNOWN_CHECKSUM: (&[u8], &[u8]) = (b"d", &[1]);
/// The names in the key of the binding that is removed, which the publish workload declares.
const BINDING_NAMES: [&[u8]; 2] = [b"x.fanout", b"w.c"];

/// Removes a binding from the table on a stopped node's disk.
pub(crate) fn lose_binding(disk: &Disk) {
    // Another fault may make the disk fail. The table then stays intact.
    let _ = remove_binding(&disk.open());
}

fn remove_binding(storage: &impl Storage) -> Result<(), StorageError> {
    let contains = |key: &Bytes, name: &[u8]| key.windows(name.len()).any(|part| part == name);
    let (key, value) = UNKNOWN_CHECKSUM;
    let mut writes = vec![Write::Put(key.into(), value.into())];
    let state = storage.state();
    for record in state.scan(Space::Table)? {
        let (key, _) = record?;
        if BINDING_NAMES.iter().all(|name| contains(&key, name)) {
            writes.push(Write::Delete(key));
        }
    }
    state.write(Space::Table, writes)?;
    state.sync()
}
