//! `warren --dev`: one throwaway node for local work and tests.
//!
//! It is a standalone node with the usual storage, listeners and import of definitions. It lacks the
//! supervision of a deployed node: where that would wait for disk space or restart, this one exits.
//!
//! # Invariants
//!
//! - Only the command line configures the node, and it listens only on loopback addresses.
//! - The data directory is new, and is removed on every return from [`run`].
//! - Standard output gets the URLs, once they work, and nothing else.

mod definitions;
mod error;
mod listeners;
mod login;
mod node;
mod settings;
mod signals;
mod temporary_dir;

pub(crate) use settings::Setting;

use crate::config::Environment;
use crate::open_files;
use crate::restart;
use crate::telemetry::logging;
use crate::threads::Threads;
use error::DevError;
use login::Login;
use node::DevNode;
use signals::StopSignals;
use std::path::Path;
use std::sync::Arc;
use temporary_dir::TemporaryDir;
use warren_storage::Storage as _;
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

/// The size of a log segment. A segment is allocated whole, and many nodes may share a small tmpfs.
const SEGMENT_BYTES: u64 = 4 << 20;

/// Runs a node until a stop signal arrives, and removes its data.
pub(crate) fn run(
    settings: &[Setting],
    definitions: Option<&Path>,
    environment: &Environment,
) -> Result<(), DevError> {
    let mut file = settings::load(settings)?;
    logging::start(&file, None).map_err(DevError::Process)?;
    restart::restore_process_name();
    settings::warn_of_ignored_variables(environment);
    let login = Login::of(&file);
    // The file may be a pipe that never ends, so it is read while signals still kill the process.
    let definitions = definitions
        .map(|path| definitions::read(path, &login))
        .transpose()?;
    let mut storage_settings = storage_settings();
    let sockets_max =
        open_files::reserve_for_storage(open_files::raise_limit(), &mut storage_settings);
    let threads = Threads::start(file.runtime.threads).map_err(DevError::Process)?;
    let runtimes = threads.runtimes().map_err(DevError::Process)?;
    // The handlers precede the directory, so that no stop signal can leave it behind.
    let (signals, (listeners, urls)) = threads.control.block_on(async {
        let signals = StopSignals::register().map_err(DevError::Process)?;
        Ok::<_, DevError>((signals, listeners::bind(&mut file, &login)?))
    })?;
    let directory = TemporaryDir::create()?;
    file.node.data_dir = directory.data_dir();
    let storage = Arc::new(RocksStorage::open(&file.node.data_dir, &storage_settings)?);
    let node = DevNode {
        file,
        login,
        definitions,
        listeners,
        urls,
        sockets_max,
    };
    let result = threads
        .control
        .block_on(node.run(storage.clone(), runtimes, signals));
    threads.shutdown();
    // The storage's threads could otherwise create files while the directory is being removed.
    if let Err(error) = storage.close() {
        tracing::debug!(%error, "failed to close the storage");
    }
    result
}

fn storage_settings() -> RocksSettings {
    let mut settings = RocksSettings {
        reserve_bytes: 0,
        wal_bytes: SEGMENT_BYTES,
        ..RocksSettings::default()
    };
    settings.log.segment_bytes = SEGMENT_BYTES;
    settings
}
