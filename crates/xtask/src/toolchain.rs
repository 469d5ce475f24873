//! The tools that RocksDB's build needs: a C++ compiler, libclang for its bindings, and the
//! compiler's own headers.
//!
//! RocksDB takes some twelve minutes to compile on two cores. With ccache it is compiled once a machine and not once a target folder;
//! `.cargo/config.toml` makes every build use it where it is there, this module sees to it that it is.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::packages::{self, Need};
use crate::run;

/// Installs what builds lack.
pub fn ensure() -> Result<()> {
    let (library, present) = (
        libclang_package(),
        libclang().is_some() && has_own_headers(),
    );
    packages::ensure(&[
        Need::program("c++", "g++", "a C++ compiler, for RocksDB"),
        // bindgen loads the newest libclang: one without its headers would break `cargo install`,
        // which does not see the checkout's settings.
        Need {
            what: "libclang's own headers",
            package: headers_of(&library),
            present,
        },
        Need {
            what: "libclang, for RocksDB's bindings",
            package: library,
            present,
        },
        Need::program("ccache", "ccache", "ccache, to compile RocksDB only once"),
    ])
}

/// Environment variables for cargo beyond what `.cargo/config.toml` says.
///
/// Cargo rebuilds RocksDB when a variable changes that its build has read. So a variable is set only where the configuration's
/// own value would not do: `cargo build` and `cargo xtask` then agree.
pub fn environment(root: &Path) -> Vec<(&'static str, String)> {
    const HEADERS: &str = "BINDGEN_EXTRA_CLANG_ARGS";
    let configured = configured(root, HEADERS);
    // Cargo has set the configured value for this very process; any other is the user's own.
    let chosen = std::env::var(HEADERS)
        .ok()
        .filter(|value| configured.as_ref() != Some(value));
    let Some(include) = run::quietly("cc", &["-print-file-name=include"]) else {
        return Vec::new();
    };
    let wanted = format!("-I{include}");
    if chosen.is_some() || configured.is_some_and(|value| value == wanted) {
        return Vec::new();
    }
    vec![(HEADERS, wanted)]
}

/// A variable's value in the `[env]` table of `.cargo/config.toml`.
fn configured(root: &Path, variable: &str) -> Option<String> {
    let text = std::fs::read_to_string(root.join(".cargo/config.toml")).ok()?;
    let table: toml::Table = text.parse().ok()?;
    let entry = table.get("env")?.get(variable)?;
    entry
        .as_str()
        .or_else(|| entry.get("value")?.as_str())
        .map(str::to_owned)
}

/// The shared library that bindgen loads, where it looks for it.
fn libclang() -> Option<PathBuf> {
    let mut folders: Vec<PathBuf> = std::env::var_os("LIBCLANG_PATH")
        .map(PathBuf::from)
        .into_iter()
        .collect();
    folders.extend(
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
    folders.extend(
        installed
            .filter(|path| path.to_string_lossy().contains("/llvm"))
            .map(|path| path.join("lib")),
    );
    folders
        .iter()
        .filter_map(|folder| std::fs::read_dir(folder).ok())
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .find(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            is_libclang(&name) && path.exists()
        })
}

fn headers_of(library: &str) -> String {
    library.replace("libclang1-", "libclang-common-") + "-dev"
}

/// Whether the newest libclang that Debian has installed, if any, has its headers.
fn has_own_headers() -> bool {
    let format = "${Package} ${db:Status-Status}\n";
    let listed =
        run::quietly("dpkg-query", &["-W", "-f", format, "libclang1-*"]).unwrap_or_default();
    let installed: Vec<&str> = listed
        .lines()
        .filter(|line| line.ends_with(" installed"))
        .collect();
    newest_libclang(&installed.join("\n"))
        .is_none_or(|library| Need::package(&headers_of(&library), "").present)
}

/// Whether bindgen would load a file of this name. It passes over the C++ interface (`libclang-cpp`), which other packages bring along without this one.
fn is_libclang(name: &str) -> bool {
    let begins = name.starts_with("libclang.so") || name.starts_with("libclang-");
    begins && name.contains(".so") && !name.contains("-cpp.")
}

/// Debian's smallest package with libclang; its name carries the release of LLVM.
fn libclang_package() -> String {
    const BOOKWORM: &str = "libclang1-14";
    let listed = run::quietly(
        "apt-cache",
        &["search", "--names-only", "^libclang1-[0-9]+$"],
    )
    .unwrap_or_default();
    newest_libclang(&listed).unwrap_or_else(|| BOOKWORM.to_owned())
}

/// The newest package in `apt-cache search`'s lines.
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
    fn the_newest_libclang_is_taken_by_number() {
        let listed =
            "libclang1-9 - C interface\nlibclang1-16 - C interface\nlibclang1-14 - C interface";
        assert_eq!(newest_libclang(listed), Some("libclang1-16".to_owned()));
        assert_eq!(newest_libclang(""), None);
    }

    #[test]
    fn the_cpp_interface_is_not_taken_for_libclang() {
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

    #[test]
    fn the_configured_value_is_read_in_both_forms() -> Result<()> {
        let root = tempfile::tempdir()?;
        std::fs::create_dir(root.path().join(".cargo"))?;
        std::fs::write(
            root.path().join(".cargo/config.toml"),
            "[env]\nA = \"1\"\nB = { value = \"2\", force = false }\n",
        )?;
        assert_eq!(configured(root.path(), "A"), Some("1".to_owned()));
        assert_eq!(configured(root.path(), "B"), Some("2".to_owned()));
        assert_eq!(configured(root.path(), "C"), None);
        Ok(())
    }
}
