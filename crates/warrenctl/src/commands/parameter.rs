//! `warrenctl parameter`: JSON under a name, of the cluster or of a component in a virtual host.

use clap::Subcommand;
use serde_json::{Value, json};

use super::Context;
use crate::client::{Method, segment};
use crate::failure::Failure;

/// The verbs for parameters.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// List global parameters, or those of a component in virtual hosts.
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
    /// Take a parameter away.
    #[command(
        visible_alias = "delete",
        after_help = "Example: warrenctl parameter clear move --component shovel --vhost shop --yes"
    )]
    Clear(ParameterArgs),
}

/// A parameter.
#[derive(Debug, clap::Args)]
pub struct ParameterArgs {
    /// Its name.
    name: String,
    #[command(flatten)]
    of: ScopeArgs,
}

/// Whose parameter it is: the cluster's, if no component is named.
#[derive(Debug, clap::Args)]
pub struct ScopeArgs {
    /// Of this component in a virtual host, instead of the whole cluster.
    #[arg(long)]
    component: Option<String>,
    /// The virtual host.
    #[arg(long, default_value = "/", requires = "component")]
    vhost: String,
}

/// Which parameters to list.
#[derive(Debug, clap::Args)]
pub struct List {
    /// Of this component in virtual hosts, instead of the whole cluster.
    #[arg(long)]
    component: Option<String>,
    /// Of all components in this virtual host, or of the component there.
    #[arg(long)]
    vhost: Option<String>,
}

/// A parameter of any kind and its value.
#[derive(Debug, clap::Args)]
pub struct ScopedSet {
    #[command(flatten)]
    set: Set,
    #[command(flatten)]
    of: ScopeArgs,
}

/// A parameter and its value.
#[derive(Debug, clap::Args)]
pub struct Set {
    /// Its name.
    pub name: String,
    /// Its value, in JSON.
    #[arg(value_parser = json_value)]
    pub value: Value,
}

/// Reads JSON from the command line.
pub fn json_value(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))
}

/// Runs one verb.
pub fn run(context: &Context, verb: &Verb) -> Result<(), Failure> {
    match verb {
        Verb::List(List {
            component: None,
            vhost: None,
        }) => list_global(context),
        Verb::List(List { component, vhost }) => {
            list_for_component(context, component.as_deref(), vhost.as_deref())
        }
        Verb::Show(ParameterArgs { name, of }) => {
            context.print_object(&context.client.get(&of.scope().path(name), &[])?)
        }
        Verb::Set(ScopedSet { set: options, of }) => set(context, of.scope(), options),
        Verb::Clear(ParameterArgs { name, of }) => {
            context.confirm(&format!("Take parameter '{name}' away"))?;
            clear(context, of.scope(), name)
        }
    }
}

/// Whose parameter it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ParameterScope<'a> {
    /// The cluster's: a global parameter.
    Cluster,
    /// A component's in a virtual host.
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
) -> Result<(), Failure> {
    let done = format!("{} is set", scope.describe(name));
    let body = json!({"value": value});
    context.send_change(Method::Put, &scope.path(name), Some(&body), &done)
}

/// Takes a parameter away without asking.
pub fn clear(context: &Context, scope: ParameterScope<'_>, name: &str) -> Result<(), Failure> {
    context.delete_resource(&scope.path(name), &scope.describe(name))
}

/// Lists global parameters.
pub fn list_global(context: &Context) -> Result<(), Failure> {
    let path = "/api/global-parameters";
    context.print_list(&context.client.get(path, &[])?, path, &["name", "value"])
}

/// Lists parameters of virtual hosts: of one component or virtual host, if these are named.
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
