//! The install step: runs `cargo install --git` as the manual describes, then starts the installed
//! server.
//!
//! The binaries are built from a git commit, without the checkout's cargo configuration. Two
//! shortcuts reduce the time from half an hour to minutes: Warren's own crates are not optimised,
//! and dependencies compiled by other steps are reused where possible.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::cluster;
use crate::repository::{Repository, unoptimised_args};
use crate::run;

/// Installs `warren` and `warrenctl` into the target directory and checks that they run.
pub fn check(repository: &Repository) -> Result<()> {
    let directory = repository.target().join("install");
    let origin = directory.join("origin");
    let commit = snapshot_working_tree(repository, &origin)?;
    let target = directory.join("target");
    let mut server = repository.compiler_into(&target, &["install"])?;
    server.arg(xtask_launcher::fast_build(&repository.root));
    server.args(unoptimised_args(&repository.root, "release")?);
    // Built alone, warrenctl enables different dependency features, and optimising those
    // dependencies would take minutes.
    let mut tool = repository.compiler_into(&target, &["install", "--debug"])?;
    tool.args(unoptimised_args(&repository.root, "dev")?);
    for (mut install, program) in [(server, "warren"), (tool, "warrenctl")] {
        install
            .args(["--locked", "--force", program])
            .arg(format!("--git=file://{}", origin.display()))
            // Cargo never checks packages from git for changes. The revision becomes part of their ids,
            // so that the builds of an earlier snapshot are not reused.
            .args(["--rev", &commit])
            .arg("--root")
            .arg(&directory);
        run::execute(&mut install)?;
    }
    let installed = Repository {
        root: repository.root.clone(),
        binaries: directory.join("bin"),
    };
    let warrenctl = installed.binaries.join("warrenctl");
    run::execute(installed.command(warrenctl).arg("--version"))?;
    cluster::check_default_config(&installed)
}

/// Creates a bare repository at `origin` with one commit of the current working tree, and returns the
/// commit's id. The checkout itself may be a shallow clone, which cargo cannot fetch from.
fn snapshot_working_tree(repository: &Repository, origin: &Path) -> Result<String> {
    if origin.exists() {
        fs::remove_dir_all(origin)
            .with_context(|| format!("failed to remove {}", origin.display()))?;
    }
    let mut init = repository.command("git");
    run::execute(init.args(["init", "--quiet", "--bare"]).arg(origin))?;
    let author = ["-c", "user.name=xtask", "-c", "user.email=xtask@localhost"];
    let commit = ["commit", "--quiet", "--no-gpg-sign", "--message=Checkout"];
    for args in [&["add", "--all"][..], &commit] {
        let mut git = repository.command("git");
        git.arg("--git-dir").arg(origin).arg("--work-tree=.");
        run::execute(git.args(author).args(args))?;
    }
    let head = run::capture(
        "git",
        &["--git-dir", &origin.to_string_lossy(), "rev-parse", "HEAD"],
    );
    head.context("failed to read the commit of the snapshot")
}
