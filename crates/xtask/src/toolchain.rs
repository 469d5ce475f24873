//! Installs the tools needed to build RocksDB: a C++ compiler, libclang and its headers for the
//! bindings, and ccache.
//!
//! RocksDB takes minutes to compile on two cores. With ccache it is compiled once per machine
//! instead of once per target directory. `.cargo/config.toml` makes every build use ccache if it is
//! installed, and this module installs it if the user may.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;

use crate::run;
use crate::system_packages::{self, Requirement};

/// Installs any missing build tools.
pub fn ensure() -> Result<()> {
    // Querying apt takes about a second, and every build calls this function.
    static ENSURED: AtomicBool = AtomicBool::new(false);
    if !ENSURED.load(Ordering::Relaxed) {
        system_packages::ensure(&requirements())?;
        let purpose = "ccache, to compile RocksDB only once";
        system_packages::install_if_permitted(&[Requirement::program(
            "ccache", "ccache", purpose,
        )])?;
        ENSURED.store(true, Ordering::Relaxed);
    }
    Ok(())
}

fn requirements() -> [Requirement; 4] {
    let (library, present) = (
        libclang_package(),
        libclang().is_some() && has_builtin_headers(),
    );
    [
        Requirement::program("c++", "g++", "a C++ compiler, for RocksDB"),
        Requirement::program("make", "make", "make, for jemalloc"),
        // bindgen loads the newest libclang, and the build fails if its headers are missing.
        Requirement {
            purpose: "libclang's builtin headers",
            package: headers_package(&library),
            present,
        },
        Requirement {
            purpose: "libclang, for RocksDB's bindings",
            package: library,
            present,
        },
    ]
}

/// Searches bindgen's library paths for the libclang shared library.
fn libclang() -> Option<PathBuf> {
    let mut directories: Vec<PathBuf> = std::env::var_os("LIBCLANG_PATH")
        .map(PathBuf::from)
        .into_iter()
        .collect();
    directories.extend(
        [
            "/usr/lib",
            "/usr/lib64",
            "/usr/local/lib",
            "/usr/lib/x86_64-linux-gnu",
            "/usr/lib/aarch64-linux-gnu",
        ]
        .map(PathBuf::from),
    );
    let installed = std::fs::read_dir("/usr/lib")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    directories.extend(
        installed
            .filter(|path| path.to_string_lossy().contains("/llvm"))
            .map(|path| path.join("lib")),
    );
    directories
        .iter()
        .filter_map(|directory| std::fs::read_dir(directory).ok())
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .find(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            is_libclang(&name) && path.exists()
        })
}

fn headers_package(library: &str) -> String {
    library.replace("libclang1-", "libclang-common-") + "-dev"
}

/// Returns whether the headers of the newest installed libclang package are present. Returns true
/// if no such package is installed.
fn has_builtin_headers() -> bool {
    let format = "${Package} ${db:Status-Status}\n";
    let listed =
        run::capture("dpkg-query", &["-W", "-f", format, "libclang1-*"]).unwrap_or_default();
    let installed: Vec<&str> = listed
        .lines()
        .filter(|line| line.ends_with(" installed"))
        .collect();
    newest_libclang(&installed.join("\n"))
        .is_none_or(|library| Requirement::package(&headers_package(&library), "").present)
}

/// Returns whether bindgen would load a file with this name. It ignores the C++ interface
/// (`libclang-cpp`), which other packages install without libclang.
fn is_libclang(name: &str) -> bool {
    let has_prefix = name.starts_with("libclang.so") || name.starts_with("libclang-");
    has_prefix && name.contains(".so") && !name.contains("-cpp.")
}

/// Returns the name of Debian's smallest package that contains libclang. The name includes the LLVM
/// version.
fn libclang_package() -> String {
    const BOOKWORM: &str = "libclang1-14";
    let listed = run::capture(
        "apt-cache",
        &["search", "--names-only", "^libclang1-[0-9]+$"],
    )
    .unwrap_or_default();
    newest_libclang(&listed).unwrap_or_else(|| BOOKWORM.to_owned())
}

/// Returns the newest libclang package in the output of `apt-cache search`.
fn newest_libclang(listed: &str) -> Option<String> {
    let names = listed.lines().filter_map(|line| line.split(' ').next());
    let numbered = names
        .filter_map(|name| Some((name.strip_prefix("libclang1-")?.parse::<u32>().ok()?, name)));
    numbered.max().map(|(_, name)| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_libclang_compares_versions_numerically() {
        let listed =
            "libclang1-9 - C interface\nlibclang1-16 - C interface\nlibclang1-14 - C interface";
        assert_eq!(newest_libclang(listed), Some("libclang1-16".to_owned()));
        assert_eq!(newest_libclang(""), None);
    }

    #[test]
    fn is_libclang_rejects_cpp_interface() {
        for name in [
            "libclang.so",
            "libclang.so.1",
            "libclang-14.so.14.0.6",
            "libclang-16.so",
        ] {
            assert!(is_libclang(name), "{name}");
        }
        for name in [
            "libclang-cpp.so.14",
            "libclang-cpp.so",
            "libclangBasic.a",
            "libclang-14.a",
        ] {
            assert!(!is_libclang(name), "{name}");
        }
    }
}
