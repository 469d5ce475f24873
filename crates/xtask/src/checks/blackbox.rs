//! The black-box tests: clients of several languages, driven by pytest, against the release binaries.
//!
//! The tests start their own cluster through this very program, so what they need from the build is
//! built here first.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::{env, fs, thread};

use anyhow::{Context as _, Result, ensure};

use super::beside::{BackgroundJob, in_network_namespace};
use super::python;
use crate::packages::{self, Requirement};
use crate::repository::Repository;
use crate::run;

/// Packages of which the tests run single programs: RabbitMQ's administration tool, and Prometheus.
const UNPACKED: [&str; 2] = ["rabbitmq-server", "prometheus"];
/// The releases that `tests/blackbox/admin/test_moving.py` moves from.
const RABBITMQ_VERSIONS: [&str; 2] = ["3.10.8", "4.2.5"];
/// Names the folder with the system that `tests/blackbox/admin/test_package.py` installs on.
const DEBIAN_ROOT_VARIABLE: &str = "WARREN_DEBIAN";

/// Runs the tests that these arguments name, or all: in the order that they stand in, or in two processes as far as they bear it.
pub fn run(repository: &Repository, arguments: &[String]) -> Result<()> {
    packages::ensure(&requirements())?;
    repository.build()?;
    let lapin = build_lapin_client(repository)?;
    let python = python::environment(repository)?;
    let unpacked = repository.target().join("packages");
    let mut debian = None;
    thread::scope(|scope| {
        scope.spawn(|| debian = debian_root(repository, &unpacked));
        unpack(&unpacked)
    })?;
    let pytest = || {
        let mut pytest = pytest(repository, &python, "tests/blackbox");
        pytest
            .env("WARREN_PACKAGES", &unpacked)
            .env("WARREN_CLIENT_LAPIN", lapin);
        if let Some(debian) = &debian {
            pytest.env(DEBIAN_ROOT_VARIABLE, debian);
        }
        pytest
    };
    if arguments.is_empty() {
        return run_all_parts(repository, pytest);
    }
    run::execute(pytest().args(arguments))
}

/// The Rust client. Cargo is asked for it only once: later it would wait for the unit tests, which
/// are compiled in the same folder meanwhile.
pub fn build_lapin_client(repository: &Repository) -> Result<&'static Path> {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    if let Some(built) = BUILT.get() {
        return Ok(built);
    }
    let built = repository.build_test_binary("warren-client-lapin")?;
    Ok(BUILT.get_or_init(|| built))
}

/// pytest on these tests, which are told where the release binaries are.
pub fn pytest(repository: &Repository, python: &Path, tests: &str) -> Command {
    let mut pytest = repository.command(python);
    pytest.args(["-m", "pytest", tests]);
    // Else each process compiles all that it imports, where the machine wants no bytecode among sources.
    pytest
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .env("PYTHONPYCACHEPREFIX", repository.target().join("bytecode"));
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
fn run_all_parts(repository: &Repository, pytest: impl Fn() -> Command) -> Result<()> {
    let part = |name: &str| {
        let mut pytest = pytest();
        pytest.args(["--part", name]);
        pytest
    };
    // Its cluster has the same ports as the shared one.
    let one = in_network_namespace(&part("one"));
    let mut concurrent = vec![
        ("shared", part("shared")),
        ("own", part("own")),
        ("admin", part("admin")),
        ("waiting", part("waiting")),
    ];
    let mut after = vec!["alone"];
    match one {
        Some(one) => concurrent.push(("one", one)),
        None => after.push("one"),
    }
    let mut jobs: Vec<BackgroundJob> = concurrent
        .into_iter()
        .map(|(part, mut pytest)| {
            BackgroundJob::start(repository, &format!("blackbox-{part}"), &mut pytest)
        })
        .collect::<Result<_>>()?;
    let mut results: Vec<_> = jobs.iter_mut().map(BackgroundJob::finish).collect();
    results.extend(after.into_iter().map(|name| run::execute(&mut part(name))));
    results.into_iter().collect()
}

fn unpack(into: &Path) -> Result<()> {
    packages::unpack(&UNPACKED, into)?;
    for version in RABBITMQ_VERSIONS {
        packages::install_from_conda_forge("rabbitmq-server", version, into)?;
    }
    Ok(())
}

/// The system that the packages are tested on, unless that has to be this machine's.
fn debian_root(repository: &Repository, parent: &Path) -> Option<PathBuf> {
    if let Some(chosen) = env::var_os(DEBIAN_ROOT_VARIABLE) {
        return Some(PathBuf::from(chosen));
    }
    match bootstrap_debian(repository, parent) {
        Ok(directory) => Some(directory),
        Err(error) => {
            println!("missing: a clean Debian to test the packages on: {error:#}");
            println!("their tests take a copy of this machine, or are skipped if they cannot");
            None
        }
    }
}

/// A minimal Debian in a folder, made once. It is of this machine's release, since the packages
/// depend on the libraries that they were built with.
fn bootstrap_debian(repository: &Repository, parent: &Path) -> Result<PathBuf> {
    let release = fs::read_to_string("/etc/os-release").context("cannot read /etc/os-release")?;
    let codename = release
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="))
        .context("this machine's release has no code name")?;
    let directory = parent.join(format!("debian-{codename}"));
    if directory.is_dir() {
        return Ok(directory);
    }
    ensure!(may_mount(), "making one takes root's right to mount");
    let mirror = mirror(codename).with_context(|| format!("apt knows no Debian {codename}"))?;
    let partial = parent.join(format!("debian-{codename}.partial"));
    if partial.is_dir() {
        fs::remove_dir_all(&partial)?;
    }
    fs::create_dir_all(&partial)?;
    // With mounts of its own, so that one that is interrupted leaves none in the target folder.
    let mut debootstrap = repository.command("unshare");
    debootstrap.args(["--mount", "debootstrap", "--variant=minbase"]);
    // The tests fetch nothing, and this is all that the package wants beyond the base.
    debootstrap.args(["--include=procps", codename]);
    debootstrap.arg(&partial).arg(mirror);
    BackgroundJob::start(repository, "debootstrap", &mut debootstrap)?.wait()?;
    // Only what is whole gets its name.
    fs::rename(&partial, &directory)?;
    Ok(directory)
}

/// Where this machine's apt gets a release of Debian from.
fn mirror(codename: &str) -> Option<String> {
    let codename = format!("Codename: {codename}");
    let arguments = [
        "indextargets",
        "--format",
        "$(REPO_URI)",
        "Label: Debian",
        codename.as_str(),
    ];
    let mirrors = run::capture("apt-get", &arguments)?;
    mirrors.lines().next().map(str::to_owned)
}

fn may_mount() -> bool {
    run::capture("unshare", &["--mount", "true"]).is_some()
}

fn requirements() -> Vec<Requirement> {
    let mut required = vec![
        crate::dist::requirement(),
        Requirement::program("ip", "iproute2", "ip, for networks of the tests' own"),
        Requirement::package("procps", "kill, which Warren's package depends on"),
        Requirement::program("node", "nodejs", "Node.js, for its client"),
        Requirement::program("npm", "npm", "npm, for the client of Node.js"),
        Requirement::program(
            "javac",
            "default-jdk-headless",
            "a JDK, for the Java client",
        ),
        Requirement::package("librabbitmq-client-java", "the Java client"),
        Requirement::program("go", "golang-go", "Go, for its client"),
        Requirement::package("golang-github-rabbitmq-amqp091-go-dev", "the Go client"),
        Requirement::program("chromium", "chromium", "Chromium, for the web page"),
        Requirement::package("fonts-inter", "a font for the page's screenshots"),
        Requirement::package("amqp-tools", "the C client"),
        Requirement::program("dpkg-deb", "dpkg", "dpkg, to unpack packages"),
    ];
    // The package starts nothing and does not become the machine's init, but apt would remove
    // elogind for it.
    if !Requirement::package("elogind", "logins without systemd").present {
        let purpose = "systemd-analyze, to check the unit";
        required.push(Requirement::program("systemd-analyze", "systemd", purpose));
    }
    if may_mount() {
        required.push(Requirement::package(
            "debootstrap",
            "the maker of a clean Debian",
        ));
    }
    required
}
