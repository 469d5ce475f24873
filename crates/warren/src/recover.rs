//! `warren recover-admin`: the way back in when nobody can log in any more.

use crate::local::{self, Request};
use anyhow::Context as _;
use std::io::IsTerminal as _;
use std::path::Path;

/// Makes a user an administrator through the node that runs with its data in this folder. The
/// password is asked for, or is the first line of standard input: what stands on a command line,
/// others can read. Returns what has been done.
pub(crate) fn administrator(name: &str, data: &Path) -> anyhow::Result<String> {
    // Before anybody has to think of a password.
    let node = local::connect(data)?;
    let password = password(name).context("the password cannot be read")?;
    let name = name.to_owned();
    local::ask(node, &Request::RecoverAdministrator { name, password })
}

fn password(user: &str) -> std::io::Result<String> {
    if std::io::stdin().is_terminal() {
        let prompt = rpassword::ConfigBuilder::new().output_writer(std::io::stderr());
        let text = format!("New password for '{user}': ");
        return rpassword::prompt_password_with_config(text, prompt.build());
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    // Editors put a byte-order mark before what people see.
    let line = line.trim_start_matches('\u{feff}');
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
