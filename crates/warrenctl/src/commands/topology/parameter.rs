//! `warrenctl parameter`: manages runtime parameters. A parameter is a named JSON value that is
//! either global or belongs to a component in a virtual host.

use clap::Subcommand;
use serde_json::{Value, json};
use warren_model::global_parameter::WITH_EFFECT;
use warren_model::link::{SHOVEL, UPSTREAM, UPSTREAM_SET};

use super::policy;
use crate::client::{Method, segment};
use crate::commands::Context;
use crate::commands::links::backlog::Links;
use crate::commands::links::shovel::check_vhosts_are_named;
use crate::commands::preview::AllowLoss;
use crate::failure::Failure;
use crate::output;

/// More edits would also match `cluster_tags`, which RabbitMQ defines.
const TYPO_EDITS_MAX: usize = 2;

/// Subcommands of `warrenctl parameter`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List global parameters, or the component parameters of virtual hosts.
    #[command(after_help = "Example: warrenctl parameter list --component shovel")]
    List(List),
    /// Show a parameter.
    #[command(after_help = "Example: warrenctl parameter show owner")]
    Show(ParameterArgs),
    /// Set a parameter.
    #[command(
        visible_alias = "declare",
        after_help = "Example: warrenctl parameter set owner '{\"team\": \"orders\"}'"
    )]
    Set(ScopedSet),
    /// Remove a parameter.
    #[command(
        visible_alias = "delete",
        after_help = "Example: warrenctl parameter clear move --component shovel --vhost shop --yes"
    )]
    Clear(Clear),
}

/// Arguments of `parameter clear`.
#[derive(Debug, clap::Args)]
pub struct Clear {
    #[command(flatten)]
    parameter: ParameterArgs,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

/// Arguments that identify a parameter.
#[derive(Debug, clap::Args)]
pub struct ParameterArgs {
    /// Parameter name.
    name: String,
    #[command(flatten)]
    of: ScopeArgs,
}

/// Selects a parameter's scope: a component in a virtual host, or global if no component is given.
#[derive(Debug, clap::Args)]
pub struct ScopeArgs {
    /// Component that the parameter belongs to; omit it for a global parameter.
    #[arg(long)]
    component: Option<String>,
    /// Virtual host.
    #[arg(long, default_value = "/", requires = "component")]
    vhost: String,
}

/// Arguments of `parameter list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// List this component's parameters instead of the global ones.
    #[arg(long)]
    component: Option<String>,
    /// List the component parameters in this virtual host.
    #[arg(long)]
    vhost: Option<String>,
}

/// Arguments of `parameter set`.
#[derive(Debug, clap::Args)]
pub struct ScopedSet {
    #[command(flatten)]
    set: Set,
    #[command(flatten)]
    of: ScopeArgs,
    #[command(flatten)]
    allow_loss: AllowLoss,
}

/// A parameter's name and value.
#[derive(Debug, clap::Args)]
pub struct Set {
    /// Parameter name.
    pub name: String,
    /// Value, as JSON.
    #[arg(value_parser = json_value)]
    pub value: Value,
}

/// Parses a command-line value as JSON.
pub fn json_value(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("not JSON: {error}"))
}

/// Runs a `parameter` subcommand.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(List {
            component: None,
            vhost: None,
        }) => list_global(context),
        Verb::List(List { component, vhost }) => {
            list_for_component(context, component.as_deref(), vhost.as_deref())
        }
        Verb::Show(ParameterArgs { name, of }) => context.show(&of.scope().path(name)),
        Verb::Set(options) => {
            let scope = options.of.scope();
            if let ParameterScope::Component(SHOVEL, vhost) = scope {
                check_vhosts_are_named(&options.set.value, vhost)?;
            }
            set(context, scope, &options.set, options.allow_loss)
        }
        Verb::Clear(options) => {
            let ParameterArgs { name, of } = &options.parameter;
            of.scope()
                .check_deletion(context, name, options.allow_loss)?;
            context.confirm(&format!("Remove parameter '{name}'"))?;
            context.delete_resource(&of.scope().path(name), &of.scope().describe(name))
        }
    }
}

/// The scope of a parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParameterScope<'a> {
    /// A global parameter.
    Cluster,
    /// A parameter of the given component and virtual host.
    Component(&'a str, &'a str),
}

impl ScopeArgs {
    fn scope(&self) -> ParameterScope<'_> {
        match &self.component {
            None => ParameterScope::Cluster,
            Some(component) => ParameterScope::Component(component, &self.vhost),
        }
    }
}

impl ParameterScope<'_> {
    fn check_deletion(
        self,
        context: &Context,
        name: &str,
        allow_loss: AllowLoss,
    ) -> Result<(), Failure> {
        match self {
            Self::Cluster => Ok(()),
            Self::Component(UPSTREAM_SET, _) => {
                policy::warn_about_losses(context, &self.path(name), None)
            }
            Self::Component(component, vhost) => {
                policy::check_parameter(context, [component, vhost, name], None, allow_loss)?;
                Links::OfParameter(component, name).warn_of_deletion(context, vhost)
            }
        }
    }

    fn path(self, name: &str) -> String {
        match self {
            Self::Cluster => format!("/api/global-parameters/{}", segment(name)),
            Self::Component(component, vhost) => format!(
                "/api/parameters/{}/{}/{}",
                segment(component),
                segment(vhost),
                segment(name)
            ),
        }
    }

    fn describe(self, name: &str) -> String {
        match self {
            Self::Cluster => format!("global parameter '{name}'"),
            Self::Component(component, vhost) => {
                format!("parameter '{name}' of component '{component}' in vhost '{vhost}'")
            }
        }
    }
}

/// Sets a parameter.
pub fn set(
    context: &Context,
    scope: ParameterScope<'_>,
    Set { name, value }: &Set,
    allow_loss: AllowLoss,
) -> Result<(), Failure> {
    if let ParameterScope::Component(component, vhost) = scope {
        policy::check_parameter(context, [component, vhost, name], Some(value), allow_loss)?;
        Links::OfParameter(component, name).check_stop(context, vhost, allow_loss)?;
    } else if let Some(meant) = misspelled_global(name) {
        output::write_status(&format!(
            "warning: the global parameter '{name}' has no effect; did you mean '{meant}'?"
        ));
    }
    let done = format!("{} set", scope.describe(name));
    let body = json!({"value": value});
    // An edit can also remove links, for example by naming another upstream exchange.
    if matches!(scope, ParameterScope::Component(UPSTREAM | UPSTREAM_SET, _)) {
        policy::warn_about_losses(context, &scope.path(name), Some(&body))?;
    }
    context.send_change(Method::Put, &scope.path(name), Some(&body), &done)
}

/// Returns the global parameter with an effect that `name` seems to be a typo of.
fn misspelled_global(name: &str) -> Option<&'static str> {
    let typed = name.to_ascii_lowercase().replace('-', "_");
    WITH_EFFECT.into_iter().find(|known| {
        *known != name && strsim::damerau_levenshtein(&typed, known) <= TYPO_EDITS_MAX
    })
}

/// Removes a parameter without prompting.
pub fn clear(context: &Context, scope: ParameterScope<'_>, name: &str) -> Result<(), Failure> {
    scope.check_deletion(context, name, AllowLoss::IMPLIED)?;
    context.delete_resource(&scope.path(name), &scope.describe(name))
}

/// Lists global parameters.
pub fn list_global(context: &Context) -> Result<(), Failure> {
    let path = "/api/global-parameters";
    context.list(path, &["name", "value"], &[])
}

/// Lists component parameters, optionally filtered by component and virtual host.
pub fn list_for_component(
    context: &Context,
    component: Option<&str>,
    vhost: Option<&str>,
) -> Result<(), Failure> {
    let path = match component {
        None => "/api/parameters".to_owned(),
        Some(component) => format!("/api/parameters/{}", segment(component)),
    };
    let mut response = context.client.get(&path, &[])?;
    if let (Some(vhost), Some(rows)) = (vhost, response.as_array_mut()) {
        rows.retain(|row| row["vhost"] == vhost);
    }
    context.print_list(&response, &path, &["vhost", "component", "name", "value"])
}
