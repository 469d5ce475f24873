//! The errors that end a development node.

use crate::config::ConfigError;
use crate::listen::bind_error::BindError;
use std::io;
use std::path::PathBuf;
use warren_definitions_syntax::SyntaxError;
use warren_management::DefinitionsError;
use warren_node::NodeError;
use warren_storage::StorageError;

/// Why a development node failed to start, or stopped by itself.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DevError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("failed to read the definitions file {path}: {source}")]
    ReadDefinitions { path: PathBuf, source: io::Error },
    #[error("the definitions file {path} {source}")]
    DefinitionsSyntax { path: PathBuf, source: SyntaxError },
    #[error("the definitions file {path} is ambiguous: {source}")]
    RepeatedKey {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error("the definitions file {0} has no lists such as queues and bindings")]
    NoDefinitions(PathBuf),
    #[error("failed to import the definitions file {0}")]
    RefusedDefinitions(#[from] DefinitionsError),
    #[error(
        "the definitions give the user '{0}' another password, so the node's URLs would not work; pass it with --set default.password=PASSWORD, or choose another user with --set default.user=NAME"
    )]
    OtherPassword(String),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error(
        "failed to create a temporary directory in {parent}: {source}; set TMPDIR to a writable directory"
    )]
    TemporaryDir { parent: PathBuf, source: io::Error },
    #[error("failed to use the temporary data: {0}; to use another directory, set TMPDIR")]
    Storage(#[from] StorageError),
    #[error(
        "the node needs a restart, which would lose its temporary data; see the log for the cause"
    )]
    NeedsRecovery,
    #[error("failed to start the node: {0}")]
    Node(NodeError),
    #[error("failed to start the node: {0}")]
    Process(io::Error),
}

impl DevError {
    /// Whether the caller must correct a setting or the definitions, as opposed to the machine.
    pub(crate) fn is_invalid_input(&self) -> bool {
        match self {
            Self::Config(_)
            | Self::ReadDefinitions { .. }
            | Self::DefinitionsSyntax { .. }
            | Self::RepeatedKey { .. }
            | Self::NoDefinitions(_)
            | Self::RefusedDefinitions(_)
            | Self::OtherPassword(_) => true,
            Self::Bind(_)
            | Self::TemporaryDir { .. }
            | Self::Storage(_)
            | Self::NeedsRecovery
            | Self::Node(_)
            | Self::Process(_) => false,
        }
    }
}
