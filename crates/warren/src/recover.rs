//! `warren recover-admin`: restores administrator access after a lockout, through the running
//! node's local socket.

use crate::listen::local::{self, LocalRequest};
use anyhow::Context as _;
use encoding_rs::{Encoding, UTF_8};
use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::Path;

/// Makes a user an administrator through the node that is running on `data_dir`, and returns the
/// node's report. The password is prompted for, or read from the first line of standard input,
/// because other users could read it from a command line.
pub(crate) fn recover_administrator(name: &str, data_dir: &Path) -> anyhow::Result<String> {
    // Connect first, so that a missing node is reported before the password prompt.
    let node = local::connect(data_dir)?;
    let password = read_password(name).context("failed to read the password")?;
    let name = name.to_owned();
    local::send_request(node, &LocalRequest::RecoverAdministrator { name, password })
}

fn read_password(user: &str) -> std::io::Result<String> {
    if std::io::stdin().is_terminal() {
        let prompt = rpassword::ConfigBuilder::new().output_writer(std::io::stderr());
        let text = format!("New password for '{user}': ");
        return rpassword::prompt_password_with_config(text, prompt.build());
    }
    let (mut input, mut bytes) = (std::io::stdin().lock(), Vec::new());
    input.read_until(b'\n', &mut bytes)?;
    // PowerShell writes UTF-16, in which the newline byte is only half of a character.
    if Encoding::for_bom(&bytes).is_some_and(|(encoding, _)| encoding != UTF_8) {
        input.read_to_end(&mut bytes)?;
    }
    let (text, _, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed {
        return Err(std::io::Error::other("input is not valid UTF-8 or UTF-16"));
    }
    let line = text.lines().next().unwrap_or_default();
    Ok(line.trim_end_matches('\r').to_owned())
}
