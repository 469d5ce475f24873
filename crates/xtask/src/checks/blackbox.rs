//! The black-box steps: pytest drives real clients against the release binaries.
//!
//! `tests/blackbox/suites.py` assigns each test to one suite. This module builds and installs only
//! the programs that the chosen suite needs, then runs it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::background::BackgroundJob;
use super::debian_root::{DEBIAN_ROOT_VARIABLE, debian_root, may_mount};
use super::{python, skips};
use crate::repository::Repository;
use crate::system_packages::{self, Requirement};
use crate::{nodejs, run};

/// Debian packages that are extracted but not installed. The tests run RabbitMQ's admin tool,
/// Prometheus and HAProxy from them.
const UNPACKED: [&str; 3] = ["rabbitmq-server", "prometheus", "haproxy"];
/// OpenLDAP's server and its libraries. They are only extracted, because installing the server
/// would start it.
const OPENLDAP: [&str; 3] = ["slapd", "libltdl7", "libwrap0"];
/// RabbitMQ versions that the migration tests migrate from.
const RABBITMQ_VERSIONS: [&str; 2] = ["3.10.8", crate::bench::rabbitmq::VERSION];
/// The conda-forge packages of the Kubernetes tests. `control_plane.py` names the same versions.
const KUBERNETES: [(&str, &str); 4] = [
    ("kubernetes-helm", "4.2.0"),
    ("kubernetes-server", "1.34.3"),
    ("kubernetes-client", "1.34.3"),
    ("etcd", "3.4.16"),
];

/// The conda-forge package of the backup tests' S3 server, which Debian's rclone lacks.
/// `s3_server.py` names the same version.
const RCLONE: (&str, &str) = ("rclone", "1.73.3");

/// A group of black-box tests. Only `Standard` belongs to the standard tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suite {
    Standard(Subset),
    Scenarios,
    Clients,
    Frameworks,
    Tools,
    Rabbitmq,
    Browser,
    Providers,
    Packages,
    Kubernetes,
    Soak,
    Timed,
}

/// A selection from the standard suite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subset {
    All,
    /// The tests of the basic tier. They need only Python packages, and run in one process.
    Core,
    /// The tests outside `Core`.
    Rest,
}

impl Suite {
    fn name(self) -> String {
        if let Self::Standard(_) = self {
            return "standard".to_owned();
        }
        format!("{self:?}").to_lowercase()
    }

    /// Returns the value of pytest's `--subset`, if the suite has one.
    fn subset(self) -> Option<&'static str> {
        let Self::Standard(subset) = self else {
            return None;
        };
        match subset {
            Subset::All => None,
            Subset::Core => Some("core"),
            Subset::Rest => Some("rest"),
        }
    }
}

/// Runs `suite`, passing `arguments` to pytest.
pub fn run(repository: &Repository, suite: Suite, arguments: &[String]) -> Result<()> {
    if matches!(suite, Suite::Browser | Suite::Clients | Suite::Providers) {
        nodejs::ensure()?;
    }
    let is_concurrent = matches!(suite, Suite::Standard(Subset::All | Subset::Rest));
    if is_concurrent {
        // The standard suite skips the tests whose programs are missing.
        system_packages::install_if_permitted(&requirements(suite))?;
    } else {
        system_packages::ensure(&requirements(suite))?;
    }
    repository.build()?;
    let python = python::environment(repository)?;
    let programs = prepare_programs(repository, suite)?;
    let pytest = |process: &str| {
        let mut pytest = pytest(repository, &python, "tests/blackbox", process);
        pytest.args(["--suite", &suite.name()]);
        pytest.args(suite.subset().map(|name| format!("--subset={name}")));
        pytest.envs(programs.iter().cloned());
        pytest
    };
    if is_concurrent && arguments.is_empty() {
        return run_all_parts(repository, pytest);
    }
    let name = suite.name();
    run::execute(pytest(suite.subset().unwrap_or(&name)).args(arguments))
}

/// Fetches or builds the programs that `suite` runs, and returns the environment variables that
/// locate them.
fn prepare_programs(repository: &Repository, suite: Suite) -> Result<Vec<(&'static str, PathBuf)>> {
    let directory = repository.target().join("packages");
    let mut variables = vec![("WARREN_PACKAGES", directory.clone())];
    match suite {
        Suite::Standard(_) | Suite::Frameworks | Suite::Browser | Suite::Soak => {}
        Suite::Scenarios => {
            system_packages::install_from_conda_forge(RCLONE.0, RCLONE.1, &directory)?;
        }
        // Only the packaged build has the speed that these tests assert.
        Suite::Timed => {
            repository.build_load_generator()?;
            let built = repository.build_shipped()?;
            variables.extend([
                ("WARREN_BIN", built.join("warren")),
                ("WARRENCTL", built.join("warrenctl")),
            ]);
        }
        Suite::Clients => {
            let built = repository.build_rust_clients()?;
            variables.extend([
                ("WARREN_CLIENT_LAPIN", built.join("warren-client-lapin")),
                ("WARREN_RUST_EXAMPLES", built.join("examples")),
            ]);
        }
        Suite::Tools => system_packages::unpack(&UNPACKED, &directory)?,
        Suite::Providers => system_packages::unpack(&OPENLDAP, &directory)?,
        Suite::Rabbitmq => {
            for version in RABBITMQ_VERSIONS {
                system_packages::install_from_conda_forge("rabbitmq-server", version, &directory)?;
            }
        }
        Suite::Kubernetes => {
            for (package, version) in KUBERNETES {
                system_packages::install_from_conda_forge(package, version, &directory)?;
            }
        }
        Suite::Packages => {
            let root = debian_root(repository, &directory);
            variables.extend(root.map(|root| (DEBIAN_ROOT_VARIABLE, root)));
        }
    }
    Ok(variables)
}

/// Regenerates the README's screenshot of the management UI.
pub fn screenshot() -> Result<()> {
    let repository = Repository::find()?;
    system_packages::ensure(&browser_requirements())?;
    repository.build()?;
    let mut python = repository.command(python::environment(&repository)?);
    python.env("WARREN_BIN", repository.binaries.join("warren"));
    python.env("PYTHONPATH", repository.root.join("tests/blackbox"));
    run::execute(python.arg("tests/blackbox/support/screenshot.py"))
}

/// Returns a pytest command for `tests`, with the paths of the release binaries in its environment.
/// It records the duration of each test in a file that is named after `process`.
pub fn pytest(repository: &Repository, python: &Path, tests: &str, process: &str) -> Command {
    let mut pytest = repository.command(python);
    pytest.args(["-m", "pytest", tests]);
    pytest.arg(format!("--skip-log={}", skips::log(repository).display()));
    let durations = repository.target().join(format!("durations/{process}.tsv"));
    pytest.arg(format!("--duration-log={}", durations.display()));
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

/// Runs the standard suite.
///
/// The tests mostly wait, so those that use the shared cluster run concurrently with those that
/// start their own. Tests that need the whole machine run afterwards. `suites.py`
/// assigns each test to a part.
fn run_all_parts(repository: &Repository, pytest: impl Fn(&str) -> Command) -> Result<()> {
    let part = |name: &str| {
        let mut pytest = pytest(name);
        pytest.args(["--part", name]);
        pytest
    };
    let start =
        |name| BackgroundJob::start(repository, &format!("blackbox-{name}"), &mut part(name));
    let concurrent = ["shared", "one", "own", "admin", "waiting"];
    let mut jobs: Vec<BackgroundJob> = concurrent.into_iter().map(start).collect::<Result<_>>()?;
    let mut results: Vec<_> = jobs.iter_mut().map(BackgroundJob::finish).collect();
    results.push(run::execute(&mut part("alone")));
    results.into_iter().collect()
}

/// Returns the system packages that `suite` needs.
fn requirements(suite: Suite) -> Vec<Requirement> {
    let mut required = vec![
        Requirement::program("ip", "iproute2", "ip, for the tests' network namespaces"),
        Requirement::package("procps", "kill, which Warren's package depends on"),
    ];
    match suite {
        Suite::Standard(Subset::Core) => required.clear(),
        Suite::Standard(Subset::All | Subset::Rest) => {
            required.extend(browser_requirements());
            required.extend(systemd_requirement());
        }
        Suite::Browser | Suite::Timed => required.extend(browser_requirements()),
        Suite::Clients => required.extend([
            Requirement::program(
                "javac",
                "default-jdk-headless",
                "a JDK, for the Java client",
            ),
            Requirement::package("librabbitmq-client-java", "the Java client"),
            Requirement::program("go", "golang-go", "Go, for its client"),
            Requirement::package("golang-github-rabbitmq-amqp091-go-dev", "the Go client"),
            Requirement::package("amqp-tools", "the C client"),
        ]),
        Suite::Scenarios
        | Suite::Frameworks
        | Suite::Rabbitmq
        | Suite::Kubernetes
        | Suite::Soak => {}
        Suite::Tools => required.extend([
            Requirement::program("dpkg-deb", "dpkg", "dpkg, to unpack packages"),
            Requirement::package("liblua5.3-0", "a library of HAProxy"),
            Requirement::package("libopentracing-c-wrapper0", "a library of HAProxy"),
        ]),
        Suite::Providers => {
            required.extend(browser_requirements());
            required.push(Requirement::package(
                "ldap-utils",
                "the libraries of OpenLDAP",
            ));
        }
        Suite::Packages => {
            required.push(crate::package::requirement());
            required.extend(systemd_requirement());
            if may_mount() {
                required.extend([
                    Requirement::package(
                        "debootstrap",
                        "debootstrap, to create a clean Debian system",
                    ),
                    Requirement::program("buildah", "buildah", "buildah, to build the image"),
                ]);
                let purpose = "systemd-nspawn, to run the unit";
                let nspawn = Requirement::program("systemd-nspawn", "systemd-container", purpose);
                required.extend(systemd_requirement().and(Some(nspawn)));
            }
        }
    }
    required
}

fn browser_requirements() -> [Requirement; 2] {
    [
        Requirement::program(
            "chromium",
            "chromium",
            "Chromium, for the management UI tests",
        ),
        Requirement::package("fonts-inter", "a font for the management UI screenshots"),
    ]
}

/// Installing systemd starts nothing and does not replace the machine's init, but apt would remove
/// elogind for it.
fn systemd_requirement() -> Option<Requirement> {
    let purpose = "systemd-analyze, to check the unit";
    (!Requirement::package("elogind", "logins without systemd").present)
        .then(|| Requirement::program("systemd-analyze", "systemd", purpose))
}
