//! Integration tests of the simulator binary: a seed is deterministic, and violations and gaps in
//! the coverage are reported.
//!
//! They run the binary because only it seeds the system randomness.
#![allow(clippy::unwrap_used)]

use std::process::{Command, Output};
use std::time::Duration;
use warren_simulations::Options;
use warren_simulations::coverage::{Coverage, Subject};
use warren_simulations::faults::FaultKind;

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_warren-simulations"))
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

fn fails(arguments: &[&str]) -> String {
    let output = simulate(arguments);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(1), "{arguments:?}: {text}");
    text
}

#[test]
fn run_reports_each_seed_and_its_coverage() {
    let run = ["run", "--scenario", "power-loss", "--minutes", "0.1"];
    let text = succeeds(&[&run[..], &["--seeds", "2"]].concat());
    assert!(text.contains("all invariants held"), "{text}");
    let passed = text.lines().filter(|line| line.contains(": ok, "));
    assert_eq!(passed.count(), 2, "{text}");
    assert!(text.contains("publish 2"), "{text}");
}

/// Only some seeds of this scenario have a long election, so the two that every scenario runs are too few.
#[test]
fn elections_on_saturated_disks_disconnect_no_client() {
    let run = ["run", "--scenario", "stalls-on-saturated-disks"];
    let text = succeeds(&[&run[..], &["--seeds", "12"]].concat());
    assert!(text.contains("all invariants held"), "{text}");
}

/// Only some seeds of this scenario send a burst of deliveries to the slow node.
#[test]
fn confirm_may_wait_behind_deliveries_to_a_slow_node() {
    let text = succeeds(&["run", "--scenario", "slow-leader", "--seeds", "8"]);
    assert!(text.contains("slow-confirm"), "{text}");
}

#[test]
fn scenario_that_misses_its_case_fails() {
    // The run ends before its first fault.
    let run = ["run", "--scenario", "power-loss", "--minutes", "0.01"];
    let text = fails(&[&run[..], &["--seeds", "1", "--cover"]].concat());
    assert!(text.contains("all invariants held"), "{text}");
    assert!(text.contains("never reached fault:power-loss"), "{text}");
}

#[test]
fn seed_repeats_packet_for_packet() {
    // openraft logs the calendar time when a disk is full.
    let has_full_disk = |seed: &u64| {
        let options = Options::from_seed(*seed, Some(Duration::from_secs(9)));
        Coverage::planned(&options).has(Subject::Fault(FaultKind::FullDisk))
    };
    let seed = (1..).find(has_full_disk).unwrap().to_string();
    for run in [
        &["--seed", &seed][..],
        &["--seed", "1", "--scenario", "queues"],
    ] {
        let text = succeeds(&[&["determinism", "--minutes", "0.15"], run].concat());
        assert!(text.contains("repeats"), "{text}");
    }
}

#[test]
fn violation_is_reported_with_replay_command() {
    let run = ["--seed", "3", "--scenario", "queues", "--minutes", "0.1"];
    let text = fails(&[&["replay", "--sabotage"], &run[..]].concat());
    let command = format!("cargo xtask simulate replay {}", run.join(" "));
    assert!(text.contains("violated"), "{text}");
    assert!(text.contains(&command), "{text}");
}

#[test]
fn failing_batch_prints_one_line_per_violation_and_saves_its_events() {
    let script = ["--scenario", "queues", "--minutes", "0.1", "--sabotage"];
    let text = fails(&[&["run", "--first", "3", "--seeds", "2"], &script[..]].concat());
    assert!(text.lines().count() < 20, "{text}");
    for seed in [3, 4] {
        let violation = format!("seed {seed} of queues violated");
        let lines = Vec::from_iter(text.lines().filter(|line| line.contains(&violation)));
        assert_eq!(lines.len(), 1, "{text}");
        let (_, rest) = lines[0].split_once("; events in ").unwrap();
        let (file, command) = rest.split_once("; reproduce with: ").unwrap();
        let expected = format!(
            "cargo xtask simulate replay --seed {seed} {}",
            script.join(" ")
        );
        assert_eq!(command, expected);
        let events = std::fs::read_to_string(file).unwrap();
        std::fs::remove_file(file).unwrap();
        assert!(
            events.contains(&violation) && events.lines().count() > 20,
            "{events}"
        );
    }
}
