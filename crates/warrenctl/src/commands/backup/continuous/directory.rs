//! A repository in a directory, whose files only their owner can read.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use warren_backup::repository::{
    ChainId, FILE_BYTES_MAX, FileKind, FilePath, RepositoryError, Store,
};

const PRIVATE: u32 = 0o700;

pub(super) struct DirectoryStore {
    root: PathBuf,
}

impl DirectoryStore {
    pub(super) fn new(root: &Path) -> Self {
        let root = root.to_owned();
        Self { root }
    }

    /// Creates the root. No later write does, because it may have been on an unmounted volume.
    pub(super) fn create(&self) -> Result<(), RepositoryError> {
        if self.root.exists() {
            return Ok(());
        }
        let mut builder = DirBuilder::new();
        let created = builder.recursive(true).mode(PRIVATE).create(&self.root);
        created.map_err(|error| self.failure("create", &error))?;
        // The parent may be unreadable.
        let _ = sync_directory(&self.root.join(".."));
        Ok(())
    }

    fn locate(&self, path: &FilePath) -> PathBuf {
        self.root.join(path.to_string())
    }

    fn write(&self, path: &FilePath, bytes: &[u8]) -> io::Result<()> {
        let directory = self.root.join(path.chain.to_string());
        if !directory.exists() {
            DirBuilder::new().mode(PRIVATE).create(&directory)?;
        }
        let temporary = self.locate(&path.chain.file(FileKind::Temporary));
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(true);
        let mut file = options.mode(0o600).open(&temporary)?;
        if let Err(error) = file.write_all(bytes).and_then(|()| file.sync_all()) {
            // A full disk gets its space back.
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }
        fs::rename(&temporary, self.locate(path))?;
        sync_directory(&directory)?;
        // An earlier attempt may have created the chain's directory and failed before this point.
        sync_directory(&self.root)
    }

    fn list_files(&self) -> io::Result<Vec<(FilePath, u64)>> {
        let mut files = Vec::new();
        for chain in names(&self.root)? {
            if ChainId::parse(&chain).is_none() {
                continue;
            }
            // Another follower may be deleting the chain.
            for name in unless_absent(names(&self.root.join(&chain)))?.unwrap_or_default() {
                if let Some(path) = FilePath::parse(&format!("{chain}/{name}"))
                    && let Some(found) = unless_absent(self.locate(&path).metadata())?
                    && found.is_file()
                {
                    files.push((path, found.len()));
                }
            }
        }
        Ok(files)
    }

    fn failure(&self, action: &str, error: &io::Error) -> RepositoryError {
        let text = format!("failed to {action} {}: {error}", self.root.display());
        let kind = error.kind();
        if [ErrorKind::PermissionDenied, ErrorKind::ReadOnlyFilesystem].contains(&kind) {
            RepositoryError::Refused(text)
        } else if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&kind) {
            RepositoryError::Misconfigured(text)
        } else {
            RepositoryError::Unavailable(text)
        }
    }
}

impl Store for DirectoryStore {
    fn put(&self, path: &FilePath, bytes: &[u8]) -> Result<(), RepositoryError> {
        self.write(path, bytes)
            .map_err(|error| self.failure("write to", &error))
    }

    fn get(&self, path: &FilePath) -> Result<Vec<u8>, RepositoryError> {
        let read = |file: &Path| {
            // Opening a named pipe would block.
            if !file.metadata()?.is_file() {
                return Err(ErrorKind::NotFound.into());
            }
            // A longer file fails its checksum.
            let (mut file, mut bytes) = (File::open(file)?.take(FILE_BYTES_MAX), Vec::new());
            file.read_to_end(&mut bytes).map(|_| bytes)
        };
        unless_absent(read(&self.locate(path)))
            .map_err(|error| self.failure(&format!("read {path} in"), &error))?
            .ok_or_else(|| RepositoryError::Missing(path.to_string()))
    }

    fn list(&self) -> Result<Vec<(FilePath, u64)>, RepositoryError> {
        self.list_files()
            .map_err(|error| self.failure("list", &error))
    }

    fn delete(&self, path: &FilePath) -> Result<(), RepositoryError> {
        unless_absent(fs::remove_file(self.locate(path)))
            .map_err(|error| self.failure(&format!("delete {path} in"), &error))?;
        // This succeeds only after the chain's last file.
        let _ = fs::remove_dir(self.root.join(path.chain.to_string()));
        Ok(())
    }
}

fn names(directory: &Path) -> io::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    directory.read_dir()?.map(|entry| entry.map(name)).collect()
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
