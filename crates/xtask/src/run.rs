//! Helpers for running child processes, and the exit codes of xtask, which follow `sysexits.h`.

use std::fmt;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use warren_test_support::{EX_INTERRUPTED, Interrupted};

/// The command line is invalid.
pub const EX_USAGE: u8 = 64;
/// A file or directory has unexpected contents.
pub const EX_DATA: u8 = 65;
/// A required package, port or node is unavailable.
pub const EX_UNAVAILABLE: u8 = 69;
/// Any other error.
const EX_SOFTWARE: u8 = 70;

/// An error that carries a process exit code.
#[derive(Debug)]
pub struct ExitError {
    code: u8,
    text: String,
}

impl ExitError {
    /// Creates an `anyhow::Error` that makes xtask exit with `code`.
    pub fn error(code: u8, text: impl Into<String>) -> anyhow::Error {
        anyhow::Error::new(Self {
            code,
            text: text.into(),
        })
    }
}

impl fmt::Display for ExitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ExitError {}

/// Returns the process exit code for `error`.
pub fn exit_code(error: &anyhow::Error) -> u8 {
    if error.is::<Interrupted>() {
        return EX_INTERRUPTED;
    }
    error
        .downcast_ref::<ExitError>()
        .map_or(EX_SOFTWARE, |exit| exit.code)
}

/// Prints the command and runs it with inherited output. A non-zero exit status is an error.
pub fn execute(command: &mut Command) -> Result<()> {
    println!("$ {}", command_line(command));
    let status = command
        .status()
        .with_context(|| format!("failed to run {}", command.get_program().to_string_lossy()))?;
    if !status.success() {
        bail!("{} failed with {status}", command_line(command));
    }
    Ok(())
}

/// Runs a short command and returns its trimmed stdout, or `None` if it cannot be started or fails.
pub fn capture(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn command_line(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    words
        .map(|word| word.to_string_lossy().into_owned())
        .collect::<Vec<_>>()
        .join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_code_survives_added_context() {
        let error = ExitError::error(EX_UNAVAILABLE, "no package").context("while building");
        assert_eq!(exit_code(&error), 69);
        assert_eq!(exit_code(&anyhow::anyhow!("other")), 70);
    }

    #[test]
    fn failed_command_error_includes_command_line() {
        let error =
            execute(Command::new("false").arg("--for-the-test")).map_err(|error| error.to_string());
        assert!(error.is_err_and(|text| text.starts_with("false --for-the-test failed with ")));
    }
}
