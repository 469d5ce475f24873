//! The black-box tests: clients of several languages, driven by pytest, against the release binaries.
//!
//! The tests start their own cluster through this very program, so what they need from the build is
//! built here first.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::Result;

use super::beside::{Beside, in_own_network};
use super::python;
use crate::packages::{self, Need};
use crate::repository::Repository;
use crate::run;

/// Packages of which the tests run single programs: RabbitMQ's administration tool, and Prometheus.
const UNPACKED: [&str; 2] = ["rabbitmq-server", "prometheus"];
/// The releases that `tests/blackbox/admin/test_moving.py` moves from.
const RABBITMQ: [&str; 2] = ["3.10.8", "4.2.5"];

/// Runs the tests that these arguments name, or all: in the order that they stand in, or in two processes as far as they bear it.
pub fn run(repository: &Repository, arguments: &[String]) -> Result<()> {
    packages::ensure(&needs())?;
    repository.build()?;
    let lapin = lapin(repository)?;
    let python = python::environment(repository)?;
    let unpacked = repository.target().join("packages");
    packages::unpack(&UNPACKED, &unpacked)?;
    for version in RABBITMQ {
        packages::from_conda_forge("rabbitmq-server", version, &unpacked)?;
    }
    let pytest = || {
        let mut pytest = pytest(repository, &python, "tests/blackbox");
        pytest
            .env("WARREN_PACKAGES", &unpacked)
            .env("WARREN_CLIENT_LAPIN", lapin);
        pytest
    };
    if arguments.is_empty() {
        return all(repository, pytest);
    }
    run::visibly(pytest().args(arguments))
}

/// The Rust client. Cargo is asked for it only once: later it would wait for the unit tests, which
/// are compiled in the same folder meanwhile.
pub fn lapin(repository: &Repository) -> Result<&'static Path> {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    if let Some(built) = BUILT.get() {
        return Ok(built);
    }
    let built = repository.build_tested("warren-client-lapin")?;
    Ok(BUILT.get_or_init(|| built))
}

/// pytest on these tests, which are told where the release binaries are.
pub fn pytest(repository: &Repository, python: &Path, tests: &str) -> Command {
    let mut pytest = repository.command(python);
    pytest.args(["-m", "pytest", tests]);
    for (variable, program) in [
        ("WARREN_BIN", "warren"),
        ("WARREN_XTASK", "xtask"),
        ("WARRENCTL", "warrenctl"),
    ] {
        pytest.env(variable, repository.binaries.join(program));
    }
    pytest
}

/// Runs all but the timed tests. They wait most of the time: those of the shared cluster run beside
/// those that start others, and then come those that want the machine for themselves.
/// `tests/blackbox/conftest.py` knows each test's part.
fn all(repository: &Repository, pytest: impl Fn() -> Command) -> Result<()> {
    let part = |name: &str| {
        let mut pytest = pytest();
        pytest.args(["--part", name]);
        pytest
    };
    // Its cluster has the same ports as the shared one.
    let one = in_own_network(&part("one"));
    let mut beside = vec![
        ("shared", part("shared")),
        ("own", part("own")),
        ("admin", part("admin")),
        ("waiting", part("waiting")),
    ];
    let mut after = vec!["alone"];
    match one {
        Some(one) => beside.push(("one", one)),
        None => after.push("one"),
    }
    let beside: Vec<Beside> = beside
        .into_iter()
        .map(|(part, mut pytest)| {
            Beside::start(repository, &format!("blackbox-{part}"), &mut pytest)
        })
        .collect::<Result<_>>()?;
    let mut results: Vec<_> = beside.into_iter().map(Beside::finish).collect();
    results.extend(after.into_iter().map(|name| run::visibly(&mut part(name))));
    results.into_iter().collect()
}

fn needs() -> Vec<Need> {
    vec![
        crate::dist::need(),
        Need::program("ip", "iproute2", "ip, for networks of the tests' own"),
        Need::package("procps", "kill, which Warren's package depends on"),
        Need::program("node", "nodejs", "Node.js, for its client"),
        Need::program("npm", "npm", "npm, for the client of Node.js"),
        Need::program(
            "javac",
            "default-jdk-headless",
            "a JDK, for the Java client",
        ),
        Need::package("librabbitmq-client-java", "the Java client"),
        Need::program("go", "golang-go", "Go, for its client"),
        Need::package("golang-github-rabbitmq-amqp091-go-dev", "the Go client"),
        Need::program("chromium", "chromium", "Chromium, for the web page"),
        Need::package("fonts-inter", "a font for the page's screenshots"),
        Need::package("amqp-tools", "the C client"),
        Need::program("dpkg-deb", "dpkg", "dpkg, to unpack packages"),
    ]
}
