//! Steps that consist of cargo commands: lints, documentation, dependency checks, and the commands
//! that a Rust developer types without xtask.

use std::hash::{BuildHasher as _, RandomState};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::pure_packages;
use crate::repository::{Repository, TEST_FEATURES};
use crate::{run, system_packages};

const CARGO_DENY_VERSION: &str = "0.19.0";

/// Lints all targets, and type-checks the fuzz targets, which are outside the workspace.
pub fn clippy(repository: &Repository) -> Result<()> {
    let mut clippy = linter(repository, "clippy")?;
    run::execute(clippy.args(["--all-targets", "--", "-D", "warnings"]))?;
    for manifest in [
        "crates/amqp091/fuzz/Cargo.toml",
        "crates/amqp10/fuzz/Cargo.toml",
        "crates/amqp10-session/fuzz/Cargo.toml",
        "crates/mqtt-session/fuzz/Cargo.toml",
        "crates/stomp-session/fuzz/Cargo.toml",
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
    let mut doc = linter(repository, "doc")?;
    doc.args(["--no-deps", "--keep-going"]);
    run::execute(doc.env("RUSTDOCFLAGS", "-D warnings"))
}

/// Returns a cargo command that checks the workspace, and shares the dependencies of the test build.
fn linter(repository: &Repository, subcommand: &str) -> Result<Command> {
    let mut cargo = repository.test_profile(subcommand)?;
    cargo.args(["--workspace", TEST_FEATURES]);
    Ok(cargo)
}

/// Returns the command that tests the crates without I/O. It uses the dev profile, which recompiles
/// quickly after a change.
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

/// Checks the dependencies against `.cargo/deny.toml`, and against the security advisories if their
/// database can be downloaded.
pub fn deny(repository: &Repository) -> Result<()> {
    let program = install_cargo_deny(repository)?;
    let mut deny = repository.command(&program);
    deny.args(["--workspace", "check", "licenses", "bans", "sources"]);
    if let Err(error) = run::execute(repository.command(&program).args(["fetch", "db"])) {
        let reason = format!("advisories, because their database is unavailable: {error}");
        super::skips::record(repository, &reason)?;
    } else {
        deny.arg("advisories");
    }
    run::execute(&mut deny)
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
    let mut version = repository.fast_compiler("run")?;
    version.args(["--", "--version"]);
    version.stderr(std::process::Stdio::inherit());
    let output = version.output().context("failed to run cargo")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(
        printed.starts_with(concat!("warren ", env!("CARGO_PKG_VERSION"), " (commit ")),
        "`cargo run --release -- --version` printed {printed:?}"
    );
    run::execute(&mut repository.compiler(&["test"])?)
}
