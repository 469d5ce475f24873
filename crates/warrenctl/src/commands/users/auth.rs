//! `warrenctl auth explain`: shows which backend accepts a login and with which rights, or why each
//! backend refuses it.

use clap::Subcommand;
use serde_json::json;
use warren_api_types::login::LoginReport;

use super::password;
use crate::client::{Method, Request};
use crate::commands::Context;
use crate::failure::Failure;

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
            let token = warren_text::read_stdin().map_err(|error| {
                Failure::Input(format!(
                    "failed to read the token from standard input: {error}"
                ))
            })?;
            json!({"token": token.trim()})
        }
    };
    let report = context.client.send_typed::<LoginReport>(&Request {
        body: Some(&body),
        ..Request::new(Method::Post, "/api/auth/explain")
    })?;
    context.print_text(&report.json, || format(&report))?;
    match (report.accepted, report.backends.is_empty()) {
        (true, _) => Ok(()),
        (false, true) => Err(Failure::Data(
            "no backend in auth.backends checks this kind of credentials".to_owned(),
        )),
        (false, false) => Err(Failure::Data("the login is refused".to_owned())),
    }
}

fn format(report: &LoginReport) -> String {
    let indented = |item: &String| format!("  {item}");
    let mut lines = Vec::new();
    for backend in &report.backends {
        lines.push(format!("{}: {}", backend.backend, backend.result));
        lines.extend(backend.details.iter().map(indented));
    }
    if let Some(user) = &report.user {
        lines.push(format!("user: {}", user.name));
        lines.extend(user.expires_in_s.map(|s| format!("expires: in {s} s")));
        for (label, items) in [("tags", &user.tags), ("virtual hosts", &user.vhosts)] {
            let items = items.join(", ");
            lines.push(format!(
                "{label}: {}",
                if items.is_empty() { "none" } else { &items }
            ));
        }
        let none = if user.permissions.is_empty() {
            " none"
        } else {
            ""
        };
        lines.push(format!("permissions:{none}"));
        lines.extend(user.permissions.iter().map(indented));
    }
    let printable = |line: &String| line.replace(char::is_control, " ") + "\n";
    lines.iter().map(printable).collect()
}
