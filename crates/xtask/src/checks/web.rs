//! The web step: type-checks and lints the management UI and checks its formatting, using the tools
//! in the management crate's `package.json`.

use anyhow::Result;

use super::skips;
use crate::repository::Repository;
use crate::run;
use crate::system_packages::{self, Requirement};

/// Installs the locked versions of the tools, and runs them.
pub fn lint(repository: &Repository) -> Result<()> {
    let npm = Requirement::program("npm", "npm", "npm, to check the management UI");
    if !system_packages::install_if_permitted(&[npm])? {
        return skips::record(repository, "npm is not installed");
    }
    let npm = |args: &[&str]| {
        let mut npm = repository.command("npm");
        npm.current_dir(repository.root.join("crates/management"));
        run::execute(npm.args(args))
    };
    npm(&["ci", "--ignore-scripts", "--no-audit", "--no-fund"])?;
    npm(&["run", "--silent", "check"])
}
