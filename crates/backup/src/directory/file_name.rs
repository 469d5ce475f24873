//! The names of a backup's files.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::{Path, PathBuf};

/// A file of a backup. Files sort in the order in which a restore reads them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(super) enum FileName {
    Manifest,
    /// The definitions, as an export has them.
    Definitions,
    /// The `Queue` frames.
    Queues,
    /// The `Message` frames of a section.
    Messages(u32),
    /// The `Keys` and `Tracking` frames.
    State,
}

impl FileName {
    /// The files that every manifest lists.
    pub(super) const REQUIRED: [Self; 2] = [Self::Definitions, Self::Queues];

    pub(super) fn parse(text: &str) -> Option<Self> {
        let section = text.trim_matches(|c: char| !c.is_ascii_digit()).parse();
        let messages = Self::Messages(section.unwrap_or(0));
        let candidates = [
            Self::Manifest,
            Self::Definitions,
            Self::Queues,
            messages,
            Self::State,
        ];
        candidates.into_iter().find(|name| name.to_string() == text)
    }

    pub(super) fn path(self, directory: &Path) -> PathBuf {
        directory.join(self.to_string())
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Manifest => out.write_str("manifest.json"),
            Self::Definitions => out.write_str("definitions.json"),
            Self::Queues => out.write_str("queues.frames"),
            Self::Messages(section) => write!(out, "messages-{section:05}.frames"),
            Self::State => out.write_str("state.frames"),
        }
    }
}

impl From<FileName> for String {
    fn from(name: FileName) -> Self {
        name.to_string()
    }
}

/// Parses a name that a manifest may list.
impl TryFrom<String> for FileName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
            .filter(|name| *name != Self::Manifest)
            .ok_or_else(|| format!("{text:?} is not the name of a backup's file"))
    }
}
