//! Installs missing system packages, and fetches packages that tests use without installing them.
//!
//! Installation runs `apt-get` as root or through sudo. If neither is possible, the error gives the
//! command to run. Where possible, a requirement is detected by the program or library that it
//! provides and not by its package name, so a tool that was installed some other way is accepted.

use std::fs;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::run::{self, EX_UNAVAILABLE, ExitError};

/// A program or library that a task requires on this machine.
#[derive(Debug)]
pub struct Requirement {
    /// Description shown when the requirement is missing.
    pub purpose: &'static str,
    /// The Debian package that provides it.
    pub package: String,
    /// Whether it is already installed.
    pub present: bool,
}

impl Requirement {
    /// Requires `program` to be on `PATH`.
    pub fn program(program: &str, package: &str, purpose: &'static str) -> Self {
        Self {
            purpose,
            package: package.to_owned(),
            present: on_path(program),
        }
    }

    /// Requires a Debian package that provides no program to search for.
    pub fn package(package: &str, purpose: &'static str) -> Self {
        let status = run::capture("dpkg-query", &["-W", "-f", "${Status}", package]);
        let present = status.is_some_and(|status| status.ends_with("ok installed"));
        Self {
            purpose,
            package: package.to_owned(),
            present,
        }
    }
}

/// Installs the missing requirements. If that is not possible, the error gives the command to run.
pub fn ensure(requirements: &[Requirement]) -> Result<()> {
    let missing: Vec<&Requirement> = requirements
        .iter()
        .filter(|requirement| !requirement.present)
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    for requirement in &missing {
        println!("missing: {} ({})", requirement.purpose, requirement.package);
    }
    let mut packages: Vec<&str> = missing
        .iter()
        .map(|requirement| requirement.package.as_str())
        .collect();
    packages.dedup();
    let line = format!(
        "apt-get update && apt-get install -y --no-install-recommends {}",
        packages.join(" ")
    );
    let Some(prefix) = root_prefix() else {
        return Err(ExitError::error(
            EX_UNAVAILABLE,
            format!("required Debian packages are missing; run as root: {line}"),
        ));
    };
    let apt = |arguments: &[&str]| {
        let words: Vec<&str> = prefix
            .iter()
            .copied()
            .chain(["apt-get"])
            .chain(arguments.iter().copied())
            .collect();
        let mut command = Command::new(words.first().copied().unwrap_or("apt-get"));
        command
            .args(words.iter().skip(1))
            .env("DEBIAN_FRONTEND", "noninteractive");
        run::execute(&mut command)
    };
    let install = [
        &["install", "-y", "-q", "--no-install-recommends"],
        packages.as_slice(),
    ]
    .concat();
    let done = apt(&["update", "-q"]).and_then(|()| apt(&install));
    done.map_err(|error| ExitError::error(EX_UNAVAILABLE, format!("{error}; run as root: {line}")))
}

/// Installs the missing requirements if this user may. Returns false if some remain missing.
pub fn install_if_permitted(requirements: &[Requirement]) -> Result<bool> {
    if requirements.iter().any(|required| !required.present) && root_prefix().is_none() {
        return Ok(false);
    }
    ensure(requirements).map(|()| true)
}

/// Extracts each package into a subdirectory of `into` named after the package.
///
/// Nothing is installed: no service starts and no dependencies are fetched. Packages that are
/// already extracted are skipped.
pub fn unpack(packages: &[&str], into: &Path) -> Result<()> {
    for package in packages {
        let directory = into.join(package);
        if directory.is_dir() {
            continue;
        }
        let downloads = into.join(format!("{package}.download"));
        let recreate_dir = |directory: &Path| {
            if directory.is_dir() {
                fs::remove_dir_all(directory)?;
            }
            fs::create_dir_all(directory)
        };
        recreate_dir(&downloads)
            .with_context(|| format!("failed to create {}", downloads.display()))?;
        if download(package, &downloads).is_err() {
            // The package lists may be stale or missing.
            update_package_lists()?;
            download(package, &downloads)?;
        }
        let archive = find_deb(&downloads)?;
        let unpacked = downloads.join("unpacked");
        run::execute(
            Command::new("dpkg-deb")
                .arg("-x")
                .arg(&archive)
                .arg(&unpacked),
        )?;
        // Rename last, so that a partial extraction is never mistaken for a complete one.
        fs::rename(&unpacked, &directory)?;
        fs::remove_dir_all(&downloads)?;
    }
    Ok(())
}

/// Installs one version of a conda-forge package into `PACKAGE-VERSION` inside `into`.
///
/// Debian does not package micromamba, so the package is skipped on a machine without it.
pub fn install_from_conda_forge(package: &str, version: &str, into: &Path) -> Result<()> {
    let directory = into.join(format!("{package}-{version}"));
    // Conda programs embed their prefix, so the directory cannot be renamed on completion. A marker
    // file records completion instead.
    let marker = directory.join("installed");
    if marker.exists() {
        return Ok(());
    }
    if !on_path("micromamba") {
        println!("missing: micromamba; tests that need {package} {version} are skipped");
        return Ok(());
    }
    let mut create = Command::new("micromamba");
    create.args(["create", "-y", "-q", "-c", "conda-forge", "-p"]);
    run::execute(create.arg(&directory).arg(format!("{package}={version}")))?;
    Ok(fs::write(marker, "")?)
}

fn download(package: &str, into: &Path) -> Result<()> {
    let mut apt = Command::new("apt-get");
    apt.args(["download", "-q", package]).current_dir(into);
    run::execute(&mut apt)
}

fn update_package_lists() -> Result<()> {
    let Some(prefix) = root_prefix() else {
        let line = "apt-get update".to_owned();
        return Err(ExitError::error(
            EX_UNAVAILABLE,
            format!("the Debian package lists are missing or stale; run as root: {line}"),
        ));
    };
    let words = [prefix.as_slice(), &["apt-get", "update", "-q"]].concat();
    let mut command = Command::new(words.first().copied().unwrap_or("apt-get"));
    command.args(words.iter().skip(1));
    run::execute(&mut command)
}

/// Returns the path of the downloaded `.deb` file.
fn find_deb(directory: &Path) -> Result<PathBuf> {
    let archive = fs::read_dir(directory)?
        .flatten()
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|kind| kind == "deb"));
    archive.with_context(|| format!("apt-get downloaded no package into {}", directory.display()))
}

/// Returns the command prefix that runs `apt-get` as root, or `None` if that is not possible.
fn root_prefix() -> Option<Vec<&'static str>> {
    if !on_path("apt-get") {
        return None;
    }
    if nix::unistd::geteuid().is_root() {
        return Some(Vec::new());
    }
    if run::capture("sudo", &["-n", "true"]).is_some() {
        return Some(vec!["sudo", "-n"]);
    }
    // With a terminal, sudo can prompt for the password.
    (on_path("sudo") && std::io::stdin().is_terminal()).then(|| vec!["sudo"])
}

/// Returns whether `program` is on `PATH`.
pub fn on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_path_finds_only_existing_programs() {
        assert!(on_path("sh"));
        assert!(!on_path("no-such-program-as-this"));
    }

    #[test]
    fn unpacked_package_is_not_downloaded_again() -> Result<()> {
        let directory = tempfile::tempdir()?;
        fs::create_dir(directory.path().join("no-such-package"))?;
        unpack(&["no-such-package"], directory.path())
    }

    #[test]
    fn satisfied_requirements_install_nothing() {
        let requirements = [Requirement::program("sh", "dash", "a shell")];
        assert!(requirements[0].present);
        assert!(ensure(&requirements).is_ok());
    }
}
