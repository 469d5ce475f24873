//! The rules step: checks the dependencies between crates and the restrictions on pure crates.
//!
//! A crate may depend on the crates listed for it in `ALLOWED_DEPENDENCIES`, and transitively on
//! theirs. The session, routing, queue and placement crates must not depend on each other. Clippy
//! restricts which functions a pure crate may call; this module checks that all pure crates share
//! that clippy configuration.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

use crate::repository::Repository;

/// The workspace crates that each crate may depend on, lowest layer first. The relation is
/// transitive.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("warren-test-support", &[]),
    ("warren-memory", &[]),
    ("warren-text", &[]),
    ("warren-amqp091", &[]),
    ("warren-amqp091-client", &["warren-amqp091"]),
    ("warren-auth", &[]),
    ("warren-auth-backends", &["warren-auth", "warren-text"]),
    ("warren-model", &["warren-amqp091"]),
    ("warren-session-host", &["warren-model"]),
    ("warren-amqp091-session", &["warren-session-host"]),
    ("warren-mqtt-session", &["warren-session-host"]),
    ("warren-amqp10", &["warren-model"]),
    ("warren-amqp10-client", &["warren-amqp10"]),
    (
        "warren-amqp10-session",
        &["warren-amqp10", "warren-session-host"],
    ),
    ("warren-stomp-session", &["warren-session-host"]),
    (
        "warren-stream-protocol",
        &["warren-amqp10", "warren-session-host"],
    ),
    ("warren-backup", &["warren-model"]),
    ("warren-routing", &["warren-model"]),
    ("warren-queue", &["warren-model"]),
    (
        "warren-links",
        &[
            "warren-memory",
            "warren-routing",
            "warren-amqp091-client",
            "warren-amqp10-client",
        ],
    ),
    ("warren-placement", &["warren-model"]),
    ("warren-admission", &["warren-model"]),
    ("warren-version", &["warren-model"]),
    ("warren-passwords", &["warren-model"]),
    ("warren-rabbitmq-conf", &["warren-model", "warren-text"]),
    ("warren-storage", &["warren-model", "warren-test-support"]),
    ("warren-storage-log", &["warren-storage", "warren-memory"]),
    ("warren-storage-rocksdb", &["warren-storage-log"]),
    ("warren-transport", &["warren-model", "warren-text"]),
    (
        "warren-consensus",
        &[
            "warren-memory",
            "warren-routing",
            "warren-queue",
            "warren-placement",
            "warren-storage",
            "warren-transport",
        ],
    ),
    ("warren-shard-store", &["warren-consensus", "warren-backup"]),
    (
        "warren-node-core",
        &[
            "warren-admission",
            "warren-amqp091-session",
            "warren-stream-protocol",
            "warren-shard-store",
            "warren-links",
            "warren-passwords",
            "warren-auth",
        ],
    ),
    (
        "warren-node-clients",
        &[
            "warren-node-core",
            "warren-mqtt-session",
            "warren-amqp10-session",
            "warren-stomp-session",
        ],
    ),
    ("warren-node-shards", &["warren-node-core"]),
    (
        "warren-node",
        &["warren-node-clients", "warren-node-shards"],
    ),
    ("warren-api-types", &[]),
    ("warren-definitions-syntax", &[]),
    (
        "warren-definitions",
        &["warren-routing", "warren-api-types"],
    ),
    (
        "warren-management",
        &["warren-node", "warren-amqp091-client", "warren-definitions"],
    ),
    (
        "warren",
        &[
            "warren-node",
            "warren-management",
            "warren-storage-rocksdb",
            "warren-auth-backends",
            "warren-definitions-syntax",
            "warren-rabbitmq-conf",
            "warren-version",
            "warren-certificates",
        ],
    ),
    ("warren-certificates", &["warren-text"]),
    (
        "warrenctl",
        &[
            "warren-node",
            "warren-management",
            "warren-certificates",
            "warren-definitions-syntax",
            "warren-rabbitmq-conf",
            "warren-version",
        ],
    ),
    (
        "warren-bench",
        &[
            "warren-node",
            "warren-management",
            "warren-amqp091-client",
            "warren-amqp10-client",
        ],
    ),
    // Checks the server from outside, using only the wire protocol.
    (
        "warren-crash",
        &["warren-amqp091-client", "warren-test-support"],
    ),
    ("xtask-launcher", &[]),
    (
        "xtask",
        &[
            "xtask-launcher",
            "warren-amqp091-client",
            "warren-certificates",
            "warren-test-support",
        ],
    ),
    (
        "warren-simulations",
        &[
            "warren-amqp10-client",
            "warren-node",
            "warren-management",
            "warren-amqp091-client",
            "warren-certificates",
        ],
    ),
    // A third-party client, which must not use any Warren crate.
    ("warren-client-lapin", &[]),
];

/// The pure crates. They do no I/O, read no clock, use no randomness and never iterate over a
/// randomly ordered map.
const PURE: &[&str] = &[
    "warren-amqp091",
    "warren-model",
    "warren-session-host",
    "warren-amqp091-session",
    "warren-mqtt-session",
    "warren-amqp10",
    "warren-amqp10-session",
    "warren-stomp-session",
    "warren-stream-protocol",
    "warren-routing",
    "warren-queue",
    "warren-placement",
    "warren-admission",
];

/// Third-party crates that a pure crate may use. None of them reads a clock, uses randomness or
/// does I/O by itself.
const PURE_DEPENDENCIES: &[&str] = &[
    "base64",
    "blake3",
    "bytes",
    "crc32fast",
    "fancy-regex",
    "flate2",
    "hashbrown",
    "lz4_flex",
    "memchr",
    "percent-encoding",
    "regex",
    "rkyv",
    "ruzstd",
    "serde",
    "serde_json",
    "sha2",
    "slab",
    "smallvec",
    "snap",
    "thiserror",
    "twox-hash",
];

/// The clippy configuration that forbids impure calls.
const PURE_CLIPPY: &str = "crates/xtask/pure-crates.clippy.toml";

/// Returns cargo arguments that repeat `flag` before the name of each pure crate.
pub fn pure_packages(flag: &'static str) -> Vec<&'static str> {
    PURE.iter().flat_map(|name| [flag, name]).collect()
}

/// Checks the workspace manifests, the pure crates' clippy configuration and the layering of the
/// large crates.
pub fn check(repository: &Repository) -> Result<()> {
    let output = repository
        .cargo(&[
            "metadata",
            "--format-version",
            "1",
            "--no-deps",
            "--offline",
        ])
        .output()
        .context("failed to run cargo metadata")?;
    if !output.status.success() {
        bail!(
            "cargo metadata failed: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
    let metadata: Value = serde_json::from_slice(&output.stdout)
        .context("failed to parse the output of cargo metadata")?;
    let dependencies = dependencies(&metadata)?;
    let mut violations = violations(&dependencies);
    violations.extend(check_clippy_links(repository)?);
    violations.extend(super::layers::violations(&repository.root)?);
    violations.extend(super::adapters::violations(&repository.root)?);
    violations.extend(super::alarms::violations(&repository.root)?);
    violations.extend(super::levels::violations(&repository.root)?);
    violations.extend(super::sizes::violations(&repository.root)?);
    if !violations.is_empty() {
        bail!("rules violated:\n  {}", violations.join("\n  "));
    }
    super::features::check(repository)?;
    println!(
        "{} dependencies follow the layering rules; {} pure crates share {PURE_CLIPPY}",
        dependencies.len(),
        PURE.len()
    );
    Ok(())
}

/// One dependency in a crate's manifest.
#[derive(Debug, PartialEq, Eq)]
struct Dependency {
    from: String,
    to: String,
    /// Whether `to` is a workspace crate.
    in_workspace: bool,
    /// Whether this is a dev-dependency.
    dev: bool,
}

fn dependencies(metadata: &Value) -> Result<Vec<Dependency>> {
    let packages = metadata
        .get("packages")
        .and_then(Value::as_array)
        .context("cargo metadata has no packages")?;
    let text = |value: &Value, key: &str| {
        value
            .get(key)
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let mut found = Vec::new();
    for package in packages {
        for dependency in package
            .get("dependencies")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
        {
            found.push(Dependency {
                from: text(package, "name"),
                to: text(dependency, "name"),
                in_workspace: dependency.get("path").is_some_and(Value::is_string),
                dev: text(dependency, "kind") == "dev",
            });
        }
        let name = text(package, "name");
        if !ALLOWED_DEPENDENCIES.iter().any(|(from, _)| *from == name) {
            bail!(
                "crate {name} has no dependency rule; add it to ALLOWED_DEPENDENCIES in crates/xtask/src/checks/rules.rs"
            );
        }
    }
    Ok(found)
}

fn violations(dependencies: &[Dependency]) -> Vec<String> {
    let mut violations = Vec::new();
    for Dependency {
        from,
        to,
        in_workspace,
        dev,
    } in dependencies
    {
        let allowed = match (in_workspace, dev) {
            // Tests may use any workspace crate that is not itself layered on top of the tested
            // crate.
            (true, true) => !transitive_dependencies(to).contains(from.as_str()),
            (true, false) => transitive_dependencies(from).contains(to.as_str()),
            (false, true) => true,
            (false, false) => {
                !PURE.contains(&from.as_str()) || PURE_DEPENDENCIES.contains(&to.as_str())
            }
        };
        if !allowed && *in_workspace {
            violations.push(format!("{from} -> {to}: dependency is not allowed"));
        } else if !allowed {
            violations.push(format!("{from} -> {to}: {from} is pure; if {to} is too, add it to PURE_DEPENDENCIES in crates/xtask/src/checks/rules.rs"));
        }
    }
    violations
}

/// Returns all crates that `name` may depend on, directly or transitively.
fn transitive_dependencies(name: &str) -> BTreeSet<&'static str> {
    let direct = ALLOWED_DEPENDENCIES
        .iter()
        .find(|(from, _)| *from == name)
        .map(|(_, to)| *to)
        .unwrap_or_default();
    direct
        .iter()
        .flat_map(|to| std::iter::once(*to).chain(transitive_dependencies(to)))
        .collect()
}

fn check_clippy_links(repository: &Repository) -> Result<Vec<String>> {
    let shared = fs::read_to_string(repository.root.join(PURE_CLIPPY))
        .with_context(|| format!("failed to read {PURE_CLIPPY}"))?;
    let mut violations = Vec::new();
    for name in PURE {
        let path = format!("crates/{}/clippy.toml", name.trim_start_matches("warren-"));
        if !fs::read_to_string(repository.root.join(&path)).is_ok_and(|own| own == shared) {
            violations.push(format!(
                "{path} is not a link to {PURE_CLIPPY}, which keeps {name} pure"
            ));
        }
    }
    Ok(violations)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dependency(from: &str, to: &str, in_workspace: bool, dev: bool) -> Dependency {
        Dependency {
            from: from.to_owned(),
            to: to.to_owned(),
            in_workspace,
            dev,
        }
    }

    #[test]
    fn only_dependencies_on_lower_layers_are_allowed() {
        let good = [
            ("warren-amqp091-session", "warren-amqp091"),
            ("warren-node", "warren-routing"),
            ("warren", "warren-transport"),
        ];
        for (from, to) in good {
            assert_eq!(
                violations(&[dependency(from, to, true, false)]),
                Vec::<String>::new()
            );
        }
        let bad = [
            ("warren-routing", "warren-queue"),
            ("warren-model", "warren-node"),
            ("warren-node", "warren-storage-rocksdb"),
            ("xtask", "warren-node"),
        ];
        for (from, to) in bad {
            assert_eq!(
                violations(&[dependency(from, to, true, false)]),
                [format!("{from} -> {to}: dependency is not allowed")]
            );
        }
    }

    #[test]
    fn dev_dependencies_may_use_siblings_but_not_dependents() {
        assert!(
            violations(&[dependency(
                "warren-amqp091-session",
                "warren-routing",
                true,
                true
            )])
            .is_empty()
        );
        assert_eq!(
            violations(&[dependency("warren-routing", "warren-node", true, true)]).len(),
            1
        );
    }

    #[test]
    fn pure_crates_use_only_pure_dependencies() {
        assert!(violations(&[dependency("warren-queue", "bytes", false, false)]).is_empty());
        assert!(violations(&[dependency("warren-node", "tokio", false, false)]).is_empty());
        assert!(violations(&[dependency("warren-queue", "proptest", false, true)]).is_empty());
        assert_eq!(
            violations(&[dependency("warren-queue", "tokio", false, false)]).len(),
            1
        );
    }

    #[test]
    fn dependencies_are_read_from_metadata() -> Result<()> {
        let metadata = serde_json::json!({"packages": [{"name": "warren-model", "dependencies": [
            {"name": "warren-amqp091", "path": "/checkout/crates/amqp091", "kind": null},
            {"name": "proptest", "kind": "dev"},
        ]}]});
        let expected = [
            dependency("warren-model", "warren-amqp091", true, false),
            dependency("warren-model", "proptest", false, true),
        ];
        assert_eq!(dependencies(&metadata)?, expected);
        let unlisted = serde_json::json!({"packages": [{"name": "stranger", "dependencies": []}]});
        assert!(dependencies(&unlisted).is_err());
        Ok(())
    }
}
