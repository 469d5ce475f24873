//! Python for the tests: a virtual environment in the target folder with the versions of
//! `tests/requirements.txt`, and the lints of what is written in it.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use crate::packages::{self, Need};
use crate::repository::Repository;
use crate::run;

/// Lints all files of the repository. Which rules hold, `tests/ruff.toml` says.
pub fn lint(repository: &Repository) -> Result<()> {
    let python = environment(repository)?;
    let mut ruff = repository.command(python);
    ruff.args(["-m", "ruff", "check", "--quiet", "--no-cache"]);
    ruff.args(["--config", "tests/ruff.toml", "tests"]);
    run::visibly(&mut ruff)
}

/// The virtual environment's Python; made anew when the requirements have changed.
pub fn environment(repository: &Repository) -> Result<PathBuf> {
    packages::ensure(&[Need {
        what: "Python with venv, for the tests",
        package: "python3-venv".to_owned(),
        present: run::quietly("python3", &["-c", "import venv, ensurepip"]).is_some(),
    }])?;
    let requirements = repository.root.join("tests/requirements.txt");
    let wanted = fs::read_to_string(&requirements)
        .with_context(|| format!("cannot read {}", requirements.display()))?;
    let folder = repository.target().join("venv");
    let (python, stamp) = (
        folder.join("bin/python"),
        folder.join("requirements.installed"),
    );
    if python.is_file() && fs::read_to_string(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(python);
    }
    run::visibly(
        repository
            .command("python3")
            .args(["-m", "venv", "--clear"])
            .arg(&folder),
    )?;
    install(repository, &python, &requirements)?;
    fs::write(&stamp, wanted).with_context(|| format!("cannot write {}", stamp.display()))?;
    Ok(python)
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
    run::visibly(&mut pip)
}
