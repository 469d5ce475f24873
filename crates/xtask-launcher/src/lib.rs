//! The cargo commands that xtask and its launcher share.
//!
//! Cargo recompiles a crate whenever its profile, its features or some of its environment differ. Both
//! programs therefore build with [`fast_build`] and [`PROGRAM_PACKAGES`], and compile each dependency
//! once. This crate must have no dependencies, so that it compiles in a second.

use std::path::Path;
use std::process::Command;

/// Selects the packages of the programs in `target/release`. Cargo unifies features across them, even
/// if `--bin` builds only one.
pub const PROGRAM_PACKAGES: [&str; 4] = [
    "--package=warren",
    "--package=warrenctl",
    "--package=warren-crash",
    "--package=xtask",
];

/// Returns a cargo command that runs in `root`.
pub fn cargo(root: &Path) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(root);
    // `cargo run` sets these variables, and ring's build script watches them. If they were inherited,
    // ring and its dependents would be recompiled after every manual cargo command.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    // Transparent huge pages save about 7 % of rustc's CPU time. Warren reads `_RJEM_MALLOC_CONF`.
    cargo.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    cargo
}

/// Returns the argument that makes cargo's release profile the one of xtask's builds.
pub fn fast_build(root: &Path) -> String {
    format!("--config={}", root.join(".cargo/fast-build.toml").display())
}

/// Returns whether `path` is the root of a Warren checkout.
pub fn is_root(path: &Path) -> bool {
    path.join("Cargo.lock").is_file()
        && path.join("cluster-config").is_dir()
        && path.join("crates/xtask").is_dir()
}
