//! Finds the commit of this build: in git, or else in the variable `WARREN_COMMIT`.

use std::path::Path;
use std::process::Command;

const ABBREVIATED_LENGTH: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=WARREN_COMMIT");
    // A commit or a checkout changes one of these. A missing file would rerun every build.
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = rev_parse(&["--git-path", name])
            && Path::new(&path).exists()
        {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    let commit = rev_parse(&["HEAD"])
        .or_else(|| std::env::var("WARREN_COMMIT").ok())
        .filter(|commit| !commit.is_empty())
        .unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=SOURCE_COMMIT={commit:.ABBREVIATED_LENGTH$}");
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    // Without `--git-dir`, a copy inside another repository would report that repository's commit.
    let output = Command::new("git")
        .args(["--git-dir=../../.git", "rev-parse"])
        .args(arguments)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
