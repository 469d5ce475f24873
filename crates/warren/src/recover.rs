//! `warren recover-admin`: the way back in when nobody can log in any more.

use crate::local::{self, LocalRequest};
use anyhow::Context as _;
use encoding_rs::{Encoding, UTF_8};
use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::Path;

/// Makes a user an administrator through the node that runs with its data in this folder. The
/// password is asked for, or is the first line of standard input: what stands on a command line,
/// others can read. Returns what has been done.
pub(crate) fn recover_administrator(name: &str, data_dir: &Path) -> anyhow::Result<String> {
    // Before anybody has to think of a password.
    let node = local::connect(data_dir)?;
    let password = read_password(name).context("the password cannot be read")?;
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
    // PowerShell writes UTF-16, in which that byte is half a character.
    if Encoding::for_bom(&bytes).is_some_and(|(encoding, _)| encoding != UTF_8) {
        input.read_to_end(&mut bytes)?;
    }
    let (text, _, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed {
        return Err(std::io::Error::other("it is no text in UTF-8 or UTF-16"));
    }
    let line = text.lines().next().unwrap_or_default();
    Ok(line.trim_end_matches('\r').to_owned())
}
