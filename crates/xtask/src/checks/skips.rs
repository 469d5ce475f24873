//! Collects the tests that a step skipped for a missing prerequisite.
//!
//! The skip log has one line with the reason for each such test. pytest appends to it through
//! `tests/blackbox/support/skips.py`, and the step runner empties it after each step.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;

use anyhow::{Context as _, Result};

use crate::repository::Repository;

/// Returns the path of the skip log. Each xtask process has its own, because steps also run in the
/// background.
pub fn log(repository: &Repository) -> PathBuf {
    let name = format!("skipped-{}.log", std::process::id());
    repository.target().join(name)
}

/// Records a check that the current step cannot run.
pub fn record(repository: &Repository, reason: &str) -> Result<()> {
    let path = log(repository);
    let file = OpenOptions::new().create(true).append(true).open(&path);
    file.and_then(|mut file| writeln!(file, "{reason}"))
        .with_context(|| format!("failed to write {}", path.display()))
}

/// Empties the skip log. Returns a summary of it, or `None` if nothing was skipped.
pub fn take_summary(repository: &Repository) -> Result<Option<String>> {
    let path = log(repository);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("failed to read {}", path.display()))?,
    };
    fs::remove_file(&path).with_context(|| format!("failed to remove {}", path.display()))?;
    let mut counts = BTreeMap::<&str, usize>::new();
    for reason in text.lines() {
        *counts.entry(reason).or_default() += 1;
    }
    let reasons: Vec<String> = counts
        .iter()
        .map(|(reason, count)| format!("{count} skipped: {reason}"))
        .collect();
    Ok((!reasons.is_empty()).then(|| reasons.join("; ")))
}
