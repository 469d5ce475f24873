//! Runs the parsed command, once or repeatedly for `--watch`.

use std::io::IsTerminal as _;
use std::sync::atomic::AtomicBool;

use super::clients::{channel, connection, consumer};
use super::cluster::{check, log, new_cluster, node, ring};
use super::local::{cert, completions, config, manual};
use super::read_only::is_read_only;
use super::topology::{binding, exchange, limit, parameter, policy, queue, stream, vhost};
use super::users::{auth, password, permission, topic_permission, user};
use super::{
    Context, backup, cluster, definitions, doctor, links, message, migrate, rabbitmqctl, routing,
    top, trace,
};
use crate::cli::{Arguments, Noun};
use crate::client::Client;
use crate::failure::Failure;
use crate::{local_node, output, profile, tool_name};

/// Runs the command, repeatedly if it is `top` or `--watch` is set. `verb` is the name of the
/// innermost subcommand.
pub fn run(arguments: &Arguments, verb: &str) -> Result<(), Failure> {
    let mut watch = arguments.watch;
    if let Noun::Top(options) = &arguments.noun {
        watch = options.interval(watch)?;
    }
    let Some(interval) = watch else {
        return run_once(arguments);
    };
    if !is_read_only(&arguments.noun) {
        return Err(Failure::Usage(format!(
            "--watch requires a read-only command, and `{verb}` is not one"
        )));
    }
    let on_terminal = std::io::stdout().is_terminal();
    let mut succeeded_once = false;
    loop {
        if on_terminal {
            output::clear_screen()?;
        }
        match run_once(arguments) {
            Ok(()) => succeeded_once = true,
            // Keep watching: the object may be deleted and recreated, and a restarting node has not
            // loaded its users yet.
            Err(failure) if succeeded_once && !matches!(failure, Failure::Output(_)) => {
                output::write_status(&format!("warrenctl: {failure}"));
            }
            Err(failure @ (Failure::Unavailable(_) | Failure::Unhealthy(_))) => {
                output::write_status(&format!("warrenctl: {failure}"));
            }
            Err(failure) => return Err(failure),
        }
        if output::stdout_closed() {
            return Ok(());
        }
        std::thread::sleep(interval);
    }
}

fn run_once(arguments: &Arguments) -> Result<(), Failure> {
    // Local commands must work without a valid profile or address, so the client is lazy.
    let context = || new_context(arguments);
    let result = match &arguments.noun {
        Noun::Doctor(options) => doctor::run(&context()?, options),
        Noun::Top(options) => top::run(context()?, options),
        Noun::Trace(options) => trace::run(&context()?, options),
        Noun::Cluster(cluster::Verb::New(options)) => new_cluster::run(options, arguments.quiet),
        Noun::Cluster(verb) => cluster::run(&context()?, verb),
        Noun::Stream(verb) => stream::run(&context()?, verb),
        Noun::SuperStream(verb) => stream::run_super(&context()?, verb),
        Noun::Ring(verb) => ring::run(&context()?, verb),
        Noun::Routing(routing::Verb::Test(options)) => {
            routing::test::run(options, arguments.output)
        }
        Noun::Routing(verb) => routing::run(&context()?, verb),
        Noun::Exchange(verb) => exchange::run(&context()?, verb),
        Noun::Queue(verb) => queue::run(&context()?, verb),
        Noun::Binding(verb) => binding::run(&context()?, verb),
        Noun::Vhost(verb) => vhost::run(&context()?, verb),
        Noun::Auth(verb) => auth::run(&context()?, verb),
        Noun::User(verb) => user::run(&context()?, verb),
        Noun::Permission(verb) => permission::run(&context()?, verb),
        Noun::TopicPermission(verb) => topic_permission::run(&context()?, verb),
        Noun::Policy(verb) => policy::run(&context()?, policy::PolicyKind::Policy, verb),
        Noun::OperatorPolicy(verb) => policy::run(&context()?, policy::PolicyKind::Operator, verb),
        Noun::Limit(verb) => limit::run(&context()?, verb),
        Noun::Parameter(verb) => parameter::run(&context()?, verb),
        Noun::Shovel(verb) => links::shovel::run(&context()?, verb),
        Noun::Federation(verb) => links::federation::run(&context()?, verb),
        Noun::Connection(verb) => connection::run(&context()?, verb),
        Noun::Channel(verb) => channel::run(&context()?, verb),
        Noun::Consumer(verb) => consumer::run(&context()?, verb),
        Noun::Node(verb) => node::run(&context()?, verb),
        Noun::Message(verb) => message::run(&context()?, verb),
        Noun::Retained(verb) => message::retained::run(&context()?, verb),
        Noun::Definitions(verb) => definitions::run(&context()?, verb),
        Noun::Backup(backup::Verb::Verify { dir }) => {
            backup::verify::run(dir, arguments.output, arguments.quiet)
        }
        Noun::Backup(backup::Verb::Status(options)) => {
            backup::continuous::status::run(options, arguments.output, arguments.quiet)
        }
        Noun::Backup(backup::Verb::Extract(options)) => {
            backup::continuous::extract::run(options, arguments.output, arguments.quiet)
        }
        Noun::Backup(verb) => backup::run(&context()?, verb),
        Noun::Migrate(verb) => migrate::run(&context()?, verb),
        Noun::Check(options) => check::run(&context()?, options),
        Noun::Alias(command) => {
            rabbitmqctl::run(&context()?, command, &arguments.rabbitmqctl_options)
        }
        Noun::Log(verb) => log::run(&context()?, verb),
        Noun::Password(verb) => password::run(verb),
        Noun::Cert(verb) => cert::run(verb, arguments.quiet),
        Noun::Config(verb) => config::run(verb),
        Noun::Manual(options) => manual::run(options),
        Noun::Completions(options) => completions::run(options),
    };
    result.map_err(
        |failure| match (failure, new_password_hint(&arguments.noun)) {
            (Failure::Login { refused, .. }, Some(hint)) if arguments.password_without_user => {
                Failure::Login { refused, hint }
            }
            (failure, _) => failure,
        },
    )
}

fn new_context(arguments: &Arguments) -> Result<Context, Failure> {
    let target = profile::resolve(&arguments.connection)?;
    Ok(Context {
        client: Client::new(
            &target,
            arguments.deadline.or_else(tool_name::default_timeout),
        )?
        .with_local_node(local_node::select(&arguments.connection)?),
        format: arguments.output,
        columns: arguments.columns.clone(),
        sort: arguments.sort.clone(),
        quiet: arguments.quiet,
        headings: !arguments.quiet,
        yes: arguments.yes,
        is_watched: arguments.watch.is_some(),
        has_shortened_cells: AtomicBool::new(false),
    })
}

/// Returns a login hint for commands that set a user's password, because `--password` is easily
/// mistaken for the new password.
fn new_password_hint(noun: &Noun) -> Option<&'static str> {
    if let Noun::User(user::Verb::Declare(_) | user::Verb::ChangePassword(_)) = noun {
        return Some(
            "--password is your own login password; set the user's new password with --new-password or --password-stdin",
        );
    }
    if let Noun::Alias(rabbitmqctl::Command::AddUser(_) | rabbitmqctl::Command::ChangePassword(_)) =
        noun
    {
        return Some(
            "--password is your own login password; put the user's new password after the user name, or omit it to be prompted",
        );
    }
    None
}
