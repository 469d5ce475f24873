//! Finds and reads files.

use crate::{Error, Variables};
use std::io;
use std::path::{Path, PathBuf};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the `.conf` files of a directory, or the files that match a pattern with wildcards, in
/// the order in which RabbitMQ reads them.
///
/// # Errors
/// If the pattern is malformed, or a directory cannot be read.
pub fn conf_files(path: &Path) -> Result<Vec<PathBuf>, Error> {
    match path.is_dir() {
        true => matching(path, "*.conf"),
        false => matching(Path::new(""), &path.to_string_lossy()),
    }
}

/// Returns the file that a variable has `named`, or else `name` in `dir`, if that file exists.
pub(crate) fn find(
    dir: Option<&Path>,
    name: &str,
    named: Option<String>,
) -> Result<Option<PathBuf>, Error> {
    let named = named.filter(|path| !path.is_empty()).map(PathBuf::from);
    let Some(path) = named.or_else(|| Some(dir?.join(name))) else {
        return Ok(None);
    };
    // RabbitMQ lets this extension be left out.
    for candidate in [path.clone(), path.with_added_extension("config")] {
        if candidate
            .try_exists()
            .map_err(|error| Error::read(&candidate, error))?
            && candidate.is_file()
        {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}

/// Returns the file that `RABBITMQ_ADVANCED_CONFIG_FILE` names, or else `advanced.config` in `dir`,
/// if that file exists.
///
/// # Errors
/// If its directory cannot be read.
pub fn advanced_file(
    dir: Option<&Path>,
    variables: Variables<'_>,
) -> Result<Option<PathBuf>, Error> {
    find(
        dir,
        "advanced.config",
        variables("RABBITMQ_ADVANCED_CONFIG_FILE"),
    )
}

/// Returns the file in the classic format that the main file's `name` stands for. RabbitMQ prefers
/// it to the `.conf` file, unless `name` already has an extension.
#[must_use]
pub fn classic_file(name: &Path) -> Option<PathBuf> {
    let path = name.with_added_extension("config");
    (!name.is_file() && path.is_file()).then_some(path)
}

/// Whether the file is known not to exist. One that is only inaccessible may hold restrictions.
pub(crate) fn is_missing(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}

/// Returns the files that match `pattern`, which is relative to `dir`, sorted by name.
pub(crate) fn matching(dir: &Path, pattern: &str) -> Result<Vec<PathBuf>, Error> {
    let failed = |error| Error::read(&dir.join(pattern), error);
    let full = PathBuf::from(glob::Pattern::escape(&dir.to_string_lossy())).join(pattern);
    let paths = glob::glob(&full.to_string_lossy()).map_err(|e| failed(io::Error::other(e)))?;
    let paths: Result<Vec<PathBuf>, _> = paths.collect();
    let mut paths = paths.map_err(|error| failed(io::Error::other(error)))?;
    paths.retain(|path| path.is_file());
    Ok(paths)
}

/// Reads a file. Invalid bytes become replacement characters, because they do no harm in comments.
pub(crate) fn read(path: &Path) -> Result<String, Error> {
    warren_text::read_file_lossy(path, FILE_BYTES_MAX).map_err(|error| Error::read(path, error))
}
