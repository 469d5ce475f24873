//! The command line: global options, and one enum of nouns.

use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, ValueEnum};

use crate::commands::{
    alias, binding, cert, channel, check, cluster, completions, config, connection, consumer,
    definitions, exchange, limit, log, manual, message, node, parameter, password, permission,
    policy, queue, ring, routing, topic_permission, user, vhost,
};

/// Look at and administer a Warren cluster through the HTTP API of any of its nodes.
#[derive(Debug, Parser)]
#[command(name = "warrenctl", version, after_help = EXIT_CODES, arg_required_else_help = true)]
pub struct Arguments {
    /// Where and as whom to ask.
    #[command(flatten)]
    pub connection: ConnectionOptions,
    /// How to print the answer.
    #[arg(long, global = true, value_enum, default_value_t = Format::Table)]
    pub output: Format,
    /// Of a list, only these columns, in this order.
    #[arg(long, global = true, value_delimiter = ',', value_name = "NAME,…")]
    pub columns: Vec<String>,
    /// Sort a list by a column; with a minus before it, from the greatest on.
    #[arg(long, global = true, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
    /// Print only what was asked for: no headings, no word about what was done.
    #[arg(long, short, global = true)]
    pub quiet: bool,
    /// Delete, purge, close, drain and overwrite without asking first.
    #[arg(long, short, global = true)]
    pub yes: bool,
    /// Look again every so many seconds, until interrupted; of commands that only look.
    #[arg(long, global = true, value_name = "SECONDS", value_parser = seconds)]
    pub watch: Option<Duration>,
    /// Give a node so long to take the connection and to begin its answer [default: 2, and 15 for changes, 130 for definitions].
    #[arg(long, global = true, value_name = "SECONDS", value_parser = seconds)]
    pub deadline: Option<Duration>,
    /// The extra options of rabbitmqctl's commands.
    #[arg(skip)]
    pub alike: alias::Options,
    /// Whether the command line has a password to log in with, and not whose: it may be meant for another user.
    #[arg(skip)]
    pub lone_password: bool,
    /// The noun to act on.
    #[command(subcommand)]
    pub noun: Noun,
}

const EXIT_CODES: &str = "Exit codes: 0 done, 64 usage, 65 the request is wrong, 69 node or API unavailable, 70 the cluster broke an \
invariant, 66 input cannot be read, 74 cannot write the answer, 76 not Warren's API, 77 user or permission, 78 address unusable.

Example: warrenctl --url http://127.0.0.1:15673 cluster status";

/// A time in seconds.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let invalid = || "a number of seconds from 0.1 on".to_owned();
    let seconds: f64 = text.parse().map_err(|_| invalid())?;
    let duration = Duration::try_from_secs_f64(seconds).map_err(|_| invalid())?;
    if duration < Duration::from_millis(100) {
        return Err(invalid());
    }
    Ok(duration)
}

/// How many similar commands are worth reading.
const SUGGESTIONS_MAX: usize = 3;

/// The error with the few commands that are most like what was written, the nearest first: clap names all that are somewhat like it, the nearest last.
pub fn rank_suggestions(mut error: clap::Error) -> clap::Error {
    let kind = ContextKind::SuggestedSubcommand;
    if let Some(ContextValue::Strings(names)) = error.get(kind) {
        let nearest = names.iter().rev().take(SUGGESTIONS_MAX).cloned();
        let nearest = ContextValue::Strings(nearest.collect());
        error.insert(kind, nearest);
    }
    error
}

/// The whole command line.
pub fn command() -> clap::Command {
    alias::add_common_options(Arguments::command())
}

impl Arguments {
    /// The arguments on the command line.
    pub fn from_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let mut arguments = Self::from_arg_matches(matches)?;
        arguments.alike = alias::parse_common_options(matches)?;
        let on_command_line =
            |name: &str| matches.value_source(name) == Some(ValueSource::CommandLine);
        arguments.lone_password = on_command_line("password") && !on_command_line("user");
        Ok(arguments)
    }
}

/// The node that is asked, and the user that asks.
#[derive(Debug, Clone, clap::Args)]
pub struct ConnectionOptions {
    /// HTTP address of any node of the cluster [default: http://127.0.0.1:15672].
    #[arg(long, global = true, env = "WARREN_URL")]
    pub url: Option<String>,
    /// User name [default: guest].
    #[arg(long, global = true, env = "WARREN_USER")]
    pub user: Option<String>,
    /// Password [default: guest]; the environment variable and profiles keep it out of the process list.
    #[arg(long, global = true, env = "WARREN_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
    /// CA of the nodes' certificates, in PEM form, for https.
    #[arg(long, global = true, env = "WARREN_CA", value_name = "FILE")]
    pub ca: Option<std::path::PathBuf>,
    /// Take what is not said here from the profile of this name.
    #[arg(long, global = true, env = "WARREN_PROFILE", value_name = "NAME")]
    pub profile: Option<String>,
    /// The file with the profiles [default: ~/.config/warren/profiles.toml].
    #[arg(long, global = true, env = "WARREN_PROFILES", value_name = "FILE")]
    pub profiles: Option<std::path::PathBuf>,
}

/// Output formats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Aligned columns, for people.
    Table,
    /// The API's own JSON, for programs.
    Json,
    /// Comma-separated values with a heading.
    Csv,
    /// Columns divided by tabs, as rabbitmqctl has them.
    #[value(skip)]
    Tabs,
}

/// The nouns to act on; each noun's verbs are in its own module.
#[derive(Debug, Subcommand)]
pub enum Noun {
    /// The nodes and the metadata group's leader.
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// The placement ring: which node owns which shards.
    #[command(subcommand)]
    Ring(ring::Verb),
    /// The replicated routing table.
    #[command(subcommand)]
    Routing(routing::Verb),
    /// Exchanges.
    #[command(subcommand)]
    Exchange(exchange::Verb),
    /// Queues.
    #[command(subcommand)]
    Queue(queue::Verb),
    /// Bindings.
    #[command(subcommand)]
    Binding(binding::Verb),
    /// Virtual hosts.
    #[command(subcommand)]
    Vhost(vhost::Verb),
    /// Users, their passwords and tags.
    #[command(subcommand)]
    User(user::Verb),
    /// Users' permissions in virtual hosts.
    #[command(subcommand)]
    Permission(permission::Verb),
    /// Which routing keys users may use with topic exchanges.
    #[command(subcommand)]
    TopicPermission(topic_permission::Verb),
    /// Arguments for all queues and exchanges whose names match.
    #[command(subcommand)]
    Policy(policy::Verb),
    /// Bounds that operators set to policies.
    #[command(subcommand)]
    OperatorPolicy(policy::Verb),
    /// How many connections, queues and channels virtual hosts and users may have.
    #[command(subcommand)]
    Limit(limit::Verb),
    /// Parameters: JSON under a name, of the cluster or of a component in a virtual host.
    #[command(subcommand)]
    Parameter(parameter::Verb),
    /// Client connections.
    #[command(subcommand)]
    Connection(connection::Verb),
    /// Channels of client connections.
    #[command(subcommand)]
    Channel(channel::Verb),
    /// Consumers.
    #[command(subcommand)]
    Consumer(consumer::Verb),
    /// The nodes' processes.
    #[command(subcommand)]
    Node(node::Verb),
    /// Single messages: for tests and for looking into things.
    #[command(subcommand)]
    Message(message::Verb),
    /// Everything that is declared, as one file.
    #[command(subcommand)]
    Definitions(definitions::Verb),
    /// Run a health check of the node.
    Check(check::Options),
    /// Passwords for definitions files.
    #[command(subcommand)]
    Password(password::Verb),
    /// Certificates for the links between nodes, and for clients.
    #[command(subcommand)]
    Cert(cert::Verb),
    /// The log of a node.
    #[command(subcommand)]
    Log(log::Verb),
    /// A node's configuration file.
    #[command(subcommand)]
    Config(config::Verb),
    /// Write manual pages.
    Manual(manual::Options),
    /// Print completions for a shell.
    Completions(completions::Options),
    /// The common commands by rabbitmqctl's names.
    #[command(flatten)]
    Alias(alias::Command),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words of a command as a shell divides them, up to a comment or to where its input and output go.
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
                None if word.is_none() && "#<>|".contains(c) => return words,
                None => word.get_or_insert_default().push(c),
            }
        }
        words.extend(word);
        words
    }

    /// Which command a line calls, by the last of its names; or why it is refused.
    fn parse_verb(line: &str) -> Result<String, clap::Error> {
        let matches = command().try_get_matches_from(shell_words(line))?;
        Arguments::from_matches(&matches)?;
        Ok(crate::verb(&matches).to_owned())
    }

    #[test]
    fn manual_commands_parse() {
        const PAGES: [&str; 8] = [
            include_str!("../../../README.md"),
            include_str!("../README.md"),
            include_str!("../../management/README.md"),
            include_str!("../../../cluster-config/README.md"),
            include_str!("../../../cluster-config/security.md"),
            include_str!("../../../cluster-config/operations.md"),
            include_str!("../../../cluster-config/backup.md"),
            include_str!("../../../cluster-config/moving-from-rabbitmq.md"),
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
            if let Err(error) = parse_verb(line) {
                use clap::error::ErrorKind;
                // A noun alone stands for what can be done with it.
                let names_a_noun =
                    error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
                assert!(names_a_noun, "`{line}`: {error}");
            }
        }
    }

    #[test]
    fn typo_suggests_closest_command_first() {
        let Err(error) = command().try_get_matches_from(["warrenctl", "list_quees"]) else {
            unreachable!("there is no such command");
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
            assert_eq!(other, None, "the same description as {}", sub.get_name());
        }
    }

    #[test]
    fn password_without_user_is_detected() {
        let lone = |line: &[&str]| {
            let matches = command().try_get_matches_from(line)?;
            Ok::<_, clap::Error>(Arguments::from_matches(&matches)?.lone_password)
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
                        panic!("the example of `{path}`, `{example}`, is refused: {error}")
                    });
                    assert_eq!(verb, command.get_name(), "`{path}`: `{example}`");
                }
                // Such an argument would take the global one's value.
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
