//! The validated value of `http.path_prefix`.

use serde::Deserialize;

/// The first path segments of the routes. A prefix that began with one would be ambiguous.
const RESERVED: [&str; 3] = ["api", "metrics", "web"];

/// A path such as `/warren` without a final slash, or the empty string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct PathPrefix(String);

/// Why a path cannot be the prefix.
#[derive(Debug, thiserror::Error)]
pub enum PathPrefixError {
    /// The path is relative, or would need escaping or normalization.
    #[error("must be a path such as \"/warren\", made of letters, digits and -._~")]
    Malformed,
    /// The path collides with the routes.
    #[error("must not begin with /api, /metrics or /web")]
    Reserved,
}

impl PathPrefix {
    /// Returns the path.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for PathPrefix {
    type Error = PathPrefixError;

    fn try_from(text: String) -> Result<Self, PathPrefixError> {
        let path = text.trim_end_matches('/');
        let is_plain = |segment: &str| {
            let is_unreserved = |c: char| c.is_ascii_alphanumeric() || "-._~".contains(c);
            !matches!(segment, "" | "." | "..") && segment.chars().all(is_unreserved)
        };
        match path.split('/').collect::<Vec<_>>()[..] {
            ["", first, ..] if RESERVED.contains(&first) => Err(PathPrefixError::Reserved),
            ["", ref segments @ ..] if segments.iter().copied().all(is_plain) => {
                Ok(Self(path.to_owned()))
            }
            _ => Err(PathPrefixError::Malformed),
        }
    }
}
