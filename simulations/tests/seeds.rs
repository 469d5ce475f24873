//! The simulator's binary: a few seeds hold, those that once failed do, and a seed repeats. In processes of their own, as the seeded randomness asks for.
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
    // Just so many that the binary is seen to work: many more are run by `cargo xtask test simulate`.
    let count = 2;
    let text = succeeds(&["run", "--seeds", &count.to_string(), "--minutes", "0.1"]);
    assert!(text.contains("all invariants held"), "{text}");
    let passed = text.lines().filter(|line| line.contains(": ok, "));
    assert_eq!(passed.count(), count, "{text}");
}

#[test]
#[ignore = "`cargo xtask test simulate` runs them, by `cargo xtask simulate pinned`"]
fn regression_seeds_pass() {
    let text = succeeds(&["pinned"]);
    assert!(text.contains("all invariants held"), "{text}");
}

#[test]
fn seed_repeats_packet_for_packet() {
    // Three nodes, crashes and partitions; and a full disk, of which openraft says when it was by the calendar.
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
        text.contains("has broken") && text.contains("cargo xtask simulate replay --seed 3"),
        "{text}"
    );
}
