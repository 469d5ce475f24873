//! Command-line definition: the global options and the top-level subcommands.
//!
//! Commands have the form `warrenctl NOUN VERB`; each noun's module defines its verbs. The doc
//! comments on these types are the `--help` text. Tests check that every command has an example and
//! that every command line in the manual parses.

mod spellings;

use std::ffi::OsString;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};

use crate::commands::clients::{channel, connection, consumer};
use crate::commands::cluster::{check, log, node, ring};
use crate::commands::links::{federation, shovel};
use crate::commands::local::{cert, completions, config, manual};
use crate::commands::topology::{
    binding, exchange, limit, parameter, policy, queue, stream, vhost,
};
use crate::commands::users::{auth, password, permission, topic_permission, user};
use crate::commands::{
    backup, cluster, definitions, doctor, message, migrate, rabbitmqctl, routing, top, trace,
};
use crate::{help, units, vhost_option};

/// Inspect and manage a Warren cluster through the HTTP API of any node.
#[derive(Debug, Parser)]
#[command(version = warren_version::description())]
#[command(name = "warrenctl", after_help = EXIT_CODES, arg_required_else_help = true)]
pub struct Arguments {
    /// Node address and credentials.
    #[command(flatten)]
    pub connection: ConnectionOptions,
    /// Output format: table, wide (all columns, nothing shortened), json or csv.
    #[arg(long, short, global = true, value_enum, default_value_t = Format::Table)]
    #[arg(value_name = "FORMAT", hide_possible_values = true)]
    pub output: Format,
    /// Show only these columns of a list, in this order.
    #[arg(long, global = true, value_delimiter = ',', value_name = "NAME,…")]
    pub columns: Vec<String>,
    /// Sort a list by COLUMN; prefix it with a minus sign for descending order.
    #[arg(long, global = true, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
    /// Suppress headers and status messages.
    #[arg(long, short, global = true)]
    pub quiet: bool,
    /// Delete, purge, close, drain and overwrite without a confirmation prompt.
    #[arg(long, short, global = true)]
    pub yes: bool,
    /// Repeat at this interval until interrupted (read-only commands).
    #[arg(long, global = true, value_name = "DURATION", value_parser = units::interval)]
    pub watch: Option<Duration>,
    /// Timeout for connecting and for the first response byte [default: 2s; 15s for changes].
    #[arg(long, global = true, value_name = "DURATION", value_parser = units::interval)]
    pub deadline: Option<Duration>,
    /// Additional options of the rabbitmqctl-compatible commands.
    #[arg(skip)]
    pub rabbitmqctl_options: rabbitmqctl::Options,
    /// Whether the command line has `--password` but no `--user`. The operator may then have meant
    /// the password for the user being created or changed.
    #[arg(skip)]
    pub password_without_user: bool,
    /// The command to run.
    #[command(subcommand)]
    pub noun: Noun,
}

const EXIT_CODES: &str = "\
Exit codes: 0 success, 64 usage error, 65 invalid request, 66 cannot read input, 69 node unavailable
or check failed, 70 server error or violated invariant, 74 cannot write output, 76 not Warren's API,
77 login or permission refused, 78 invalid address or profile.

Example: warrenctl --url http://127.0.0.1:15673 cluster status";

/// Maximum number of subcommands suggested after a typo.
const SUGGESTIONS_MAX: usize = 3;

/// Keeps only the closest subcommand suggestions in `error`, best match first. By default clap
/// lists every similar name, best match last.
pub fn rank_suggestions(mut error: clap::Error) -> clap::Error {
    let kind = ContextKind::SuggestedSubcommand;
    if let Some(ContextValue::Strings(names)) = error.get(kind) {
        let nearest = names.iter().rev().take(SUGGESTIONS_MAX).cloned();
        let nearest = ContextValue::Strings(nearest.collect());
        error.insert(kind, nearest);
    }
    error
}

/// Builds the complete clap command, including the rabbitmqctl options.
pub fn command() -> clap::Command {
    help::group_commands(ungrouped_command())
}

/// Like [`command`], but its help lists every subcommand in one section.
pub fn ungrouped_command() -> clap::Command {
    let command = rabbitmqctl::add_common_options(spellings::add(Arguments::command()));
    help::complete(vhost_option::add(command).mut_subcommands(add_timeout_alias))
}

/// Returns `words`, a whole command line, with each argument in the form and place that `root` parses.
pub fn normalize(root: &clap::Command, words: Vec<OsString>) -> Vec<OsString> {
    let words = vhost_option::relocate(root, words);
    spellings::to_positionals(root, &words).unwrap_or(words)
}

/// Argument id of the `--timeout` that is an alias of `--deadline`.
const TIMEOUT_ALIAS: &str = "timeout_alias";

/// Adds `--timeout` to each innermost subcommand that has none. A clap alias of the global
/// `--deadline` would collide with the commands that use `--timeout` for their total wait.
fn add_timeout_alias(command: clap::Command) -> clap::Command {
    if command.has_subcommands() {
        return command.mut_subcommands(add_timeout_alias);
    }
    if command
        .get_arguments()
        .any(|arg| arg.get_long() == Some("timeout"))
    {
        return command;
    }
    let alias = clap::Arg::new(TIMEOUT_ALIAS)
        .long("timeout")
        .value_name("DURATION")
        .value_parser(units::interval);
    command.arg(alias.help("Alias of --deadline"))
}

/// Returns whether `--timeout` is an alias of `--deadline` for the selected subcommand.
fn has_timeout_alias(command: &clap::Command, matches: &clap::ArgMatches) -> bool {
    match matches.subcommand() {
        Some((name, matches)) => command
            .find_subcommand(name)
            .is_some_and(|command| has_timeout_alias(command, matches)),
        None => command
            .get_arguments()
            .any(|arg| arg.get_id() == TIMEOUT_ALIAS),
    }
}

/// Returns the value of the `--timeout` alias after the subcommand, if it was given.
fn timeout_alias(matches: &clap::ArgMatches) -> Option<Duration> {
    match matches.subcommand() {
        Some((_, matches)) => timeout_alias(matches),
        None => matches.try_get_one(TIMEOUT_ALIAS).ok().flatten().copied(),
    }
}

impl Arguments {
    /// Extracts the arguments from parsed matches.
    pub fn from_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        vhost_option::reject_unused(matches)?;
        let mut arguments = Self::from_arg_matches(matches)?;
        // The top-level `--timeout` is one of the rabbitmqctl options unless it is an alias here.
        let mut leading = rabbitmqctl::Options::from_arg_matches(matches)?;
        let leading_alias = leading
            .timeout
            .take_if(|_| has_timeout_alias(&command(), matches));
        arguments.deadline = timeout_alias(matches)
            .or(arguments.deadline)
            .or(leading_alias);
        arguments.rabbitmqctl_options = rabbitmqctl::parse_common_options(matches, leading)?;
        let on_command_line =
            |name: &str| matches.value_source(name) == Some(ValueSource::CommandLine);
        arguments.password_without_user = on_command_line("password") && !on_command_line("user");
        Ok(arguments)
    }
}

/// The node to connect to and the credentials to use.
#[derive(Debug, Clone, clap::Args)]
pub struct ConnectionOptions {
    /// HTTP address of a node, or a list: A,B [default: http://127.0.0.1:15672].
    #[arg(long, global = true, env = "WARREN_URL")]
    pub url: Option<String>,
    /// User name [default: guest].
    #[arg(long, global = true, env = "WARREN_USER")]
    pub user: Option<String>,
    /// Password; safer in the environment or a profile [default: guest].
    #[arg(long, global = true, env = "WARREN_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
    /// OAuth 2.0 access token, in place of a login; safer in the environment.
    #[arg(long, global = true, env = "WARREN_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// PEM file with the CA of the nodes' certificates, for https.
    #[arg(long, global = true, env = "WARREN_CA", value_name = "FILE")]
    pub ca: Option<std::path::PathBuf>,
    /// Read unspecified connection options from this profile.
    #[arg(long, global = true, env = "WARREN_PROFILE", value_name = "NAME")]
    pub profile: Option<String>,
    /// Profiles file [default: ~/.config/warren/profiles.toml].
    #[arg(long, global = true, env = "WARREN_PROFILES", value_name = "FILE")]
    pub profiles: Option<std::path::PathBuf>,
}

/// Output formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns that fit 120 characters.
    Table,
    /// Aligned columns, including those of less interest, with nothing shortened.
    Wide,
    /// JSON as returned by the API.
    Json,
    /// Comma-separated values with a header row.
    Csv,
    /// Tab-separated columns, as printed by rabbitmqctl.
    #[value(skip)]
    Tabs,
}

/// Top-level subcommands. Each noun's verbs are defined in its own module.
#[derive(Debug, Subcommand)]
pub enum Noun {
    /// List the cluster's problems, each with its remedy.
    Doctor(doctor::Options),
    /// Show the busiest virtual hosts, users, clients, queues or shards.
    Top(top::Options),
    /// Create a cluster, show its status, and add, drain or remove nodes.
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Inspect and rebalance the placement of shards on nodes.
    #[command(subcommand)]
    Ring(ring::Verb),
    /// Compare routing tables, explain routes, and list or undo routing changes.
    #[command(subcommand)]
    Routing(routing::Verb),
    /// Manage exchanges.
    #[command(subcommand)]
    Exchange(exchange::Verb),
    /// Manage queues.
    #[command(subcommand)]
    Queue(queue::Verb),
    /// Manage and read streams and their stored offsets.
    #[command(subcommand)]
    Stream(stream::Verb),
    /// Manage super streams, which are partitioned streams.
    #[command(subcommand)]
    SuperStream(stream::SuperVerb),
    /// Manage bindings.
    #[command(subcommand)]
    Binding(binding::Verb),
    /// Manage virtual hosts.
    #[command(subcommand)]
    Vhost(vhost::Verb),
    /// Manage users, their passwords and their tags.
    #[command(subcommand)]
    User(user::Verb),
    /// Explain why a login is accepted or refused.
    #[command(subcommand)]
    Auth(auth::Verb),
    /// Manage user permissions in virtual hosts.
    #[command(subcommand)]
    Permission(permission::Verb),
    /// Restrict the routing keys that users may use with topic exchanges.
    #[command(subcommand)]
    TopicPermission(topic_permission::Verb),
    /// Manage policies, which apply settings to queues and exchanges by name pattern.
    #[command(subcommand)]
    Policy(policy::Verb),
    /// Manage operator policies, which cap the values of policies.
    #[command(subcommand)]
    OperatorPolicy(policy::Verb),
    /// Manage connection, queue and channel limits of virtual hosts and users.
    #[command(subcommand)]
    Limit(limit::Verb),
    /// Manage global parameters and the component parameters of virtual hosts.
    #[command(subcommand)]
    Parameter(parameter::Verb),
    /// Manage shovels, which move messages between queues or brokers.
    #[command(subcommand)]
    Shovel(shovel::Verb),
    /// Show federation links, and pause or resume their upstreams.
    #[command(subcommand)]
    Federation(federation::Verb),
    /// List and close client connections.
    #[command(subcommand)]
    Connection(connection::Verb),
    /// Inspect channels.
    #[command(subcommand)]
    Channel(channel::Verb),
    /// List consumers.
    #[command(subcommand)]
    Consumer(consumer::Verb),
    /// Show the state and resource usage of nodes.
    #[command(subcommand)]
    Node(node::Verb),
    /// Publish, consume, inspect and move messages, for testing and troubleshooting.
    #[command(subcommand)]
    Message(message::Verb),
    /// List and delete retained MQTT messages.
    #[command(subcommand)]
    Retained(message::retained::Verb),
    /// Follow a virtual host's publishes and deliveries as they happen.
    #[command(
        after_help = "Example: warrenctl trace --exchange events --key 'orders.#' --count 10"
    )]
    Trace(trace::Options),
    /// Export, import, plan and apply definitions.
    #[command(subcommand)]
    Definitions(definitions::Verb),
    /// Back up and restore definitions and messages while clients run.
    #[command(subcommand)]
    Backup(backup::Verb),
    /// Migrate from a running RabbitMQ without downtime.
    #[command(subcommand)]
    Migrate(migrate::Verb),
    /// Run a health check on the node.
    Check(check::Options),
    /// Hash passwords for definitions files.
    #[command(subcommand)]
    Password(password::Verb),
    /// Generate TLS certificates for nodes and clients.
    #[command(subcommand)]
    Cert(cert::Verb),
    /// Read a node's log.
    #[command(subcommand)]
    Log(log::Verb),
    /// Print an example configuration, or convert RabbitMQ's.
    #[command(subcommand)]
    Config(config::Verb),
    /// Generate manual pages.
    Manual(manual::Options),
    /// Print a shell completion script.
    Completions(completions::Options),
    /// Commands compatible with rabbitmqctl.
    #[command(flatten)]
    Alias(rabbitmqctl::Command),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Splits a command line into words as a shell would, stopping at a comment, redirection,
    /// pipe or `&&`.
    fn shell_words(line: &str) -> Vec<String> {
        let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
        for c in line.chars() {
            match quote {
                Some(end) if c == end => quote = None,
                Some(_) => word.get_or_insert_default().push(c),
                None if c == '\'' || c == '"' => {
                    quote = Some(c);
                    word.get_or_insert_default();
                }
                None if c.is_whitespace() => words.extend(word.take()),
                None if word.is_none() && "#<>|&".contains(c) => return words,
                None => word.get_or_insert_default().push(c),
            }
        }
        words.extend(word);
        words
    }

    /// Parses a command line and returns the name of its innermost subcommand.
    fn parse_verb(line: &str) -> Result<String, clap::Error> {
        let words = shell_words(line).into_iter().map(Into::into).collect();
        let matches = command().try_get_matches_from(normalize(&command(), words))?;
        Arguments::from_matches(&matches)?;
        Ok(crate::verb(&matches).to_owned())
    }

    #[test]
    fn manual_commands_parse() {
        const PAGES: &[&str] = &[
            include_str!("../../../README.md"),
            include_str!("../../docs/changelog.md"),
            include_str!("../../docs/operate/backup.md"),
            include_str!("../../docs/operate/disaster-recovery.md"),
            include_str!("../../docs/operate/migration.md"),
            include_str!("../../docs/operate/monitoring.md"),
            include_str!("../../docs/operate/nodes.md"),
            include_str!("../../docs/operate/production.md"),
            include_str!("../../docs/operate/security.md"),
            include_str!("../../docs/operate/site-loss.md"),
            include_str!("../../docs/operate/troubleshooting.md"),
            include_str!("../../docs/operate/upgrade.md"),
            include_str!("../../docs/reference/configuration.md"),
            include_str!("../../docs/reference/http-api.md"),
            include_str!("../../docs/reference/limits.md"),
            include_str!("../../docs/reference/warrenctl.md"),
        ];
        let (mut blocks, mut text) = (String::new(), String::new());
        for page in PAGES {
            for (number, part) in page.split("```").enumerate() {
                let into = if number % 2 == 1 {
                    &mut blocks
                } else {
                    &mut text
                };
                into.push_str(part);
            }
        }
        let in_text = text.split('`').skip(1).step_by(2);
        let lines = blocks.lines().chain(in_text);
        let lines = lines.map(|line| line.trim_start_matches("target/release/"));
        let lines: Vec<&str> = lines.filter(|l| l.starts_with("warrenctl ")).collect();
        assert!(lines.len() > 45, "{lines:#?}");
        for line in lines {
            // The migration page sets `--from` once, through its environment variable.
            let verbs =
                ["start", "status", "drain", "finish"].map(|verb| format!("migrate {verb}"));
            let with_source =
                |line: String, verb: &String| line.replace(verb, &format!("{verb} --from URL"));
            if let Err(error) = parse_verb(&verbs.iter().fold(line.to_owned(), with_source)) {
                use clap::error::ErrorKind;
                // The manual may name a noun without a verb to refer to the whole command group.
                let names_a_noun =
                    error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
                let is_help =
                    line == "warrenctl help all" || error.kind() == ErrorKind::DisplayHelp;
                assert!(names_a_noun || is_help, "`{line}`: {error}");
            }
        }
    }

    #[test]
    fn typo_suggests_closest_command_first() {
        let Err(error) = command().try_get_matches_from(["warrenctl", "list_quees"]) else {
            unreachable!("the misspelled command must not parse");
        };
        let error = rank_suggestions(error);
        let suggested = error.get(ContextKind::SuggestedSubcommand);
        let Some(ContextValue::Strings(names)) = suggested else {
            unreachable!("{suggested:?}");
        };
        assert!(names.len() <= SUGGESTIONS_MAX, "{names:?}");
        assert_eq!(names.first().map(String::as_str), Some("list_queues"));
    }

    #[test]
    fn top_level_commands_have_unique_descriptions() {
        let command = command();
        let mut seen = std::collections::BTreeMap::new();
        for sub in command.get_subcommands() {
            let about = sub.get_about().map(ToString::to_string);
            let about = about.unwrap_or_default();
            assert!(!about.is_empty(), "{}", sub.get_name());
            let long = sub.get_long_about().map(ToString::to_string);
            assert!(long.is_none_or(|long| long.starts_with(&about)));
            let other = seen.insert(about, sub.get_name());
            assert_eq!(other, None, "duplicate description: {}", sub.get_name());
        }
    }

    #[test]
    fn timeout_is_alias_of_deadline_unless_command_has_its_own() {
        let deadline = |line: &str| {
            let matches = command().try_get_matches_from(shell_words(line)).ok()?;
            Some(Arguments::from_matches(&matches).ok()?.deadline)
        };
        let seven = Some(Some(Duration::from_secs(7)));
        assert_eq!(deadline("warrenctl queue list --deadline 7"), seven);
        assert_eq!(deadline("warrenctl queue list --timeout 7"), seven);
        assert_eq!(deadline("warrenctl --timeout 7 queue list"), seven);
        assert_eq!(deadline("warrenctl queue list --timeout 0"), None);
        assert_eq!(deadline("warrenctl list_queues --timeout 7"), Some(None));
        assert_eq!(deadline("warrenctl --timeout 7 list_queues"), Some(None));
        assert_eq!(
            deadline("warrenctl ring rebalance --wait --timeout 9"),
            Some(None)
        );
        assert_eq!(
            deadline("warrenctl ring rebalance --wait --timeout 9 --deadline 7"),
            seven
        );
        assert_eq!(
            deadline("warrenctl --timeout 7 ring rebalance --wait"),
            None
        );
    }

    #[test]
    fn dir_is_alias_of_folder() -> Result<(), clap::Error> {
        for verb in ["cert generate n", "cluster new --nodes a"] {
            let parse = |flag: &str| {
                let line = format!("warrenctl {verb} {flag} elsewhere");
                let matches = command().try_get_matches_from(shell_words(&line))?;
                Arguments::from_matches(&matches).map(|parsed| format!("{:?}", parsed.noun))
            };
            assert_eq!(parse("--dir")?, parse("--folder")?);
        }
        Ok(())
    }

    #[test]
    fn password_without_user_is_detected() {
        let lone = |line: &[&str]| {
            let matches = command().try_get_matches_from(line)?;
            Ok::<_, clap::Error>(Arguments::from_matches(&matches)?.password_without_user)
        };
        let declare = ["warrenctl", "user", "declare", "a"];
        let with = |more: &[&str]| lone(&[&declare, more].concat()).ok();
        assert_eq!(with(&["--password", "x"]), Some(true));
        assert_eq!(with(&["--password", "x", "--user", "b"]), Some(false));
        assert_eq!(with(&["--new-password", "x"]), Some(false));
    }

    #[test]
    fn every_command_has_valid_example() {
        fn check_leaf_commands(
            command: &clap::Command,
            path: &str,
            global: &[&clap::Id],
            found: &mut Vec<String>,
        ) {
            if command.get_subcommands().next().is_none() {
                let help = command
                    .get_after_help()
                    .map(ToString::to_string)
                    .unwrap_or_default();
                let examples = help.lines().filter_map(|l| l.strip_prefix("Example: "));
                let examples: Vec<&str> = examples.collect();
                assert!(!examples.is_empty(), "`{path}` has no example in its help");
                for example in examples {
                    let verb = parse_verb(example).unwrap_or_else(|error| {
                        panic!("the example of `{path}`, `{example}`, does not parse: {error}")
                    });
                    assert_eq!(verb, command.get_name(), "`{path}`: `{example}`");
                }
                // An argument with the id of a global option would receive that option's value.
                let mut own = command.get_arguments().map(clap::Arg::get_id);
                let clash = own.find(|id| global.contains(id));
                assert_eq!(clash, None, "`{path}` has a global option's name");
                found.push(path.to_owned());
            }
            for sub in command.get_subcommands() {
                check_leaf_commands(sub, &format!("{path} {}", sub.get_name()), global, found);
            }
        }
        let command = command();
        command.clone().debug_assert();
        let global = command.get_arguments().filter(|a| a.is_global_set());
        let global: Vec<_> = global.map(clap::Arg::get_id).collect();
        let mut found = Vec::new();
        check_leaf_commands(&command, "warrenctl", &global, &mut found);
        assert!(
            found.contains(&"warrenctl routing explain".to_owned()),
            "{found:?}"
        );
    }
}
