//! Integration tests of the simulator binary: a few seeds pass, the regression seeds pass, and a
//! seed is deterministic.
//!
//! They run the binary because only it seeds the system randomness.
#![allow(clippy::unwrap_used)]

use std::process::{Command, Output};

fn simulate(arguments: &[&str]) -> Output {
    let given = std::env::var_os("WARREN_SIMULATOR");
    Command::new(given.unwrap_or_else(|| env!("CARGO_BIN_EXE_warren-simulations").into()))
        .args(arguments)
        .output()
        .unwrap()
}

fn succeeds(arguments: &[&str]) -> String {
    let output = simulate(arguments);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(
        output.status.success(),
        "{arguments:?}: {text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    text
}

#[test]
fn first_seeds_pass() {
    // Only enough seeds to show that the binary works. `cargo xtask test simulate` runs many more.
    let count = 2;
    let text = succeeds(&["run", "--seeds", &count.to_string(), "--minutes", "0.1"]);
    assert!(text.contains("all invariants held"), "{text}");
    let passed = text.lines().filter(|line| line.contains(": ok, "));
    assert_eq!(passed.count(), count, "{text}");
}

#[test]
#[ignore = "`cargo xtask test pinned` runs these"]
fn regression_seeds_pass() {
    let text = succeeds(&["pinned"]);
    assert!(text.contains("all invariants held"), "{text}");
}

#[test]
fn seed_repeats_packet_for_packet() {
    // Seed 3 has three nodes with crashes and partitions. Seed 6155004 has a full disk, for which
    // openraft logs the calendar time.
    for seed in [&["3", "--minutes", "0.15"][..], &["6155004"]] {
        let text = succeeds(&[&["determinism", "--seed"], seed].concat());
        assert!(text.contains("repeats"), "{text}");
    }
}

#[test]
fn violation_is_reported_with_replay_command() {
    let output = simulate(&["replay", "--seed", "3", "--minutes", "0.1", "--sabotage"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(
        text.contains("violated") && text.contains("cargo xtask simulate replay --seed 3"),
        "{text}"
    );
}
