//! The workflows step: checks the GitHub Actions workflows with actionlint.

use std::path::PathBuf;

use anyhow::Result;

use super::skips;
use crate::repository::Repository;
use crate::{run, system_packages};

const ACTIONLINT_VERSION: &str = "1.7.12";

/// Lints every file in `.github/workflows`, with conda-forge's actionlint or the one on `PATH`.
pub fn lint(repository: &Repository) -> Result<()> {
    let actionlint = if system_packages::on_path("micromamba") {
        let tools = repository.target().join("packages");
        system_packages::install_from_conda_forge("actionlint", ACTIONLINT_VERSION, &tools)?;
        tools.join(format!("actionlint-{ACTIONLINT_VERSION}/bin/actionlint"))
    } else if system_packages::on_path("actionlint") {
        PathBuf::from("actionlint")
    } else {
        return skips::record(repository, "neither micromamba nor actionlint is installed");
    };
    run::execute(&mut repository.command(actionlint))
}
