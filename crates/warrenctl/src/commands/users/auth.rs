//! `warrenctl auth explain`: shows which backend accepts a login and with which rights, or why each
//! backend refuses it.

use clap::Subcommand;
use serde_json::{Value, json};

use super::password;
use crate::client::Method;
use crate::commands::Context;
use crate::failure::Failure;
use crate::text;

/// Subcommands of `warrenctl auth`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Show which backend accepts a token or user and with which rights, or why it is refused.
    #[command(after_help = "Example: warrenctl auth explain alice")]
    Explain(Explain),
}

/// Arguments of `auth explain`.
#[derive(Debug, clap::Args)]
pub struct Explain {
    /// User to look up in the backends.
    #[arg(value_name = "USER", required_unless_present = "token_stdin")]
    name: Option<String>,
    /// Also check the user's password, from a prompt or standard input.
    #[arg(long)]
    password_stdin: bool,
    /// Check the OAuth 2.0 token on standard input.
    #[arg(long, conflicts_with_all = ["name", "password_stdin"])]
    token_stdin: bool,
}

/// Runs an `auth` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    let Verb::Explain(options) = verb;
    let body = match &options.name {
        Some(user) if options.password_stdin => {
            json!({"user": user, "password": password::read()?})
        }
        Some(user) => json!({"user": user}),
        None => {
            let token = text::read_stdin().map_err(|error| {
                Failure::Input(format!(
                    "failed to read the token from standard input: {error}"
                ))
            })?;
            json!({"token": token.trim()})
        }
    };
    let response = context
        .client
        .send(Method::Post, "/api/auth/explain", Some(&body))?;
    context.print_text(&response, || format(&response))?;
    match response["backends"].as_array() {
        _ if response["accepted"] == true => Ok(()),
        Some(backends) if backends.is_empty() => Err(Failure::Data(
            "no backend in auth.backends checks this kind of credentials".to_owned(),
        )),
        Some(_) | None => Err(Failure::Data("the login is refused".to_owned())),
    }
}

fn format(response: &Value) -> String {
    let text = |value: &Value| {
        value
            .as_str()
            .unwrap_or_default()
            .replace(char::is_control, " ")
    };
    let texts =
        |list: &Value| -> Vec<_> { list.as_array().into_iter().flatten().map(text).collect() };
    let indented = |list: &Value| texts(list).into_iter().map(|item| format!("  {item}"));
    let mut lines = Vec::new();
    for backend in response["backends"].as_array().into_iter().flatten() {
        lines.push(format!(
            "{}: {}",
            text(&backend["backend"]),
            text(&backend["result"])
        ));
        lines.extend(indented(&backend["details"]));
    }
    if let Some(user) = response.get("user") {
        lines.push(format!("user: {}", text(&user["name"])));
        lines.extend(
            user["expires_in_s"]
                .as_u64()
                .map(|s| format!("expires: in {s} s")),
        );
        for (label, field) in [("tags", "tags"), ("virtual hosts", "vhosts")] {
            let items = texts(&user[field]).join(", ");
            lines.push(format!(
                "{label}: {}",
                if items.is_empty() { "none" } else { &items }
            ));
        }
        let has_none = texts(&user["permissions"]).is_empty();
        lines.push(format!(
            "permissions:{}",
            if has_none { " none" } else { "" }
        ));
        lines.extend(indented(&user["permissions"]));
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}
