//! Python for the tests: a virtual environment in the target folder with the versions of
//! `tests/requirements.txt`, and the lints of what is written in it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::packages::{self, Requirement};
use crate::repository::Repository;
use crate::run;

/// Lints all files of the repository. Which rules hold, `tests/ruff.toml` says.
pub fn lint(repository: &Repository) -> Result<()> {
    let python = environment(repository)?;
    let mut ruff = repository.command(python);
    ruff.args(["-m", "ruff", "check", "--quiet", "--no-cache"]);
    ruff.args(["--config", "tests/ruff.toml", "tests"]);
    run::execute(&mut ruff)
}

/// The virtual environment's Python; made anew when the requirements have changed.
pub fn environment(repository: &Repository) -> Result<PathBuf> {
    let requirements = repository.root.join("tests/requirements.txt");
    let wanted = fs::read_to_string(&requirements)
        .with_context(|| format!("cannot read {}", requirements.display()))?;
    let directory = repository.target().join("venv");
    let (python, stamp) = (
        directory.join("bin/python"),
        directory.join("requirements.installed"),
    );
    if python.is_file() && fs::read_to_string(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(python);
    }
    run::execute(
        repository
            .command(interpreter()?)
            .args(["-m", "venv", "--clear"])
            .arg(&directory),
    )?;
    install(repository, &python, &requirements)?;
    fs::write(&stamp, wanted).with_context(|| format!("cannot write {}", stamp.display()))?;
    Ok(python)
}

/// A Python that can make environments. The system's comes first: one that is built on the spot,
/// as by pyenv, lacks its optimisation by profile and takes a third longer.
fn interpreter() -> Result<&'static str> {
    let probe = "import sys, venv, ensurepip; assert sys.version_info >= (3, 11)";
    let is_usable = |python: &&str| run::capture(python, &["-c", probe]).is_some();
    let found = || ["/usr/bin/python3", "python3"].into_iter().find(is_usable);
    if let Some(python) = found() {
        return Ok(python);
    }
    let purpose = "Python with venv, for the tests";
    packages::ensure(&[Requirement::package("python3-venv", purpose)])?;
    found().context("there is no Python 3.11 or newer with venv")
}

fn install(repository: &Repository, python: &Path, requirements: &Path) -> Result<()> {
    let mut pip = repository.command(python);
    pip.args([
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--no-compile",
        "--requirement",
    ])
    .arg(requirements);
    run::execute(&mut pip)
}
