//! Creates the minimal Debian system on which the package tests install Warren.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};

use super::background::BackgroundJob;
use crate::repository::Repository;
use crate::run;

/// Environment variable that names the Debian root file system on which the package tests install.
pub const DEBIAN_ROOT_VARIABLE: &str = "WARREN_DEBIAN";

/// Returns the Debian root file system for the package tests, or `None` if they must use a copy of
/// this machine.
pub fn debian_root(repository: &Repository, parent: &Path) -> Option<PathBuf> {
    if let Some(chosen) = env::var_os(DEBIAN_ROOT_VARIABLE) {
        return Some(PathBuf::from(chosen));
    }
    match bootstrap_debian(repository, parent) {
        Ok(directory) => Some(directory),
        Err(error) => {
            println!("missing: a clean Debian system for the package tests: {error:#}");
            println!(
                "the package tests will use a copy of this machine, or be skipped if that fails"
            );
            None
        }
    }
}

/// Creates a minimal Debian root file system unless it already exists. It uses this machine's
/// release, because the packages depend on the libraries that they were built against.
fn bootstrap_debian(repository: &Repository, parent: &Path) -> Result<PathBuf> {
    let release =
        fs::read_to_string("/etc/os-release").context("failed to read /etc/os-release")?;
    let codename = release
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="))
        .context("/etc/os-release has no VERSION_CODENAME")?;
    let directory = parent.join(format!("debian-{codename}"));
    if directory.is_dir() {
        return Ok(directory);
    }
    ensure!(
        may_mount(),
        "debootstrap needs permission to mount; run as root"
    );
    let mirror =
        mirror(codename).with_context(|| format!("apt has no source for Debian {codename}"))?;
    let partial = parent.join(format!("debian-{codename}.partial"));
    if partial.is_dir() {
        fs::remove_dir_all(&partial)?;
    }
    fs::create_dir_all(&partial)?;
    // Use a private mount namespace, so that an interrupted run leaves no mounts in the target
    // directory.
    let mut debootstrap = repository.command("unshare");
    debootstrap.args(["--mount", "debootstrap", "--variant=minbase"]);
    // The tests download nothing, and procps is the package's only dependency outside the base
    // system.
    debootstrap.args(["--include=procps", codename]);
    debootstrap.arg(&partial).arg(mirror);
    BackgroundJob::start(repository, "debootstrap", &mut debootstrap)?.wait()?;
    // Rename last, so that a partial system is never mistaken for a complete one.
    fs::rename(&partial, &directory)?;
    Ok(directory)
}

/// Returns the mirror that this machine's apt uses for a Debian release.
fn mirror(codename: &str) -> Option<String> {
    let codename = format!("Codename: {codename}");
    let arguments = [
        "indextargets",
        "--format",
        "$(REPO_URI)",
        "Label: Debian",
        codename.as_str(),
    ];
    let mirrors = run::capture("apt-get", &arguments)?;
    mirrors.lines().next().map(str::to_owned)
}

/// Returns whether this process may mount file systems, as debootstrap does.
pub fn may_mount() -> bool {
    run::capture("unshare", &["--mount", "true"]).is_some()
}
