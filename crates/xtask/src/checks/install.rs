//! `cargo install --git`, as the manual has it: the programs are built from what git has, without
//! the checkout's settings, and the server then runs a node.
//!
//! Two things differ, to take minutes instead of half an hour: Warren's own crates are not
//! optimised, and dependencies are taken from other steps where cargo finds them to be the same.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::cluster;
use crate::repository::{Repository, unoptimised};
use crate::run;

pub fn check(repository: &Repository) -> Result<()> {
    let folder = repository.target().join("install");
    let origin = folder.join("origin");
    commit_into(repository, &origin)?;
    let target = folder.join("target");
    let mut server = repository.compiler_into(&target, &["install"])?;
    server.args(unoptimised(&repository.root, "release")?);
    // By itself it wants other features of its dependencies, which would take minutes to optimise.
    let mut tool = repository.compiler_into(&target, &["install", "--debug"])?;
    tool.args(unoptimised(&repository.root, "dev")?);
    for (mut install, program) in [(server, "warren"), (tool, "warrenctl")] {
        install
            .args(["--locked", "--force", program])
            .arg(format!("--git=file://{}", origin.display()))
            .arg("--root")
            .arg(&folder);
        run::visibly(&mut install)?;
    }
    let installed = Repository {
        root: repository.root.clone(),
        binaries: folder.join("bin"),
    };
    let warrenctl = installed.binaries.join("warrenctl");
    run::visibly(installed.command(warrenctl).arg("--version"))?;
    cluster::bare(&installed)
}

/// Makes a repository whose one commit has the checkout's files as they are now. The checkout's
/// own may be shallow, which cargo cannot fetch from.
fn commit_into(repository: &Repository, origin: &Path) -> Result<()> {
    if origin.exists() {
        fs::remove_dir_all(origin)
            .with_context(|| format!("cannot remove {}", origin.display()))?;
    }
    let mut init = repository.command("git");
    run::visibly(init.args(["init", "--quiet", "--bare"]).arg(origin))?;
    let author = ["-c", "user.name=xtask", "-c", "user.email=xtask@localhost"];
    let commit = ["commit", "--quiet", "--no-gpg-sign", "--message=Checkout"];
    for words in [&["add", "--all"][..], &commit] {
        let mut git = repository.command("git");
        git.arg("--git-dir").arg(origin).arg("--work-tree=.");
        run::visibly(git.args(author).args(words))?;
    }
    Ok(())
}
