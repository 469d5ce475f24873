//! Detects when files should be reloaded: after they have changed, and on SIGHUP.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// A set of files with their versions.
#[derive(Clone, Debug)]
pub(crate) struct FileWatch {
    paths: Vec<PathBuf>,
    versions: Vec<Option<FileVersion>>,
    has_failed: bool,
}

/// The modification time alone would miss `chmod`, `chown`, and tools that preserve or fix that
/// time, such as `cp -p` and Nix.
#[derive(Clone, Debug, PartialEq, Eq)]
struct FileVersion {
    inode: (u64, u64),
    modified: (i64, i64),
    status_changed: (i64, i64),
}

impl FileWatch {
    /// Call this before reading the files, so that a concurrent change causes a reload.
    pub(crate) fn new(paths: Vec<PathBuf>) -> Self {
        Self {
            versions: versions(&paths),
            paths,
            has_failed: false,
        }
    }

    /// Calls `reload` after each change or signal and passes its result to `report`, until the
    /// future is dropped.
    pub(crate) async fn run<E>(
        mut self,
        reload: impl Fn() -> Result<(), E>,
        report: impl Fn(Result<(), E>),
    ) -> io::Result<()> {
        let mut hangup = signal(SignalKind::hangup())?;
        loop {
            let got_sighup = tokio::select! {
                _ = hangup.recv() => true,
                () = tokio::time::sleep(POLL_INTERVAL) => false,
            };
            if let Some(result) = self.poll(got_sighup, &reload) {
                report(result);
            }
        }
    }

    /// Reloads the files if necessary, and returns the result unless it repeats a failure.
    fn poll<E>(
        &mut self,
        got_sighup: bool,
        reload: impl Fn() -> Result<(), E>,
    ) -> Option<Result<(), E>> {
        let before = std::mem::replace(&mut self.versions, versions(&self.paths));
        let is_due = got_sighup || self.versions != before;
        // A failure can end without a change of the files, as a lack of descriptors does.
        let result = (is_due || self.has_failed).then(reload)?;
        self.has_failed = result.is_err();
        (is_due || result.is_ok()).then_some(result)
    }
}

fn versions(paths: &[PathBuf]) -> Vec<Option<FileVersion>> {
    paths.iter().map(|path| version(path)).collect()
}

fn version(path: &Path) -> Option<FileVersion> {
    let file = std::fs::metadata(path).ok()?;
    Some(FileVersion {
        inode: (file.dev(), file.ino()),
        modified: (file.mtime(), file.mtime_nsec()),
        status_changed: (file.ctime(), file.ctime_nsec()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacement_with_same_time_is_retried_until_it_loads() {
        let dir = tempfile::tempdir().unwrap();
        let [key, renewed] = ["key", "renewed"].map(|name| dir.path().join(name));
        for path in [&key, &renewed] {
            let file = std::fs::File::create(path).unwrap();
            file.set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        let mut watch = FileWatch::new(vec![key.clone()]);
        let mut poll = |result: Result<(), ()>| watch.poll(false, || result);
        assert_eq!(poll(Ok(())), None);
        std::fs::rename(renewed, key).unwrap();
        assert_eq!(poll(Err(())), Some(Err(())));
        assert_eq!(poll(Err(())), None);
        assert_eq!(poll(Ok(())), Some(Ok(())));
        assert_eq!(poll(Ok(())), None);
    }
}
