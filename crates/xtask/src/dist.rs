//! `cargo xtask package`: a Debian package, and an archive of the same files for other systems.
//!
//! Flow: the files are laid out as Debian's tools expect them, in `debian/warren` of a work folder.
//! The archive is made of that tree; those tools then find the libraries that the programs need and
//! build the package. Completions and manual pages come from the programs themselves.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::packages::{self, Requirement};
use crate::repository::Repository;
use crate::run::{self, EX_USAGE, ExitError};

/// The packages' files, within the work folder.
const STAGING_TREE: &str = "debian/warren";
const CONFIGURATION: &str = "etc/warren/warren.toml";
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/warrenctl"),
    ("zsh", "usr/share/zsh/vendor-completions/_warrenctl"),
    ("fish", "usr/share/fish/vendor_completions.d/warrenctl.fish"),
];

/// The options of `cargo xtask package`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The packages' version.
    #[arg(long, default_value = env!("CARGO_PKG_VERSION"))]
    version: String,
    /// The folder for the packages [default: target/dist].
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// Take warren and warrenctl from this folder instead of building them.
    #[arg(long, value_name = "FOLDER")]
    binaries: Option<PathBuf>,
}

/// The tools that packages are built with.
pub fn requirement() -> Requirement {
    Requirement::program("dpkg-shlibdeps", "dpkg-dev", "Debian's tools for packages")
}

/// Builds both packages.
pub fn run(arguments: &Arguments) -> Result<()> {
    let (repository, version) = (Repository::find()?, &arguments.version);
    packages::ensure(&[requirement()])?;
    if run::capture("dpkg", &["--validate-version", "--", version]).is_none() {
        let text = format!("'{version}' is no version of a Debian package, as 1.2.3 is");
        return Err(ExitError::error(EX_USAGE, text));
    }
    if arguments.binaries.is_none() {
        repository.build()?;
    }
    let binaries = arguments.binaries.as_ref().unwrap_or(&repository.binaries);
    let default_out = repository.target().join("dist");
    let out = std::path::absolute(arguments.out.as_ref().unwrap_or(&default_out))?;
    fs::create_dir_all(&out).with_context(|| format!("cannot make {}", out.display()))?;
    let architecture =
        run::capture("dpkg", &["--print-architecture"]).context("dpkg names no architecture")?;
    let output_path = |kind| out.join(format!("warren_{version}_{architecture}.{kind}"));
    let (archive, deb) = (output_path("tar.gz"), output_path("deb"));

    let work = tempfile::tempdir_in(&out)?;
    let tree = work.path().join(STAGING_TREE);
    stage_files(&repository, binaries, &tree)?;
    let mut tar = Command::new("tar");
    tar.args(["--owner=root:0", "--group=root:0", "--sort=name", "-czf"]);
    run::execute(tar.arg(&archive).arg(".").current_dir(&tree))?;
    build_deb(&repository, work.path(), version, &deb)?;
    println!("{}\n{}", deb.display(), archive.display());
    Ok(())
}

fn stage_files(repository: &Repository, binaries: &Path, tree: &Path) -> Result<()> {
    let (sources, manual) = (repository.cluster_config(), tree.join("usr/share/man/man1"));
    for name in ["warren", "warrenctl"] {
        let program = tree.join("usr/bin").join(name);
        copy(&binaries.join(name), &program)?;
        run::execute(Command::new("strip").arg(&program))?;
        run::execute(Command::new(&program).arg("manual").arg(&manual))?;
    }
    run::execute(Command::new("gzip").arg("-9nr").arg(&manual))?;
    for (shell, path) in COMPLETIONS {
        let file = fs::File::create(with_parent_dir(&tree.join(path))?)?;
        let mut warrenctl = Command::new(tree.join("usr/bin/warrenctl"));
        run::execute(warrenctl.args(["completions", shell]).stdout(file))?;
    }
    for (from, to) in [
        ("package/warren.toml", CONFIGURATION),
        (
            "systemd/warren.service",
            "usr/lib/systemd/system/warren.service",
        ),
        ("install.md", "usr/share/doc/warren/install.md"),
        ("configuration.md", "usr/share/doc/warren/configuration.md"),
        ("security.md", "usr/share/doc/warren/security.md"),
        ("operations.md", "usr/share/doc/warren/operations.md"),
        ("backup.md", "usr/share/doc/warren/backup.md"),
        ("../LICENSE", "usr/share/doc/warren/copyright"),
    ] {
        copy(&sources.join(from), &tree.join(to))?;
    }
    set_modes(tree)
}

fn build_deb(repository: &Repository, work: &Path, version: &str, deb: &Path) -> Result<()> {
    let sources = repository.cluster_config().join("package");
    let control = work.join(STAGING_TREE).join("DEBIAN");
    for script in ["postinst", "prerm", "postrm"] {
        copy(&sources.join(script), &control.join(script))?;
    }
    fs::write(control.join("conffiles"), format!("/{CONFIGURATION}\n"))?;
    copy(&sources.join("control"), &work.join("debian/control"))?;
    // dpkg-gencontrol takes the version from a changelog, which is not shipped.
    let signature = "-- Warren <warren@example.org>  Thu, 01 Jan 2026 00:00:00 +0000";
    let changelog =
        format!("warren ({version}) stable; urgency=low\n\n  * Built.\n\n {signature}\n");
    fs::write(work.join("debian/changelog"), changelog)?;
    let tool = |program| {
        let mut command = Command::new(program);
        command.current_dir(work);
        command
    };
    let programs = ["warren", "warrenctl"].map(|name| format!("{STAGING_TREE}/usr/bin/{name}"));
    run::execute(tool("dpkg-shlibdeps").args(programs))?;
    run::execute(tool("dpkg-gencontrol").arg(format!("-P{STAGING_TREE}")))?;
    set_modes(&control)?;
    run::execute(
        tool("dpkg-deb")
            .args([
                "--root-owner-group",
                "-Zgzip",
                "-z6",
                "--build",
                STAGING_TREE,
            ])
            .arg(deb),
    )
}

/// Makes the modes the same under any umask.
fn set_modes(directory: &Path) -> Result<()> {
    run::execute(
        Command::new("chmod")
            .args(["-R", "u=rwX,go=rX,g-s"])
            .arg(directory),
    )
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::copy(from, with_parent_dir(to)?)
        .with_context(|| format!("cannot copy {}", from.display()))?;
    Ok(())
}

/// Makes the folder that a file is to lie in.
fn with_parent_dir(file: &Path) -> Result<&Path> {
    file.parent().map(fs::create_dir_all).transpose()?;
    Ok(file)
}
