//! The text that `warren --version` and `warrenctl --version` print.
//!
//! Each commit recompiles this crate, so only the two programs depend on it.

use std::sync::LazyLock;

use warren_model::FeatureLevel;

/// The abbreviated commit of this build, or `unknown` if the source had no git history.
pub const COMMIT: &str = env!("SOURCE_COMMIT");

/// Returns the version, the commit and the newest feature level that this build supports.
#[must_use]
pub fn description() -> &'static str {
    static DESCRIPTION: LazyLock<String> = LazyLock::new(|| {
        let (version, level) = (env!("CARGO_PKG_VERSION"), FeatureLevel::NEWEST);
        format!("{version} (commit {COMMIT}, feature level {level})")
    });
    &DESCRIPTION
}
