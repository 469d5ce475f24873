//! Locates the checkout and its target directory, and runs cargo for the other commands.
//!
//! Cargo unifies dependency features across the packages that it is asked to build. The builds here
//! therefore use fixed package selections, so that dependencies such as RocksDB are not recompiled.

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result};

use crate::run::{self, EX_DATA, ExitError};
use crate::toolchain;

/// Cargo arguments that select the release binaries.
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

/// Cargo arguments that add the simulator to [`RELEASE_PACKAGES`], so that they share most compiled
/// dependencies.
const SIMULATOR_PACKAGE: [&str; 4] = [
    "--package",
    "warren-simulations",
    "--features",
    "warren-simulations/mutants",
];

/// Features that compile mutants into test builds. No mutant is active unless a test enables it.
const MUTANT_FEATURES: &str = "warren/mutants,warren-simulations/mutants";

/// Returns the cargo arguments that select the packages of a test build: all but the pure crates,
/// which have their own step.
///
/// A different selection would change the features of dependencies and recompile half of them.
fn test_packages() -> impl Iterator<Item = &'static str> {
    let others = crate::checks::pure_packages("--exclude");
    ["--workspace", "--features", MUTANT_FEATURES]
        .into_iter()
        .chain(others)
}

/// The checkout that contains the current directory or, failing that, this executable.
#[derive(Debug, Clone)]
pub struct Repository {
    /// The workspace root.
    pub root: PathBuf,
    /// The directory that holds the release binaries.
    pub binaries: PathBuf,
}

impl Repository {
    /// Finds the checkout by searching upwards from the current directory, then from this
    /// executable (`target/debug/xtask`).
    pub fn find() -> Result<Self> {
        let here = std::env::current_dir().context("failed to get the current directory")?;
        let program =
            std::env::current_exe().context("failed to get the path of the xtask executable")?;
        let root = [here.as_path(), program.as_path()]
            .iter()
            .find_map(|start| start.ancestors().find(|path| is_root(path)));
        let Some(root) = root else {
            let text = format!(
                "neither {} nor {} is inside a Warren checkout; run xtask from within one",
                here.display(),
                program.display()
            );
            return Err(ExitError::error(EX_DATA, text));
        };
        // xtask runs from the target directory, so its own path accounts for `CARGO_TARGET_DIR`.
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

    /// Returns a command that runs in the workspace root.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.root);
        command
    }

    /// Returns a cargo command that runs in the workspace root.
    pub fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        command.args(arguments);
        // `cargo run` sets these variables for xtask, and ring's build script watches them. If they
        // were inherited, ring and its dependents would be recompiled after every manual cargo
        // command.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                command.env_remove(&name);
            }
        }
        command
    }

    /// Installs any missing build tools and returns a cargo command that can compile the workspace.
    pub fn compiler(&self, arguments: &[&str]) -> Result<Command> {
        toolchain::ensure()?;
        Ok(self.cargo(arguments))
    }

    /// Returns a cargo command for a release build in development or CI. It marks the build so that
    /// the compiler wrapper `.cargo/c++` compiles RocksDB quickly instead of optimizing it fully.
    pub fn release_compiler(&self, arguments: &[&str]) -> Result<Command> {
        let mut cargo = self.compiler(arguments)?;
        mark_fast_build(&mut cargo);
        Ok(cargo)
    }

    /// Builds the server and `warrenctl` as `cargo install` does, with a fully optimized RocksDB,
    /// and returns their directory. It is separate from the development build's.
    pub fn build_shipped(&self) -> Result<PathBuf> {
        toolchain::ensure()?;
        let target = self.target().join("shipped");
        run::execute(&mut self.shipped_build_command(&target))?;
        Ok(target.join("release"))
    }

    /// Builds an optimized `warren-bench` beside the shipped programs, and returns its path.
    pub fn build_load_generator(&self) -> Result<PathBuf> {
        toolchain::ensure()?;
        let target = self.target().join("shipped");
        run::execute(
            self.shipped_build_command(&target)
                .arg("--package=warren-bench"),
        )?;
        Ok(target.join("release/warren-bench"))
    }

    fn shipped_build_command(&self, target: &Path) -> Command {
        let mut cargo = self.cargo(&["build", "--release", "--locked", "--target-dir"]);
        cargo.arg(target);
        cargo.env("CXX", "c++").env_remove("CARGO_BUILD_BUILD_DIR");
        cargo
    }

    /// Builds the release binaries, at most once per process.
    ///
    /// All of them are always built together. Cargo unifies dependency features across the selected
    /// packages, so a different selection would recompile half of the dependencies, including
    /// RocksDB.
    pub fn build(&self) -> Result<()> {
        // A second cargo call would block on the simulator build, which runs concurrently in the
        // same target directory.
        static BUILT: AtomicBool = AtomicBool::new(false);
        if !BUILT.load(Ordering::Relaxed) {
            run::execute(self.release_compiler(&["build"])?.args(RELEASE_PACKAGES))?;
            BUILT.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Builds one release binary of another checkout into that checkout's target directory, and
    /// returns its path.
    pub fn build_in_checkout(&self, checkout: &Path, program: &str) -> Result<PathBuf> {
        let target = checkout.join("target");
        let mut cargo = self.compiler_into(&target, &["build"])?;
        mark_fast_build(&mut cargo);
        cargo.args(unoptimised_args(checkout, "release")?);
        // An earlier release has its own profile. Match ours so that dependencies are reused.
        cargo.arg("--config=profile.release.codegen-units=1");
        cargo.args(RELEASE_PACKAGES).args(["--bin", program]);
        // Run cargo from this checkout so that it uses our cargo configuration. With the other
        // checkout's, RocksDB and ring would be recompiled.
        cargo
            .arg("--manifest-path")
            .arg(checkout.join("Cargo.toml"));
        run::execute(&mut cargo)?;
        Ok(target.join("release").join(program))
    }

    /// Returns a cargo command for sources outside this checkout.
    ///
    /// It reuses the dependencies compiled here, but writes its binaries to `target` so that they
    /// do not replace ours.
    pub fn compiler_into(&self, target: &Path, arguments: &[&str]) -> Result<Command> {
        let mut cargo = self.compiler(arguments)?;
        cargo.arg("--target-dir").arg(target);
        cargo.env("CARGO_BUILD_BUILD_DIR", self.build_directory());
        // `cargo install` does not read `.cargo/config.toml`. Cargo has already set `CXX`, unless
        // xtask was run directly.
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

    /// Runs the simulator's integration tests against the optimised simulator binary.
    pub fn test_simulator(&self) -> Result<()> {
        let mut cargo = self.compiler(&["test", "--test", "seeds"])?;
        run::execute(
            cargo
                .args(test_packages())
                .env("WARREN_SIMULATOR", self.build_simulator()?),
        )
    }

    /// Builds the optimised simulator and returns its path. Optimisation pays for itself within a
    /// hundred seeds.
    pub fn build_simulator(&self) -> Result<PathBuf> {
        let mut cargo = self.release_compiler(&["build", "--bin", "warren-simulations"])?;
        run::execute(cargo.args(RELEASE_PACKAGES).args(SIMULATOR_PACKAGE))?;
        Ok(self.binaries.join("warren-simulations"))
    }

    /// Builds the simulator with debug assertions and overflow checks, and returns its path.
    pub fn build_checked_simulator(&self) -> Result<PathBuf> {
        let mut cargo = self.release_compiler(&["build", "--profile", "checked"])?;
        run::execute(cargo.args(SIMULATOR_PACKAGE))?;
        Ok(self.target().join("checked/warren-simulations"))
    }

    /// Builds a binary that only tests use, reusing the artifacts of the test build.
    pub fn build_test_binary(&self, program: &str) -> Result<PathBuf> {
        Ok(self.build_with_tests(&["--bin", program])?.join(program))
    }

    /// Builds the manual's Rust examples and returns their directory.
    pub fn build_examples(&self) -> Result<PathBuf> {
        let mut targets = Vec::new();
        for entry in std::fs::read_dir(self.root.join("crates/docs/examples/rust"))? {
            let file = entry?.path();
            let name = file.file_stem().unwrap_or_default();
            targets.push(format!("--example={}", name.display()));
        }
        let targets: Vec<&str> = targets.iter().map(String::as_str).collect();
        Ok(self.build_with_tests(&targets)?.join("examples"))
    }

    /// Builds `targets` with the features of the test build and returns the output directory.
    fn build_with_tests(&self, targets: &[&str]) -> Result<PathBuf> {
        let mut cargo = self.compiler(&["build"])?;
        cargo.args(test_packages()).args(targets);
        // Include one small test target: cargo enables the features of dev-dependencies only when
        // it builds a test.
        cargo.args(["--test", "simulated"]);
        run::execute(&mut cargo)?;
        Ok(self.target().join("debug"))
    }

    /// Returns the directory of the sample cluster configuration.
    pub fn cluster_config(&self) -> PathBuf {
        self.root.join("cluster-config")
    }

    /// Returns the directory of cargo's intermediate files, which CI keeps between runs.
    pub fn build_directory(&self) -> PathBuf {
        std::env::var_os("CARGO_BUILD_BUILD_DIR").map_or_else(|| self.target(), PathBuf::from)
    }

    /// Returns the target directory, which also holds other generated files.
    pub fn target(&self) -> PathBuf {
        self.binaries
            .parent()
            .map_or_else(|| self.root.join("target"), Path::to_path_buf)
    }
}

/// Adds the marker that `.cargo/c++` looks for. It is passed in `CXXFLAGS` because cargo rebuilds
/// RocksDB when that variable changes, so a plain release build never reuses the fast one.
pub fn mark_fast_build(cargo: &mut Command) {
    let flags = std::env::var("CXXFLAGS").unwrap_or_default();
    cargo.env("CXXFLAGS", format!("{flags} -DWARREN_FAST_BUILD").trim());
}

/// Returns cargo arguments that disable optimisation of a checkout's own packages in `profile`, for
/// a binary whose speed does not matter.
///
/// The packages are listed by name because an override for `"*"` also applies to build scripts and
/// proc macros, which would recompile most dependencies.
pub fn unoptimised_args(checkout: &Path, profile: &str) -> Result<Vec<String>> {
    // With identical settings, cargo confuses the packages of different checkouts, and it never
    // checks those from git for changes. A unique limit that no crate reaches separates the builds.
    let units = format!(
        "codegen-units={}",
        RandomState::new().hash_one(()) as u32 | 1 << 16
    );
    let settings = |package| {
        ["opt-level=0", &units]
            .map(|setting| format!("--config=profile.{profile}.package.{package}.{setting}"))
    };
    Ok(workspace_packages(checkout)?
        .into_iter()
        .flat_map(settings)
        .collect())
}

/// Returns the names of a checkout's workspace packages: the lock file entries without a source.
fn workspace_packages(checkout: &Path) -> Result<Vec<String>> {
    let path = checkout.join("Cargo.lock");
    let lock = std::fs::read_to_string(&path)
        .with_context(|| format!("failed to read {}", path.display()))?;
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
    fn shipped_build_bypasses_the_compiler_wrapper() -> Result<()> {
        let build = Repository::find()?.shipped_build_command(Path::new("shipped"));
        let variable = |name: &str| build.get_envs().find(|(key, _)| *key == name)?.1;
        assert_eq!(variable("CXX"), Some("c++".as_ref()));
        assert_eq!(variable("CXXFLAGS"), None);
        Ok(())
    }

    #[test]
    fn install_command_in_manual_has_the_flags_of_packages() -> Result<()> {
        let root = Repository::find()?.root;
        let config: toml::Table =
            std::fs::read_to_string(root.join(".cargo/config.toml"))?.parse()?;
        let flags = &config["env"]["CXXFLAGS_x86_64_unknown_linux_gnu"];
        let manual = std::fs::read_to_string(root.join("crates/docs/start/install.md"))?;
        assert!(manual.contains(&format!("CXXFLAGS={flags} cargo install")));
        Ok(())
    }

    #[test]
    fn builds_of_other_checkouts_never_share_their_settings() -> Result<()> {
        let root = Repository::find()?.root;
        let settings = || unoptimised_args(&root, "release");
        assert_ne!(settings()?, settings()?);
        Ok(())
    }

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
