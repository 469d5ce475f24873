//! The program behind `cargo xtask`. It says how long the command will take, builds xtask, and runs it.
//!
//! With `cargo run`, xtask would first compile its dependencies silently, and in a profile that no other
//! build uses.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use xtask_launcher::{PROGRAM_PACKAGES, cargo, fast_build, is_root};

const CLUSTER_ESTIMATE: &str =
    "The first build takes about 16 minutes on two cores. Later starts take seconds.";
const TEST_ESTIMATE: &str = "After the first build, the basic tier takes about 18 minutes on two cores, most of it compiling.";
const STANDARD_ESTIMATE: &str =
    "After the first build, the standard tier takes about an hour on two slow cores.";
const PACKAGED_ESTIMATE: &str = "The first packaged build takes about 40 minutes on two cores.";
const FULL_ESTIMATE: &str = "The full tier takes several hours on two cores.";
/// The exit code for an internal error, from `sysexits.h`.
const EX_SOFTWARE: u8 = 70;

fn main() -> ExitCode {
    let error = launch().unwrap_or_else(|error| error);
    eprintln!("xtask: {error}");
    ExitCode::from(EX_SOFTWARE)
}

/// Replaces this process with xtask, and so returns only after an error.
fn launch() -> io::Result<io::Error> {
    let (here, launcher) = (std::env::current_dir()?, std::env::current_exe()?);
    let root = here
        .ancestors()
        .find(|path| is_root(path))
        .ok_or_else(|| io::Error::other("run `cargo xtask` inside a Warren checkout"))?;
    // The launcher is in `target/debug`, so its own path accounts for `CARGO_TARGET_DIR`.
    let target = launcher
        .ancestors()
        .nth(2)
        .map_or_else(|| root.join("target"), Path::to_owned);
    let (xtask, server) = (target.join("release/xtask"), target.join("release/warren"));

    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let words: Vec<&str> = arguments.iter().filter_map(|word| word.to_str()).collect();
    if let Some(estimate) = estimate(&words, server.exists()) {
        eprintln!("{estimate}");
    }
    // A build would wait for any other build, and stopping a node must not.
    if !(xtask.exists() && controls_cluster(&words)) {
        let mut build = cargo(root);
        build.args(["build", "--release", &fast_build(root), "--bin=xtask"]);
        build
            .args(PROGRAM_PACKAGES)
            .arg("--target-dir")
            .arg(&target);
        if !build.status()?.success() {
            return Err(io::Error::other("failed to build xtask"));
        }
    }
    Ok(Command::new(xtask).args(arguments).exec())
}

/// Returns whether the command acts on a cluster that has already been built.
fn controls_cluster(arguments: &[&str]) -> bool {
    let is_action = |word: &&str| ["down", "kill", "start", "stop"].contains(word);
    arguments.first() == Some(&"cluster") && arguments.iter().any(is_action)
}

/// Returns how long the command usually takes, if that is long.
fn estimate(arguments: &[&str], is_server_built: bool) -> Option<&'static str> {
    let (task, rest) = arguments.split_first()?;
    let has = |words: &[&str]| rest.iter().any(|word| words.contains(word));
    match *task {
        _ if has(&["--help", "-h", "--no-build"]) || controls_cluster(arguments) => None,
        "cluster" if has(&["--packaged"]) => Some(PACKAGED_ESTIMATE),
        "cluster" if !is_server_built => Some(CLUSTER_ESTIMATE),
        "test" if has(&["full"]) => Some(FULL_ESTIMATE),
        "test" if has(&["standard"]) => Some(STANDARD_ESTIMATE),
        "test" if has(&["basic"]) || rest.iter().all(|word| word.starts_with('-')) => {
            Some(TEST_ESTIMATE)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_commands_have_an_estimate() {
        let (cluster, test) = (Some(CLUSTER_ESTIMATE), Some(TEST_ESTIMATE));
        for (command, is_server_built, expected) in [
            ("cluster", false, cluster),
            ("cluster --nodes 1", false, cluster),
            ("cluster", true, None),
            ("cluster down", false, None),
            ("cluster --help", false, None),
            ("test", true, test),
            ("test --no-skips", true, test),
            ("test basic", true, test),
            ("test standard", true, Some(STANDARD_ESTIMATE)),
            ("test full", true, Some(FULL_ESTIMATE)),
            ("cluster --packaged", true, Some(PACKAGED_ESTIMATE)),
            ("cluster --data-dir d kill 2", false, None),
            ("test --keep-going fmt", false, None),
            ("", false, None),
        ] {
            let words: Vec<&str> = command.split_whitespace().collect();
            assert_eq!(estimate(&words, is_server_built), expected, "{command}");
        }
    }

    #[test]
    fn readme_gives_the_same_times() -> io::Result<()> {
        let readme = std::fs::read_to_string("../../README.md")?;
        for estimate in [CLUSTER_ESTIMATE, TEST_ESTIMATE] {
            let time = estimate.split("takes ").nth(1).unwrap_or(estimate);
            let time = time.split(" on ").next().unwrap_or(time);
            assert!(readme.contains(time), "{time}");
        }
        Ok(())
    }
}
