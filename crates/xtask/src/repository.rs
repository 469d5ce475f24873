//! Where things are: the checkout, and the release binaries.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result};

use crate::run::{self, EX_DATA, ExitError};
use crate::toolchain;

/// Cargo's arguments that choose the release binaries.
const RELEASE_PACKAGES: [&str; 9] = [
    "--release",
    "--package",
    "warren",
    "--package",
    "warrenctl",
    "--package",
    "xtask",
    "--package",
    "warren-crash",
];

/// These choose the simulator beside [`RELEASE_PACKAGES`], so that it shares most dependencies with those.
const SIMULATOR_PACKAGE: [&str; 4] = [
    "--package",
    "warren-simulations",
    "--features",
    "warren-simulations/planted-bugs",
];

/// Bugs can be planted in all that tests are compiled from, which none is unless a test asks for
/// it.
const MUTANT_FEATURES: &str = "warren/planted-bugs,warren-simulations/planted-bugs";

/// Cargo's arguments that choose what tests are compiled from: all but the pure crates, which have
/// a step of their own. With another choice cargo would give dependencies other features, and
/// compile half of them anew.
fn test_packages() -> impl Iterator<Item = &'static str> {
    let others = crate::checks::pure_packages("--exclude");
    ["--workspace", "--features", MUTANT_FEATURES]
        .into_iter()
        .chain(others)
}

/// The checkout that the current folder, or else this program, is in.
#[derive(Debug, Clone)]
pub struct Repository {
    /// The workspace's folder.
    pub root: PathBuf,
    /// The folder of the release binaries.
    pub binaries: PathBuf,
}

impl Repository {
    /// Finds the checkout from the current folder upwards, or from this program's own place upwards (`target/debug/xtask`).
    pub fn find() -> Result<Self> {
        let here = std::env::current_dir().context("cannot tell the current folder")?;
        let program = std::env::current_exe().context("cannot tell where xtask itself is")?;
        let root = [here.as_path(), program.as_path()]
            .iter()
            .find_map(|start| start.ancestors().find(|path| is_root(path)));
        let Some(root) = root else {
            let text = format!(
                "neither {} nor {} is inside a checkout of Warren; change into one",
                here.display(),
                program.display()
            );
            return Err(ExitError::error(EX_DATA, text));
        };
        // xtask runs from the target folder itself, wherever CARGO_TARGET_DIR puts that.
        let target = program
            .parent()
            .filter(|directory| directory.ends_with("release") || directory.ends_with("debug"))
            .and_then(Path::parent)
            .map_or_else(|| root.join("target"), Path::to_path_buf);
        Ok(Self {
            root: root.to_path_buf(),
            binaries: target.join("release"),
        })
    }

    /// A command that runs in the checkout's root.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.root);
        command
    }

    /// Cargo in the checkout's root.
    pub fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        command.args(arguments);
        // `cargo run` has set these for xtask, and ring's build watches them: it would be compiled
        // again, with all that depends on it, after each cargo command that is typed by hand.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                command.env_remove(&name);
            }
        }
        command
    }

    /// Cargo for a command that compiles, with the tools that this takes installed.
    pub fn compiler(&self, arguments: &[&str]) -> Result<Command> {
        toolchain::ensure()?;
        Ok(self.cargo(arguments))
    }

    /// Builds the release binaries. Always all of them: cargo chooses the features of what they depend on for all packages that it is asked to build, and
    /// with another choice it would build half of that anew, RocksDB included.
    pub fn build(&self) -> Result<()> {
        // Asked again, cargo would wait for the simulator, which is compiled in the same folder meanwhile.
        static BUILT: AtomicBool = AtomicBool::new(false);
        if !BUILT.load(Ordering::Relaxed) {
            run::execute(self.compiler(&["build"])?.args(RELEASE_PACKAGES))?;
            BUILT.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Builds one of the release binaries of another checkout, into that checkout's target folder.
    pub fn build_in_checkout(&self, checkout: &Path, program: &str) -> Result<PathBuf> {
        let target = checkout.join("target");
        let mut cargo = self.compiler_into(&target, &["build"])?;
        cargo.args(unoptimised_args(checkout, "release")?);
        cargo.args(RELEASE_PACKAGES).args(["--bin", program]);
        // From here, so that it has this checkout's settings: with its own, RocksDB and ring would be compiled again.
        cargo
            .arg("--manifest-path")
            .arg(checkout.join("Cargo.toml"));
        run::execute(&mut cargo)?;
        Ok(target.join("release").join(program))
    }

    /// Cargo for sources other than this checkout's. It takes the dependencies that are compiled
    /// here, and puts its programs into another target folder, so that they replace none of ours.
    pub fn compiler_into(&self, target: &Path, arguments: &[&str]) -> Result<Command> {
        let mut cargo = self.compiler(arguments)?;
        cargo.arg("--target-dir").arg(target);
        cargo.env("CARGO_BUILD_BUILD_DIR", self.target());
        // `cargo install` reads no `.cargo/config.toml`. Cargo has set this for xtask, unless that
        // was called by its path.
        if std::env::var_os("CXX").is_none() {
            cargo.env("CXX", self.root.join(".cargo/c++"));
        }
        Ok(cargo)
    }

    /// Runs the tests of these targets.
    pub fn test(&self, targets: &[&str]) -> Result<()> {
        let mut cargo = self.compiler(&["test", "--no-fail-fast"])?;
        run::execute(cargo.args(test_packages()).args(targets))
    }

    /// Runs the tests of the simulator's binary on the optimised one.
    pub fn test_simulator(&self) -> Result<()> {
        let mut cargo = self.compiler(&["test", "--test", "seeds"])?;
        run::execute(
            cargo
                .args(test_packages())
                .env("WARREN_SIMULATOR", self.build_simulator()?),
        )
    }

    /// Builds the simulator. Optimising it costs less than a hundred seeds gain by that.
    pub fn build_simulator(&self) -> Result<PathBuf> {
        let mut cargo = self.compiler(&["build", "--bin", "warren-simulations"])?;
        run::execute(cargo.args(RELEASE_PACKAGES).args(SIMULATOR_PACKAGE))?;
        Ok(self.binaries.join("warren-simulations"))
    }

    /// Builds a program that only tests use, from what they have compiled.
    pub fn build_test_binary(&self, program: &str) -> Result<PathBuf> {
        let mut cargo = self.compiler(&["build"])?;
        cargo.args(test_packages()).args(["--bin", program]);
        // One test, a small one: cargo counts what tests want of dependencies only where it builds any.
        cargo.args(["--test", "simulated"]);
        run::execute(&mut cargo)?;
        Ok(self.target().join("debug").join(program))
    }

    /// The folder of the cluster's configuration.
    pub fn cluster_config(&self) -> PathBuf {
        self.root.join("cluster-config")
    }

    /// The target folder, for what is derived and not worth keeping.
    pub fn target(&self) -> PathBuf {
        self.binaries
            .parent()
            .map_or_else(|| self.root.join("target"), Path::to_path_buf)
    }
}

/// Cargo's arguments that leave a checkout's own packages unoptimised in a profile, for a program
/// that has to work, not to be fast. They are named because a setting for "*" reaches build scripts
/// and macros, too, so that most dependencies would be compiled anew.
pub fn unoptimised_args(checkout: &Path, profile: &str) -> Result<Vec<String>> {
    // No profile of ours has that many units: with the same settings, cargo would take a package
    // of that checkout for ours.
    let settings = |package| {
        ["opt-level=0", "codegen-units=2"]
            .map(|setting| format!("--config=profile.{profile}.package.{package}.{setting}"))
    };
    Ok(workspace_packages(checkout)?
        .into_iter()
        .flat_map(settings)
        .collect())
}

/// The names of a checkout's own packages: those in its lock file that have no source.
fn workspace_packages(checkout: &Path) -> Result<Vec<String>> {
    let path = checkout.join("Cargo.lock");
    let lock = std::fs::read_to_string(&path)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let lock: toml::Table = lock.parse()?;
    let packages = lock.get("package").and_then(toml::Value::as_array);
    let own = packages
        .into_iter()
        .flatten()
        .filter(|package| package.get("source").is_none());
    Ok(own
        .filter_map(|package| Some(package.get("name")?.as_str()?.to_owned()))
        .collect())
}

fn is_root(path: &Path) -> bool {
    path.join("Cargo.lock").is_file()
        && path.join("cluster-config").is_dir()
        && path.join("crates/xtask").is_dir()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workspace_packages_exclude_dependencies() -> Result<()> {
        let packages = workspace_packages(&Repository::find()?.root)?;
        let is_own = |name: &str| packages.iter().any(|own| own == name);
        assert_eq!(
            ["warren-protocol", "xtask", "tokio"].map(is_own),
            [true, true, false]
        );
        Ok(())
    }
}
