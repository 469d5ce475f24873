//! Commands for shovels and federation.

pub mod backlog;
pub mod federation;
pub mod shovel;

use super::{Context, listing};
use crate::cli::Format;
use crate::client::{Typed, segment};
use crate::commands::preview::AllowLoss;
use crate::failure::Failure;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Arguments that identify a shovel or an upstream.
#[derive(Debug, clap::Args)]
pub struct Named {
    /// The name, whose help depends on the command.
    #[arg(help = crate::help::SHARED_NAME_HELP)]
    pub name: String,
    /// Virtual host.
    #[arg(long, default_value = "/")]
    pub vhost: String,
}

/// Arguments of the commands that pause or delete links.
#[derive(Debug, clap::Args)]
pub struct Stop {
    #[command(flatten)]
    named: Named,
    /// Report the messages that would be discarded, and change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of the commands that pause links.
#[derive(Debug, clap::Args)]
pub struct Pause {
    #[command(flatten)]
    stop: Stop,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

impl Pause {
    /// Reports the messages that a pause would discard, and then calls `pause`.
    fn run(
        &self,
        context: &Context,
        component: &str,
        pause: impl FnOnce(&Named) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (named, links) = (&self.stop.named, self.stop.named.links(component));
        if self.stop.dry_run {
            links.warn_of_stop(context, &named.vhost)?;
            return self.stop.end_dry_run(context, component);
        }
        links.check_stop(context, &named.vhost, self.allow_loss)?;
        pause(named)
    }
}

impl Stop {
    /// Fails if the parameter does not exist, because the lack of a warning would then mislead.
    fn end_dry_run(&self, context: &Context, component: &str) -> Result<(), Failure> {
        context
            .client
            .get(&self.named.path(&format!("parameters/{component}")), &[])?;
        context.print_status("dry run: nothing was changed");
        Ok(())
    }
}

impl Named {
    fn links<'a>(&'a self, component: &'a str) -> backlog::Links<'a> {
        backlog::Links::OfParameter(component, &self.name)
    }

    fn path(&self, prefix: &str) -> String {
        format!(
            "/api/{prefix}/{}/{}",
            segment(&self.vhost),
            segment(&self.name)
        )
    }

    fn describe(&self, kind: &str) -> String {
        format!("{kind} '{}' in vhost '{}'", self.name, self.vhost)
    }
}

/// Shows `stuck` and its cause in the fields `state` and `reason` of a table for people. Scripts get
/// the API's state, which is RabbitMQ's `running`.
fn mark_stuck(context: &Context, links: &mut Value, [state, reason]: [&str; 2]) {
    let is_table = matches!(context.format, Format::Table | Format::Wide);
    if !is_table || context.quiet || !context.columns.is_empty() {
        return;
    }
    for link in links.as_array_mut().into_iter().flatten() {
        if let Some(cause) = link.get("stuck").cloned() {
            (link[state], link[reason]) = ("stuck".into(), cause);
        }
    }
}

/// Returns the rows of the list at `path` that `is_wanted` selects, as they were received.
fn fetch_where<T: DeserializeOwned>(
    context: &Context,
    path: &str,
    is_wanted: impl Fn(&T) -> bool,
) -> Result<Value, Failure> {
    let Typed { body, json } = context.client.get_typed::<Vec<T>>(path, &[])?;
    let rows = listing::rows(&json, path)?.iter().zip(&body);
    let wanted = rows.filter(|(_, row)| is_wanted(row));
    Ok(wanted.map(|(received, _)| received.clone()).collect())
}
