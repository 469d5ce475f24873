//! `cargo install --git`, as the manual has it: the programs are built from what git has, without
//! the checkout's settings, and the server then runs a node.
//!
//! Two things differ, to take minutes instead of half an hour: Rust is not optimised, and RocksDB
//! comes from ccache.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::cluster;
use crate::repository::Repository;
use crate::run;

pub fn check(repository: &Repository) -> Result<()> {
    let folder = repository.target().join("install");
    let origin = folder.join("origin");
    commit_into(repository, &origin)?;
    let mut install = repository.cargo(&["install", "--locked", "--debug", "--force"]);
    install
        .arg(format!("--git=file://{}", origin.display()))
        .args(["warren", "warrenctl"])
        .arg("--root")
        .arg(&folder)
        .arg("--target-dir")
        .arg(folder.join("target"))
        .env_remove("BINDGEN_EXTRA_CLANG_ARGS")
        .env_remove("CC")
        .env("CXX", repository.root.join(".cargo/c++"));
    run::visibly(&mut install)?;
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
