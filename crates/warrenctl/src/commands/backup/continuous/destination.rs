//! The options that name a repository and its key, and the store that they open.

use std::fmt;
use std::path::PathBuf;

use warren_backup::repository::{Catalog, Store};

use super::directory::DirectoryStore;
use super::encryption::{EncryptedStore, Key};
use super::s3::S3Store;
use crate::failure::Failure;

/// A repository and its key.
#[derive(Debug, clap::Args)]
pub struct Destination {
    /// A directory, or s3://BUCKET/PREFIX with the settings in the AWS_* variables.
    destination: PathBuf,
    /// File with the encryption key, as from `openssl rand -base64 32`.
    #[arg(long, env = "WARREN_BACKUP_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Use S3 without a key. Any user who can write to the bucket can then alter the backups.
    #[arg(long, conflicts_with = "key_file")]
    no_encryption: bool,
}

impl Destination {
    /// Checks the options and reads the key. Contacts nothing.
    pub(super) fn open(&self) -> Result<EncryptedStore, Failure> {
        let location = self.s3_location()?;
        if location.is_some() && self.key_file.is_none() && !self.no_encryption {
            return Err(Failure::Usage(
                "a backup in S3 needs a key, because it holds passwords; set --key-file or WARREN_BACKUP_KEY_FILE, or add --no-encryption".to_owned(),
            ));
        }
        let key = self.key_file.as_deref().map(Key::read).transpose()?;
        let files: Box<dyn Store + Send> = match location {
            Some(location) => Box::new(S3Store::new(&location, |name| std::env::var(name).ok())?),
            None => Box::new(DirectoryStore::new(&self.destination)),
        };
        Ok(EncryptedStore::new(files, key))
    }

    /// Creates the destination if it is a directory that does not exist.
    pub(super) fn create(&self) -> Result<(), Failure> {
        if self.s3_location()?.is_none() {
            DirectoryStore::new(&self.destination).create()?;
        }
        Ok(())
    }

    /// Lists the repository, which must not mix the instants of several clusters.
    pub(super) fn catalog(&self, store: &dyn Store) -> Result<Catalog, Failure> {
        let catalog = Catalog::new(store.list()?);
        let clusters = Vec::from_iter(catalog.clusters());
        if clusters.len() > 1 {
            return Err(Failure::Data(format!(
                "{self} has chains of several clusters, whose names begin with {}; move each cluster's chains to a destination of its own",
                clusters.join(" and ")
            )));
        }
        Ok(catalog)
    }

    /// Returns `BUCKET/PREFIX`, or `None` for a directory.
    fn s3_location(&self) -> Result<Option<String>, Failure> {
        let text = self.to_string();
        if let Some((scheme, location)) = text.split_once("://")
            && scheme.eq_ignore_ascii_case("s3")
        {
            return Ok(Some(location.to_owned()));
        }
        // A mistyped URL, an address for scp or rclone, or `-` would keep the backup on this site.
        let first = text.split('/').next().unwrap_or_default();
        if first.contains(':') || first == "-" || text.to_ascii_lowercase().starts_with("s3//") {
            return Err(Failure::Usage(
                "the destination must be a directory or s3://BUCKET/PREFIX; set the server's address in AWS_ENDPOINT_URL, or begin the path of such a directory with ./".to_owned(),
            ));
        }
        Ok(None)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.destination.display().fmt(out)
    }
}
