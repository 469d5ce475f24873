//! Steps that consist of cargo commands: lints, documentation, dependency checks, and the commands
//! that a Rust developer types without xtask.

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::pure_packages;
use crate::repository::Repository;
use crate::{run, system_packages};

const CARGO_DENY_VERSION: &str = "0.19.0";

/// Lints all targets, and type-checks the fuzz targets, which are outside the workspace.
pub fn clippy(repository: &Repository) -> Result<()> {
    let mut clippy = repository.compiler(&["clippy", "--workspace", "--all-targets"])?;
    run::execute(clippy.args(["--", "-D", "warnings"]))?;
    for manifest in [
        "crates/protocol/fuzz/Cargo.toml",
        "crates/amqp10/fuzz/Cargo.toml",
        "crates/amqp10-session/fuzz/Cargo.toml",
    ] {
        // The default feature is the fuzzer itself, which needs nightly Rust.
        let mut check = repository.compiler(&["check", "--no-default-features"])?;
        check
            .args(["--manifest-path", manifest])
            .arg("--target-dir")
            .arg(repository.target().join("fuzz"));
        run::execute(&mut check)?;
    }
    Ok(())
}

/// Builds the documentation of all workspace crates, and fails on a warning.
pub fn rustdoc(repository: &Repository) -> Result<()> {
    let mut doc = repository.compiler(&["doc", "--workspace", "--no-deps", "--keep-going"])?;
    run::execute(doc.env("RUSTDOCFLAGS", "-D warnings"))
}

/// Returns the command that tests the crates without I/O.
pub fn pure_tests(repository: &Repository) -> Result<Command> {
    let mut test = repository.compiler(&["test", "--features", "warren-queue/mutants"])?;
    test.args(pure_packages("--package"));
    Ok(test)
}

/// Runs the property tests with a random seed instead of the one in `.cargo/config.toml`.
pub fn pure_tests_with_random_seed(repository: &Repository) -> Result<()> {
    let seed = RandomState::new().hash_one(());
    println!("PROPTEST_RNG_SEED={seed}");
    run::execute(pure_tests(repository)?.env("PROPTEST_RNG_SEED", seed.to_string()))
}

/// Checks the dependencies against `.cargo/deny.toml`.
pub fn deny(repository: &Repository) -> Result<()> {
    let mut deny = repository.command(install_cargo_deny(repository)?);
    run::execute(deny.args(["--workspace", "check", "licenses", "bans", "sources"]))
}

/// Installs cargo-deny into the target directory and returns its path. It prefers conda-forge's
/// binary, because compiling it takes minutes.
fn install_cargo_deny(repository: &Repository) -> Result<PathBuf> {
    let tools = repository.target().join("packages");
    let prefix = tools.join(format!("cargo-deny-{CARGO_DENY_VERSION}"));
    let program = prefix.join("bin/cargo-deny");
    if system_packages::on_path("micromamba") {
        system_packages::install_from_conda_forge("cargo-deny", CARGO_DENY_VERSION, &tools)?;
    } else if !program.is_file() {
        let mut install = repository.compiler(&["install", "--locked", "--debug", "cargo-deny"])?;
        install.args(["--version", CARGO_DENY_VERSION, "--root"]);
        run::execute(install.arg(&prefix))?;
    }
    Ok(program)
}

/// Checks that `cargo run --release` runs the server and that `cargo test` passes.
pub fn plain_commands(repository: &Repository) -> Result<()> {
    let mut version = repository.release_compiler(&["run", "--release", "--", "--version"])?;
    version.stderr(std::process::Stdio::inherit());
    let output = version.output().context("failed to run cargo")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(
        printed.trim() == concat!("warren ", env!("CARGO_PKG_VERSION")),
        "`cargo run --release -- --version` printed {printed:?}"
    );
    run::execute(&mut repository.compiler(&["test"])?)
}

/// Fails if `cargo build` would compile the server with tokio's pausable test clock, which the
/// simulator enables.
pub fn check_default_features(repository: &Repository) -> Result<()> {
    let mut tree = repository.cargo(&["tree", "--edges=normal", "--invert=tokio", "--depth=0"]);
    let output = tree
        .arg("--format={f}")
        .output()
        .context("failed to run cargo tree")?;
    let features = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "cargo tree failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    ensure!(
        !features.contains("test-util"),
        "the default members enable tokio's test-util feature: {features}"
    );
    Ok(())
}
