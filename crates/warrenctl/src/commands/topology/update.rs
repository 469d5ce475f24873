//! `warrenctl queue update` and `warrenctl exchange update`: change arguments in place.

use serde_json::{Value, json};
use warren_api_types::preview::Preview;

use super::queue::set_type;
use crate::client::{Method, Request, Typed};
use crate::commands::listing::VhostResource;
use crate::commands::{Context, arguments, preview};
use crate::failure::Failure;

/// Arguments of `exchange update`, which `queue update` has too.
#[derive(Debug, clap::Args)]
pub struct Update {
    #[command(flatten)]
    pub(super) object: VhostResource,
    /// Argument to add or change; may be repeated.
    #[arg(long = "argument", value_name = "NAME=VALUE", value_parser = arguments::argument)]
    arguments: Vec<(String, Value)>,
    /// Argument to remove; may be repeated.
    #[arg(long, value_name = "NAME")]
    remove: Vec<String>,
    /// Only show the change, and the messages that queues would lose.
    #[arg(long)]
    dry_run: bool,
    // The options of a declaration are passed on, so that the node explains why they cannot change.
    #[arg(long = "type", hide = true)]
    kind: Option<String>,
    #[arg(long, hide = true)]
    transient: bool,
}

/// Arguments of `queue update`.
#[derive(Debug, clap::Args)]
pub struct QueueUpdate {
    #[command(flatten)]
    update: Update,
    /// Update the queue even if that may lose messages, or let the queue expire.
    #[arg(long)]
    allow_loss: bool,
}

pub(super) fn queue(context: &Context, options: &QueueUpdate) -> Result<(), Failure> {
    let update = &options.update;
    let mut body = update.body()?;
    if let Some(kind) = &update.kind {
        set_type(&mut body["arguments"], kind)?;
    }
    update.send(
        context,
        "queue",
        &update.object.path("queues"),
        &body,
        options.allow_loss,
    )
}

pub(super) fn exchange(context: &Context, update: &Update, path: &str) -> Result<(), Failure> {
    let mut body = update.body()?;
    if let Some(kind) = &update.kind {
        body["type"] = json!(kind);
    }
    update.send(context, "exchange", path, &body, false)
}

impl Update {
    fn body(&self) -> Result<Value, Failure> {
        let mut body =
            json!({"arguments": arguments::object(&self.arguments), "remove": self.remove});
        if self.transient {
            body["durable"] = false.into();
        } else if self.arguments.is_empty() && self.remove.is_empty() && self.kind.is_none() {
            return Err(Failure::Usage(
                "nothing to update: use --argument or --remove".to_owned(),
            ));
        }
        Ok(body)
    }

    fn send(
        &self,
        context: &Context,
        noun: &str,
        path: &str,
        body: &Value,
        allows_loss: bool,
    ) -> Result<(), Failure> {
        let path = format!("{path}/update");
        let flags = [("dry_run", self.dry_run), ("allow_loss", allows_loss)];
        let query = Vec::from_iter(
            flags
                .into_iter()
                .filter_map(|(name, is_set)| is_set.then_some((name, "true"))),
        );
        let response = context.client.send_raw(&Request {
            query: &query,
            body: Some(body),
            ..Request::new(Method::Post, &path)
        })?;
        let without_effect = response.without_effect.clone();
        let effects = Typed::<Preview>::parse(context.client.parse_response(response)?, &path)?;
        context.print_text(&effects.json, || match self.dry_run {
            true => preview::describe(&effects),
            false if context.quiet => String::new(),
            false => preview::describe_objects(&effects.objects, 0),
        })?;
        // The text of a dry run includes the warnings.
        if !self.dry_run {
            preview::warn(&[], &effects.warnings, &effects.queues);
        }
        let name = &self.object.name;
        if effects.changed == 0 {
            context.print_status(&format!("{noun} '{name}' is unchanged"));
        } else if !self.dry_run {
            context.print_status(&format!("{noun} '{name}' updated"));
        }
        if let Some(names) = without_effect {
            context.print_status(&format!("accepted but has no effect: {names}"));
        }
        Ok(())
    }
}
