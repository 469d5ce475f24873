//! The black-box step: pytest drives clients in several languages against the release binaries.
//!
//! The tests start their cluster through xtask, so everything that they need is built first. This
//! module also fetches the third-party programs that they use.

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

/// Debian packages that are extracted but not installed. The tests run RabbitMQ's admin tool and
/// Prometheus from them.
const UNPACKED: [&str; 2] = ["rabbitmq-server", "prometheus"];
/// RabbitMQ versions that the migration tests migrate from.
const RABBITMQ_VERSIONS: [&str; 2] = ["3.10.8", "4.2.5"];
/// Environment variable that names the Debian root file system on which the package tests install.
const DEBIAN_ROOT_VARIABLE: &str = "WARREN_DEBIAN";

/// Runs pytest once with `arguments`. Without arguments, runs all untimed tests, in parallel where
/// possible.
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

/// Builds the Rust test client and returns its path.
///
/// The result is cached, because a later cargo call would block on the unit tests, which compile
/// concurrently in the same target directory.
pub fn build_lapin_client(repository: &Repository) -> Result<&'static Path> {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    if let Some(built) = BUILT.get() {
        return Ok(built);
    }
    let built = repository.build_test_binary("warren-client-lapin")?;
    Ok(BUILT.get_or_init(|| built))
}

/// Returns a pytest command for `tests`, with the paths of the release binaries in its environment.
pub fn pytest(repository: &Repository, python: &Path, tests: &str) -> Command {
    let mut pytest = repository.command(python);
    pytest.args(["-m", "pytest", tests]);
    // Cache bytecode in the target directory. On a machine that disables bytecode files, every
    // process would otherwise recompile all its imports.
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

/// Runs all tests except the timed ones.
///
/// The tests mostly wait, so those that use the shared cluster run concurrently with those that
/// start their own. Tests that need the whole machine run afterwards. The suite's `conftest.py`
/// assigns each test to a part.
fn run_all_parts(repository: &Repository, pytest: impl Fn() -> Command) -> Result<()> {
    let part = |name: &str| {
        let mut pytest = pytest();
        pytest.args(["--part", name]);
        pytest
    };
    // This part's cluster uses the same ports as the shared cluster.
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

/// Returns the Debian root file system for the package tests, or `None` if they must use a copy of
/// this machine.
fn debian_root(repository: &Repository, parent: &Path) -> Option<PathBuf> {
    if let Some(chosen) = env::var_os(DEBIAN_ROOT_VARIABLE) {
        return Some(PathBuf::from(chosen));
    }
    match bootstrap_debian(repository, parent) {
        Ok(directory) => Some(directory),
        Err(error) => {
            println!("missing: a clean Debian system for the package tests: {error:#}");
            println!(
                "the package tests will use a copy of this machine, or be skipped if that fails"
            );
            None
        }
    }
}

/// Creates a minimal Debian root file system unless it already exists. It uses this machine's
/// release, because the packages depend on the libraries that they were built against.
fn bootstrap_debian(repository: &Repository, parent: &Path) -> Result<PathBuf> {
    let release =
        fs::read_to_string("/etc/os-release").context("failed to read /etc/os-release")?;
    let codename = release
        .lines()
        .find_map(|line| line.strip_prefix("VERSION_CODENAME="))
        .context("/etc/os-release has no VERSION_CODENAME")?;
    let directory = parent.join(format!("debian-{codename}"));
    if directory.is_dir() {
        return Ok(directory);
    }
    ensure!(
        may_mount(),
        "debootstrap needs permission to mount; run as root"
    );
    let mirror =
        mirror(codename).with_context(|| format!("apt has no source for Debian {codename}"))?;
    let partial = parent.join(format!("debian-{codename}.partial"));
    if partial.is_dir() {
        fs::remove_dir_all(&partial)?;
    }
    fs::create_dir_all(&partial)?;
    // Use a private mount namespace, so that an interrupted run leaves no mounts in the target
    // directory.
    let mut debootstrap = repository.command("unshare");
    debootstrap.args(["--mount", "debootstrap", "--variant=minbase"]);
    // The tests download nothing, and procps is the package's only dependency outside the base
    // system.
    debootstrap.args(["--include=procps", codename]);
    debootstrap.arg(&partial).arg(mirror);
    BackgroundJob::start(repository, "debootstrap", &mut debootstrap)?.wait()?;
    // Rename last, so that a partial system is never mistaken for a complete one.
    fs::rename(&partial, &directory)?;
    Ok(directory)
}

/// Returns the mirror that this machine's apt uses for a Debian release.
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
        Requirement::program("ip", "iproute2", "ip, for the tests' network namespaces"),
        Requirement::package("procps", "kill, which Warren's package depends on"),
        Requirement::program("node", "nodejs", "Node.js, for its client"),
        Requirement::program("npm", "npm", "npm, for the Node.js client"),
        Requirement::program(
            "javac",
            "default-jdk-headless",
            "a JDK, for the Java client",
        ),
        Requirement::package("librabbitmq-client-java", "the Java client"),
        Requirement::program("go", "golang-go", "Go, for its client"),
        Requirement::package("golang-github-rabbitmq-amqp091-go-dev", "the Go client"),
        Requirement::program(
            "chromium",
            "chromium",
            "Chromium, for the management UI tests",
        ),
        Requirement::package("fonts-inter", "a font for the management UI screenshots"),
        Requirement::package("amqp-tools", "the C client"),
        Requirement::program("dpkg-deb", "dpkg", "dpkg, to unpack packages"),
    ];
    // Installing systemd starts nothing and does not replace the machine's init, but apt would
    // remove elogind.
    if !Requirement::package("elogind", "logins without systemd").present {
        let purpose = "systemd-analyze, to check the unit";
        required.push(Requirement::program("systemd-analyze", "systemd", purpose));
    }
    if may_mount() {
        required.push(Requirement::package(
            "debootstrap",
            "debootstrap, to create a clean Debian system",
        ));
    }
    required
}
