//! Where things are: the checkout, and the release binaries.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::run::{self, EX_DATA, Stop};
use crate::toolchain;

/// Cargo's arguments that choose the release binaries.
const SHIPPED: [&str; 9] = [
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

/// These choose the simulator beside [`SHIPPED`], so that it shares most dependencies with those.
const SIMULATOR: [&str; 4] = [
    "--package",
    "warren-simulations",
    "--features",
    "warren-simulations/planted-bugs",
];

/// Bugs can be planted in all that tests are compiled from, which none is unless a test asks for
/// it.
const PLANTED: &str = "warren/planted-bugs,warren-simulations/planted-bugs";

/// Cargo's arguments that choose what tests are compiled from: all but the pure crates, which have
/// a step of their own. With another choice cargo would give dependencies other features, and
/// compile half of them anew.
fn tested() -> impl Iterator<Item = &'static str> {
    let others = crate::checks::pure_packages("--exclude");
    ["--workspace", "--features", PLANTED]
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
    /// Finds the checkout from the current folder upwards, or from this program's own place upwards (`target/release/xtask`).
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
            return Err(Stop::error(EX_DATA, text));
        };
        // `cargo xtask` runs from the release folder itself, wherever CARGO_TARGET_DIR puts that.
        let beside = program
            .parent()
            .filter(|folder| folder.ends_with("release"));
        let binaries = beside.map_or_else(|| root.join("target/release"), Path::to_path_buf);
        Ok(Self {
            root: root.to_path_buf(),
            binaries,
        })
    }

    /// A command that runs in the checkout's root.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.root);
        command
    }

    /// Cargo in the checkout's root, with the environment that RocksDB's build needs.
    pub fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        command
            .args(arguments)
            .envs(toolchain::environment(&self.root));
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

    /// Builds the release binaries. Always all of them: cargo chooses the features of what they depend on for all packages that it is asked to build, and
    /// with another choice it would build half of that anew, RocksDB included.
    pub fn build(&self) -> Result<()> {
        run::visibly(self.cargo(&["build"]).args(SHIPPED))
    }

    /// Builds one of the release binaries of another checkout, with what is compiled here already.
    /// It takes the place of this one's until [`Self::build`] is called again.
    pub fn build_at(&self, checkout: &Path, program: &str) -> Result<PathBuf> {
        let mut cargo = self.cargo(&["build"]);
        cargo
            .args(SHIPPED)
            .args(["--bin", program])
            .current_dir(checkout);
        // It has to work, not to be fast. Each of its packages needs another level than ours, or
        // cargo takes the one for the other. They are named because a setting for "*" reaches build
        // scripts and macros, too, so that most dependencies would be compiled anew.
        for package in packages_of(checkout)? {
            cargo.args([
                "--config",
                &format!("profile.release.package.{package}.opt-level=0"),
            ]);
        }
        cargo.arg("--target-dir").arg(self.target());
        // As here, or cargo would compile RocksDB again.
        for (variable, compiler) in [("CC", ".cargo/cc"), ("CXX", ".cargo/c++")] {
            cargo.env(variable, self.root.join(compiler));
        }
        run::visibly(&mut cargo)?;
        Ok(self.binaries.join(program))
    }

    /// Runs the tests of these targets.
    pub fn test(&self, targets: &[&str]) -> Result<()> {
        let mut cargo = self.cargo(&["test", "--no-fail-fast"]);
        run::visibly(cargo.args(tested()).args(targets))
    }

    /// Runs the tests of the simulator's binary on the optimised one.
    pub fn test_simulator(&self) -> Result<()> {
        let mut cargo = self.cargo(&["test", "--test", "seeds"]);
        run::visibly(
            cargo
                .args(tested())
                .env("WARREN_SIMULATOR", self.build_simulator()?),
        )
    }

    /// Builds the simulator. Optimising it costs less than a hundred seeds gain by that.
    pub fn build_simulator(&self) -> Result<PathBuf> {
        let mut cargo = self.cargo(&["build", "--bin", "warren-simulations"]);
        run::visibly(cargo.args(SHIPPED).args(SIMULATOR))?;
        Ok(self.binaries.join("warren-simulations"))
    }

    /// Builds a program that only tests use, from what they have compiled.
    pub fn build_tested(&self, program: &str) -> Result<PathBuf> {
        let mut cargo = self.cargo(&["build"]);
        cargo.args(tested()).args(["--bin", program]);
        // One test, a small one: cargo counts what tests want of dependencies only where it builds any.
        cargo.args(["--test", "simulated"]);
        run::visibly(&mut cargo)?;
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

/// The names of a checkout's own packages: those in its lock file that have no source.
fn packages_of(checkout: &Path) -> Result<Vec<String>> {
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
    fn a_checkouts_own_packages_are_told_from_its_dependencies() -> Result<()> {
        let packages = packages_of(&Repository::find()?.root)?;
        let is_own = |name: &str| packages.iter().any(|own| own == name);
        assert_eq!(
            ["warren-protocol", "xtask", "tokio"].map(is_own),
            [true, true, false]
        );
        Ok(())
    }
}
