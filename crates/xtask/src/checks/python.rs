//! Manages the Python virtual environment for the tests, and lints the Python code.
//!
//! The environment lives in the target directory and has the versions from
//! `tests/requirements.txt`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::repository::Repository;
use crate::run;
use crate::system_packages::{self, Requirement};

/// Runs ruff on `tests` and the manual's examples with the rules in `tests/ruff.toml`.
pub fn lint(repository: &Repository) -> Result<()> {
    let python = environment(repository)?;
    let mut ruff = repository.command(python);
    ruff.args(["-m", "ruff", "check", "--quiet", "--no-cache"]);
    ruff.args(["--config", "tests/ruff.toml", "tests", "crates/docs"]);
    run::execute(&mut ruff)
}

/// Returns the virtual environment's interpreter. Recreates the environment if the requirements
/// have changed.
pub fn environment(repository: &Repository) -> Result<PathBuf> {
    let requirements = repository.root.join("tests/requirements.txt");
    let wanted = fs::read_to_string(&requirements)
        .with_context(|| format!("failed to read {}", requirements.display()))?;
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
    ensure_build_tools(&python)?;
    install(repository, &python, &requirements)?;
    fs::write(&stamp, wanted).with_context(|| format!("failed to write {}", stamp.display()))?;
    Ok(python)
}

/// Finds a Python that can create virtual environments.
///
/// The system interpreter is preferred. A locally built one, such as pyenv's, lacks profile-guided
/// optimisation and takes a third longer.
fn interpreter() -> Result<&'static str> {
    let probe = "import sys, venv, ensurepip; assert sys.version_info >= (3, 11)";
    let is_usable = |python: &&str| run::capture(python, &["-c", probe]).is_some();
    let found = || ["/usr/bin/python3", "python3"].into_iter().find(is_usable);
    if let Some(python) = found() {
        return Ok(python);
    }
    let purpose = "Python with venv, for the tests";
    system_packages::ensure(&[Requirement::package("python3-venv", purpose)])?;
    found().context("Python 3.11 or newer with venv was not found")
}

/// Installs the tools with which pip compiles Qpid Proton.
fn ensure_build_tools(python: &Path) -> Result<()> {
    let probe = "import sysconfig; open(sysconfig.get_path('include') + '/Python.h')";
    let headers = Requirement {
        purpose: "Python's headers, for the tests' AMQP 1.0 client",
        package: "python3-dev".to_owned(),
        present: run::capture(&python.to_string_lossy(), &["-c", probe]).is_some(),
    };
    system_packages::ensure(&[headers, Requirement::program("gcc", "gcc", "a C compiler")])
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
