//! Locates the checkout and its target directory, and runs cargo for the other commands.
//!
//! All builds use the release directory and `.cargo/fast-build.toml`, and so share their build scripts,
//! macros and most dependencies. The *programs* are those in `target/release`. The *test build* adds
//! assertions, mutants and tokio's test clock, and serves both the unit tests and the simulator.
//!
//! Cargo unifies dependency features across the packages that it is asked to build, so each build has a
//! fixed selection of packages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, Result};
use xtask_launcher::{PROGRAM_PACKAGES, fast_build, is_root};

use crate::run::{self, EX_DATA, ExitError};
use crate::toolchain;

/// Selects the packages of the test build. The third-party client has no tests, and its dependencies
/// would take a minute to compile.
const TEST_PACKAGES: [&str; 3] = [
    "--workspace",
    "--exclude=warren-client-lapin",
    TEST_FEATURES,
];
/// Compiles in the mutants, none of which is active unless a test enables it. The other feature would
/// be enabled only when cargo builds a test.
pub const TEST_FEATURES: &str =
    "--features=warren/mutants,warren-simulations/mutants,warren-storage/conformance";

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
    /// executable (`target/release/xtask`).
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
        let mut cargo = xtask_launcher::cargo(&self.root);
        cargo.args(arguments);
        cargo
    }

    /// Installs any missing build tools and returns a cargo command that can compile the workspace.
    pub fn compiler(&self, arguments: &[&str]) -> Result<Command> {
        toolchain::ensure()?;
        Ok(self.cargo(arguments))
    }

    /// Returns a cargo command in the profile of the programs.
    pub fn fast_compiler(&self, subcommand: &str) -> Result<Command> {
        self.compiler(&[subcommand, "--release", &fast_build(&self.root)])
    }

    /// Returns a cargo command in the profile of the test build.
    pub fn test_profile(&self, subcommand: &str) -> Result<Command> {
        let arguments = [subcommand, "--release", &fast_build(&self.root)];
        let mut cargo = self.compiler_into(&self.target().join("tests"), &arguments)?;
        cargo.arg("--config=.cargo/test-build.toml");
        Ok(cargo)
    }

    /// Returns a cargo command that compiles the packages of the test build.
    fn test_compiler(&self, subcommand: &str) -> Result<Command> {
        let mut cargo = self.test_profile(subcommand)?;
        cargo.env(
            "RUSTC_WORKSPACE_WRAPPER",
            self.root.join(".cargo/rustc-tests"),
        );
        cargo.args(TEST_PACKAGES);
        Ok(cargo)
    }

    /// Builds the server and `warrenctl` fully optimized, as `cargo install` does, and returns
    /// their directory. It is separate from the development build's.
    pub fn build_shipped(&self) -> Result<PathBuf> {
        toolchain::ensure()?;
        run::execute(&mut self.shipped_build_command(&self.target().join("shipped")))?;
        Ok(self.shipped_binaries())
    }

    /// Returns the directory that [`Self::build_shipped`] fills.
    pub fn shipped_binaries(&self) -> PathBuf {
        self.target().join("shipped/release")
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

    /// Builds all programs, at most once per process.
    pub fn build(&self) -> Result<()> {
        // A second cargo call would wait for the test build, which runs in the background.
        static BUILT: AtomicBool = AtomicBool::new(false);
        if !BUILT.load(Ordering::Relaxed) {
            run::execute(self.fast_compiler("build")?.args(PROGRAM_PACKAGES))?;
            BUILT.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Builds only the server and `warrenctl`.
    pub fn build_server(&self) -> Result<()> {
        let mut cargo = self.fast_compiler("build")?;
        run::execute(
            cargo
                .args(PROGRAM_PACKAGES)
                .args(["--bin=warren", "--bin=warrenctl"]),
        )
    }

    /// Builds one release binary of another checkout into that checkout's target directory, and
    /// returns its path. The checkout must have another version, or cargo confuses its packages with ours.
    pub fn build_in_checkout(&self, checkout: &Path, program: &str) -> Result<PathBuf> {
        let target = checkout.join("target");
        let arguments = ["build", "--release", &fast_build(&self.root)];
        let mut cargo = self.compiler_into(&target, &arguments)?;
        cargo.args(unoptimised_args(checkout, "release")?);
        cargo.args(PROGRAM_PACKAGES).args(["--bin", program]);
        // Run cargo from this checkout so that it uses our cargo configuration. With the other
        // checkout's, RocksDB and ring would be recompiled.
        cargo
            .arg("--manifest-path")
            .arg(checkout.join("Cargo.toml"));
        run::execute(&mut cargo)?;
        Ok(target.join("release").join(program))
    }

    /// Returns a cargo command that reuses the dependencies of the programs, but writes its binaries to
    /// `target` so that they do not replace them.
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
        let mut cargo = self.test_compiler("test")?;
        run::execute(cargo.arg("--no-fail-fast").args(targets))
    }

    /// Builds the fully optimized simulator with assertions, and returns its path.
    pub fn build_checked_simulator(&self) -> Result<PathBuf> {
        let mut cargo = self.compiler(&["build", "--profile=checked"])?;
        run::execute(cargo.args(["--package=warren-simulations", "--features=mutants"]))?;
        Ok(self.target().join("checked/warren-simulations"))
    }

    /// Builds a binary of the test build, such as the simulator, and returns its path.
    pub fn build_test_binary(&self, program: &str) -> Result<PathBuf> {
        let mut cargo = self.test_compiler("build")?;
        cargo.args(["--bin", program]);
        // Cargo enables the features of dev-dependencies only when it builds a test, so add a small one.
        run::execute(cargo.args(["--test", "seeds"]))?;
        Ok(self.target().join("tests/release").join(program))
    }

    /// Builds the third-party Rust client and the manual's examples, and returns their directory.
    pub fn build_rust_clients(&self) -> Result<PathBuf> {
        let mut cargo = self.compiler(&["build", "--package=warren-client-lapin"])?;
        run::execute(cargo.args(["--bins", "--examples"]))?;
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

/// Returns cargo arguments that disable optimisation of a checkout's own packages in `profile`, for
/// a binary whose speed does not matter.
///
/// The packages are listed by name because an override for `"*"` also applies to build scripts and
/// proc macros, which would recompile most dependencies.
pub fn unoptimised_args(checkout: &Path, profile: &str) -> Result<Vec<String>> {
    let setting = |package| format!("--config=profile.{profile}.package.{package}.opt-level=0");
    Ok(workspace_packages(checkout)?
        .into_iter()
        .map(setting)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shipped_build_bypasses_the_compiler_wrapper_and_the_fast_profile() -> Result<()> {
        let build = Repository::find()?.shipped_build_command(Path::new("shipped"));
        let variable = |name: &str| build.get_envs().find(|(key, _)| *key == name)?.1;
        assert_eq!(variable("CXX"), Some("c++".as_ref()));
        let is_profile = |word: &std::ffi::OsStr| word.to_string_lossy().contains("--config");
        assert!(!build.get_args().any(is_profile));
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
    fn workspace_packages_exclude_dependencies() -> Result<()> {
        let packages = workspace_packages(&Repository::find()?.root)?;
        let is_own = |name: &str| packages.iter().any(|own| own == name);
        assert_eq!(
            ["warren-amqp091", "xtask", "tokio"].map(is_own),
            [true, true, false]
        );
        Ok(())
    }
}
