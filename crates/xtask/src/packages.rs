//! Debian packages: what is missing is installed as root or through sudo, or named with the one line that installs it.
//!
//! A need is judged by what it brings (a program, a library), not by a package's name, so that a machine that has it from elsewhere is
//! left alone.

use std::fs;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::run::{self, EX_UNAVAILABLE, ExitError};

/// Something that a task needs from the machine.
#[derive(Debug)]
pub struct Requirement {
    /// Its purpose, for the message.
    pub purpose: &'static str,
    /// The Debian package that brings it.
    pub package: String,
    /// Whether it is there.
    pub present: bool,
}

impl Requirement {
    /// A program on the path.
    pub fn program(program: &str, package: &str, purpose: &'static str) -> Self {
        Self {
            purpose,
            package: package.to_owned(),
            present: on_path(program),
        }
    }

    /// A package that brings no program to look for.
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

/// Installs what is missing, or fails and says how to install it.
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
            format!("needs Debian packages; as root: {line}"),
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
    done.map_err(|error| ExitError::error(EX_UNAVAILABLE, format!("{error}; as root: {line}")))
}

/// Unpacks what these packages hold, each into a folder of its name within `into`, and installs
/// nothing: no service starts, and what they depend on is not asked for. A package that is unpacked
/// already stays.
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
        recreate_dir(&downloads).with_context(|| format!("cannot make {}", downloads.display()))?;
        if download(package, &downloads).is_err() {
            // The lists of packages may be old, or not be there.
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
        // Only what is whole gets its name.
        fs::rename(&unpacked, &directory)?;
        fs::remove_dir_all(&downloads)?;
    }
    Ok(())
}

/// Installs a release of a package from conda-forge in the folder `PACKAGE-VERSION` within `into`.
/// Debian has no micromamba to install, so a machine without it goes without the package.
pub fn install_from_conda_forge(package: &str, version: &str, into: &Path) -> Result<()> {
    let directory = into.join(format!("{package}-{version}"));
    // Its programs know their folder, so it cannot be renamed when it is whole.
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
            format!("needs lists of Debian packages; as root: {line}"),
        ));
    };
    let words = [prefix.as_slice(), &["apt-get", "update", "-q"]].concat();
    let mut command = Command::new(words.first().copied().unwrap_or("apt-get"));
    command.args(words.iter().skip(1));
    run::execute(&mut command)
}

/// The archive that was downloaded.
fn find_deb(directory: &Path) -> Result<PathBuf> {
    let archive = fs::read_dir(directory)?
        .flatten()
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|kind| kind == "deb"));
    archive.with_context(|| format!("apt-get has left no package in {}", directory.display()))
}

/// The words before `apt-get` that make it run as root, if there is a way.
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
    // Someone is there to type the password.
    (on_path("sudo") && std::io::stdin().is_terminal()).then(|| vec!["sudo"])
}

/// Whether a program of this name is on the path.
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
