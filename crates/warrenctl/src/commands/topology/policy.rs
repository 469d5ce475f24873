//! `warrenctl policy` and `warrenctl operator-policy`. A policy applies settings to the queues and
//! exchanges whose names match its pattern; an operator policy caps those settings. Both nouns
//! share the same subcommands.

use clap::{Subcommand, ValueEnum};
use serde_json::{Value, json};
use warren_api_types::preview::Preview;

use crate::client::{CHANGE_TIMEOUT, Method, Request, Typed, is_overload};
use crate::commands::listing::{ListOptions, VhostResource};
use crate::commands::preview::AllowLoss;
use crate::commands::{Context, arguments, listing, preview};
use crate::failure::Failure;
use crate::output;

const COLUMNS: [&str; 6] = [
    "vhost",
    "name",
    "pattern",
    "apply-to",
    "definition",
    "priority",
];

/// Subcommands of `warrenctl policy` and `warrenctl operator-policy`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List policies.
    #[command(after_help = "Example: warrenctl policy list --vhost /")]
    List(ListOptions),
    /// Show a policy.
    #[command(after_help = "Example: warrenctl policy show lost")]
    Show(VhostResource),
    /// Create or replace a policy; it takes effect immediately.
    #[command(
        after_help = "Example: warrenctl policy declare lost --pattern '^events' --apply-to exchanges --set alternate-exchange=lost"
    )]
    Declare(Declare),
    /// Delete a policy.
    #[command(after_help = "Example: warrenctl policy delete lost --yes")]
    Delete(Delete),
}

/// The kind of object that a policy applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum ApplyTo {
    /// Queues and exchanges.
    All,
    /// Exchanges.
    Exchanges,
    /// Queues of all types.
    Queues,
    /// Classic queues.
    ClassicQueues,
    /// Quorum queues.
    QuorumQueues,
    /// Streams.
    Streams,
}

impl ApplyTo {
    fn name(self) -> String {
        let value = self.to_possible_value();
        value.map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// Arguments of `policy declare`.
#[derive(Debug, clap::Args)]
pub struct Declare {
    #[command(flatten)]
    policy: VhostResource,
    /// Regular expression matched against queue and exchange names.
    #[arg(long, value_name = "REGEX")]
    pattern: String,
    /// Kind of object that the policy applies to.
    #[arg(long, value_enum, default_value_t = ApplyTo::All)]
    apply_to: ApplyTo,
    /// Priority; if several policies match, the highest priority wins.
    #[arg(long, default_value_t = 0, allow_hyphen_values = true)]
    priority: i64,
    /// Policy key and value; may be repeated.
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = arguments::setting, required = true)]
    definition: Vec<(String, Value)>,
    /// Only show the changes, and the messages that queues would lose.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

/// Arguments of `policy delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    #[command(flatten)]
    policy: VhostResource,
    /// Only show the changes, and the messages that queues would lose.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

/// Distinguishes regular policies from operator policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PolicyKind {
    /// A regular policy.
    Policy,
    /// An operator policy.
    Operator,
}

impl PolicyKind {
    fn path(self) -> &'static str {
        match self {
            Self::Policy => "policies",
            Self::Operator => "operator-policies",
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Self::Policy => "policy",
            Self::Operator => "operator policy",
        }
    }
}

/// Runs a `policy` or `operator-policy` subcommand.
pub fn run(context: &Context, kind: PolicyKind, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(options) => listing::list(context, kind.path(), options, &COLUMNS, &[]),
        Verb::Show(policy) => context.show(&policy.path(kind.path())),
        Verb::Declare(options) => {
            let definition = arguments::object(&options.definition);
            let body = json!({
                "pattern": options.pattern,
                "apply-to": options.apply_to.name(),
                "priority": options.priority,
                "definition": definition,
            });
            if options.dry_run {
                return dry_run(context, kind, &options.policy, Some(&body));
            }
            put(context, kind, &options.policy, &body, options.allow_loss)
        }
        Verb::Delete(options) => {
            let policy = &options.policy;
            if options.dry_run {
                return dry_run(context, kind, policy, None);
            }
            check_losses(context, &policy.path(kind.path()), None, options.allow_loss)?;
            context.confirm(&format!(
                "Delete {} '{}' in vhost '{}'",
                kind.noun(),
                policy.name,
                policy.vhost
            ))?;
            send_deletion(context, kind, policy)
        }
    }
}

/// Creates or replaces a policy from its JSON representation.
pub fn put(
    context: &Context,
    kind: PolicyKind,
    policy: &VhostResource,
    body: &Value,
    allow_loss: AllowLoss,
) -> Result<(), Failure> {
    check_losses(context, &policy.path(kind.path()), Some(body), allow_loss)?;
    let done = format!("{} '{}' set", kind.noun(), policy.name);
    context.send_change(Method::Put, &policy.path(kind.path()), Some(body), &done)
}

/// Deletes a policy without prompting.
pub fn delete(context: &Context, kind: PolicyKind, policy: &VhostResource) -> Result<(), Failure> {
    warn_about_losses(context, &policy.path(kind.path()), None)?;
    send_deletion(context, kind, policy)
}

fn send_deletion(
    context: &Context,
    kind: PolicyKind,
    policy: &VhostResource,
) -> Result<(), Failure> {
    let description = format!("{} '{}'", kind.noun(), policy.name);
    context.delete_resource(&policy.path(kind.path()), &description)
}

fn dry_run(
    context: &Context,
    kind: PolicyKind,
    policy: &VhostResource,
    body: Option<&Value>,
) -> Result<(), Failure> {
    let effects = request_preview(context, &policy.path(kind.path()), body)?;
    context.print_text(&effects.json, || preview::describe(&effects))
}

/// Checks the losses of setting or clearing a parameter, if it stands for an operator policy.
pub(super) fn check_parameter(
    context: &Context,
    [component, vhost, name]: [&str; 3],
    value: Option<&Value>,
    allow_loss: AllowLoss,
) -> Result<(), Failure> {
    if component != "operator_policy" {
        return Ok(());
    }
    let policy = VhostResource {
        name: name.to_owned(),
        vhost: vhost.to_owned(),
    };
    check_losses(
        context,
        &policy.path(PolicyKind::Operator.path()),
        value,
        allow_loss,
    )
}

/// Reports the losses of setting the object at `path` to `body`, or else of deleting it.
pub(super) fn warn_about_losses(
    context: &Context,
    path: &str,
    body: Option<&Value>,
) -> Result<(), Failure> {
    check_losses(context, path, body, AllowLoss::IMPLIED)
}

/// Like [`warn_about_losses`], but fails unless they are allowed.
fn check_losses(
    context: &Context,
    path: &str,
    body: Option<&Value>,
    allow_loss: AllowLoss,
) -> Result<(), Failure> {
    match request_preview(context, path, body) {
        Ok(effects) => {
            preview::warn(&[], &effects.warnings, &effects.queues);
            allow_loss.check(&effects.queues)?;
        }
        Err(failure @ Failure::Login { .. }) => return Err(failure),
        Err(failure) if is_overload(&failure) && !allow_loss.is_given() => {
            return Err(Failure::Unavailable(format!(
                "nothing was changed, because the check for lost messages failed: {failure}; retry, or add --allow-loss"
            )));
        }
        // If the request is at fault, the change reports that itself.
        Err(Failure::Data(_) | Failure::NoPermission(_)) => {}
        Err(failure) if !allow_loss.is_given() => return Err(failure),
        Err(failure) => output::write_status(&format!(
            "warning: failed to check for lost messages: {failure}"
        )),
    }
    Ok(())
}

fn request_preview(
    context: &Context,
    path: &str,
    body: Option<&Value>,
) -> Result<Typed<Preview>, Failure> {
    let (method, route) = match body {
        Some(_) => (Method::Post, "preview"),
        None => (Method::Get, "deletion-preview"),
    };
    let path = format!("{path}/{route}");
    context.client.send_typed(&Request {
        body,
        // The preview of a deletion is a read, but it examines every queue that the policy matches.
        timeout: Some(CHANGE_TIMEOUT),
        ..Request::new(method, &path)
    })
}
