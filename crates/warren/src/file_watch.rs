//! Detects when files should be reloaded: after they have changed, and on SIGHUP.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tokio::signal::unix::{SignalKind, signal};

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// A set of files with their modification times.
#[derive(Clone, Debug)]
pub(crate) struct FileWatch {
    paths: Vec<PathBuf>,
    modified: Vec<Option<SystemTime>>,
}

impl FileWatch {
    /// Call this before reading the files, so that a concurrent change causes a reload.
    pub(crate) fn new(paths: Vec<PathBuf>) -> Self {
        let modified = modified_times(&paths);
        Self { paths, modified }
    }

    /// Calls `reload` once per change or signal, until the future is dropped.
    pub(crate) async fn run(mut self, reload: impl Fn()) -> io::Result<()> {
        let mut hangup = signal(SignalKind::hangup())?;
        loop {
            let got_sighup = tokio::select! {
                _ = hangup.recv() => true,
                () = tokio::time::sleep(POLL_INTERVAL) => false,
            };
            let before = std::mem::replace(&mut self.modified, modified_times(&self.paths));
            if got_sighup || self.modified != before {
                reload();
            }
        }
    }
}

fn modified_times(paths: &[PathBuf]) -> Vec<Option<SystemTime>> {
    let modified = |path: &PathBuf| std::fs::metadata(path).and_then(|m| m.modified()).ok();
    paths.iter().map(modified).collect()
}
