//! The test steps, and the command that each runs. `tiers` defines their order.

use anyhow::{Result, bail};
use clap::ValueEnum;

use super::blackbox::{self, Subset, Suite};
use super::{
    Arguments, TimeBudget, bench, cargo, cluster, crash, docs, install, python, released, rules,
    simulations, web, workflows,
};
use crate::repository::Repository;
use crate::run;

/// A step, or a name for several steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Step {
    /// Unit tests, the simulator's fixed seeds, the released data and the core black-box tests.
    Basic,
    /// The lints, the other black-box tests and a short crash test.
    Extended,
    /// The basic and the extended tier, which CI runs.
    Standard,
    /// The standard tier, then every step from deny to timed.
    Full,
    /// The steps from fmt to rustdoc, and pure. They take a few minutes.
    Quick,

    /// Rust formatting.
    Fmt,
    /// Dependencies between crates and modules, the sizes of crates, and restricted names.
    Rules,
    /// Links in Markdown files, and configuration keys missing from the manual.
    Docs,
    /// Python lints for `tests` and the manual's examples.
    Python,
    /// Type checks, lints and formatting of the management UI.
    Web,
    /// Clippy on all targets, and a compile check of the fuzz targets.
    Clippy,
    /// `cargo doc` without warnings.
    Rustdoc,
    /// The part of `unit` that tests the crates without I/O, in the dev profile.
    Pure,
    /// Build the server and the other programs.
    Build,
    /// Compile the unit tests and the simulator.
    Compile,
    /// Unit and property tests of all crates.
    Unit,
    /// Stored data and interfaces of every release.
    Released,
    /// Python clients against one node and three nodes, and a browser smoke test.
    Blackbox,
    /// The part of `blackbox` that covers routing, a failover and `warrenctl`.
    BlackboxCore,
    /// The rest of `blackbox`.
    BlackboxRest,
    /// `cargo xtask cluster` with its options, and the server without a configuration file.
    Cluster,
    /// One minute of the crash test, with a fixed seed.
    CrashShort,
    /// Simulator: fixed seeds that cover every workload, fault and operation.
    Simulate,

    /// Licenses, bans and sources of dependencies (cargo-deny).
    Deny,
    /// The GitHub Actions workflows (actionlint).
    Workflows,
    /// Documentation tests.
    Doc,
    /// Black-box scenarios that take too long for the standard tier.
    Scenarios,
    /// Compile the Rust client for the black-box tests.
    Programs,
    /// Clients in Node.js, Java, Go, Rust and C.
    Clients,
    /// Frameworks: Celery and Flower.
    Frameworks,
    /// rabbitmqadmin, Prometheus and HAProxy against a cluster.
    Tools,
    /// The differential test against RabbitMQ, and migration from and to it.
    Rabbitmq,
    /// A short run of `cargo xtask bench`.
    Bench,
    /// Every view and action of the management UI, and WebSocket clients, in Chromium.
    Browser,
    /// Logins through OpenLDAP, and single sign-on at an OpenID Connect provider in Chromium.
    Providers,
    /// Build the Debian package, then install, upgrade and remove it.
    Packages,
    /// The Helm chart and the plain manifest, on a Kubernetes API server.
    Kubernetes,
    /// The rolling upgrade from the previous release, and in-place starts on the data of all releases.
    Upgrades,
    /// Install with `cargo install --git` and run the installed server.
    Install,
    /// Plain `cargo run --release` and `cargo test`.
    PlainCargo,
    /// Crash test with a random seed: nodes under load, kills, pauses, partitions, restarts and a
    /// random operator, with every message accounted for.
    Crash,
    /// Thirty minutes of the crash test.
    CrashLong,
    /// Verify that the crash test detects a mutant in the server.
    CrashFinds,
    /// Simulator: every scenario, which must reach its case.
    Pinned,
    /// Property tests with a random seed, 1,000 seeds derived from the commit id, and a sample of
    /// mutants.
    Fresh,
    /// Simulator: verify that every mutant is detected.
    Mutants,
    /// A large backlog on small disks, with a restart midway: no loss, no needless election, and
    /// the space returns. WARREN_SOAK_SCALE multiplies its size.
    Soak,
    /// Black-box tests that assert on latency or response time, on the packaged build.
    Timed,
}

impl Step {
    /// Runs a single step. The caller expands tiers.
    pub(super) fn run(
        self,
        repository: &Repository,
        arguments: &Arguments,
        limit: TimeBudget,
    ) -> Result<()> {
        let suite = |suite| blackbox::run(repository, suite, &arguments.pytest);
        match self {
            Self::Basic | Self::Extended | Self::Standard | Self::Full | Self::Quick => {
                bail!("{} is not a single step", self.name())
            }
            Self::Fmt => run::execute(&mut repository.cargo(&["fmt", "--all", "--check"])),
            Self::Rules => rules::check(repository),
            Self::Docs => docs::check(repository),
            Self::Python => python::lint(repository),
            Self::Web => web::lint(repository),
            Self::Clippy => cargo::clippy(repository),
            Self::Rustdoc => cargo::rustdoc(repository),
            Self::Pure => run::execute(&mut cargo::pure_tests(repository)?),
            Self::Build => repository.build(),
            Self::Compile => repository.test(&["--tests", "--no-run"]),
            Self::Unit => repository.test(&["--tests"]),
            Self::Released => released::check(repository),
            Self::Blackbox => suite(Suite::Standard(Subset::All)),
            Self::BlackboxCore => suite(Suite::Standard(Subset::Core)),
            Self::BlackboxRest => suite(Suite::Standard(Subset::Rest)),
            Self::Cluster => cluster::check(repository),
            Self::CrashShort => crash::run_with(repository, &["--minutes", "1", "--seed", "1"]),
            Self::Simulate => simulations::run_fixed_seeds(repository, limit),
            Self::Deny => cargo::deny(repository),
            Self::Workflows => workflows::lint(repository),
            Self::Doc => repository.test(&["--doc"]),
            Self::Scenarios => suite(Suite::Scenarios),
            Self::Programs => repository.build_rust_clients().map(drop),
            Self::Clients => suite(Suite::Clients),
            Self::Frameworks => suite(Suite::Frameworks),
            Self::Tools => suite(Suite::Tools),
            Self::Rabbitmq => suite(Suite::Rabbitmq),
            Self::Bench => bench::check(repository),
            Self::Browser => suite(Suite::Browser),
            Self::Providers => suite(Suite::Providers),
            Self::Packages => suite(Suite::Packages),
            Self::Kubernetes => suite(Suite::Kubernetes),
            Self::Upgrades => released::check_upgrades(repository, &arguments.pytest),
            Self::Install => install::check(repository),
            Self::PlainCargo => cargo::plain_commands(repository),
            Self::Crash => crash::run(repository, &arguments.crash),
            Self::CrashLong => crash::run_with(repository, &["--minutes", "30", "--operator"]),
            Self::CrashFinds => crash::check_detects_mutant(repository),
            Self::Pinned => simulations::run_scenarios(repository, limit),
            Self::Fresh => {
                cargo::pure_tests_with_random_seed(repository)?;
                simulations::run_fresh_seeds(repository, limit)
            }
            Self::Mutants => simulations::run_all_mutants(repository),
            Self::Soak => suite(Suite::Soak),
            Self::Timed => suite(Suite::Timed),
        }
    }

    /// Returns the step's name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map(|value| value.get_name().to_owned())
            .unwrap_or_default()
    }
}
