//! Reads the files that `definitions.file` names, and has them imported before the node is ready.

use crate::config::{ConfigError, ConfigFile, Sources};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use warren_management::DefinitionsFile;
use warren_node::Node;

const KEY: &str = "definitions.file";

/// The definitions to import at startup. Empty if none are configured.
pub(crate) struct StartupDefinitions {
    files: Vec<DefinitionsFile>,
    /// For locating the key in errors.
    sources: Sources,
}

impl StartupDefinitions {
    /// Reads and parses the configured file, or the `.json` files in the configured directory.
    pub(crate) fn read(file: &ConfigFile) -> Result<Self, ConfigError> {
        let sources = file.sources.clone();
        let unreadable = |path: &Path, error: std::io::Error| {
            sources.key_error(KEY, format!("failed to read {}: {error}", path.display()))
        };
        let paths = match file
            .definitions
            .file
            .as_ref()
            .map(|path| sources.dir().join(path))
        {
            Some(dir) if dir.is_dir() => json_files(&dir).map_err(|e| unreadable(&dir, e))?,
            path => path.into_iter().collect(),
        };
        let files = paths.iter().map(|path| {
            let text = warren_text::read_file_up_to(path, DefinitionsFile::BYTES_MAX);
            let text = text.map_err(|error| unreadable(path, error))?;
            DefinitionsFile::parse(path.display().to_string(), &text)
                .map_err(|error| sources.key_error(KEY, error.to_string()))
        });
        let files = files.collect::<Result<_, _>>()?;
        let definitions = Self { files, sources };
        if !definitions.has_users() && file.first_user(false).is_none() {
            tracing::warn!(
                "a new cluster gets no user, because the definitions replace the default user and have none; add one to them, or run `warren recover-admin`"
            );
        }
        Ok(definitions)
    }

    /// Whether any file defines a user.
    pub(crate) fn has_users(&self) -> bool {
        self.files.iter().any(DefinitionsFile::has_users)
    }

    /// Keeps `node` from serving clients, from this call until the returned future succeeds.
    pub(crate) fn import(
        self,
        node: Arc<Node>,
    ) -> impl Future<Output = Result<(), ConfigError>> + Send {
        node.set_importing_definitions(!self.files.is_empty());
        async move {
            let imported = warren_management::import_files(&node, &self.files).await;
            imported.map_err(|error| self.sources.key_error(KEY, error.to_string()))?;
            node.set_importing_definitions(false);
            Ok(())
        }
    }
}

/// Lists the `.json` files of a directory by name. Hidden entries are left out, such as those by
/// which Kubernetes updates a mounted ConfigMap.
fn json_files(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_ascii_lowercase();
        if name.starts_with('.') {
            continue;
        }
        if name.ends_with(".json") {
            files.push(entry.path());
        } else {
            tracing::warn!(path = %entry.path().display(), "ignoring an entry of the definitions directory: its name does not end in .json");
        }
    }
    if files.is_empty() {
        tracing::warn!(dir = %dir.display(), "the definitions directory has no .json file");
    }
    files.sort();
    Ok(files)
}
