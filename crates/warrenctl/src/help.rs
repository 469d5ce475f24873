//! The layout of `--help`: the top-level commands grouped by task, and the global options under
//! their own heading. A subcommand's short help, `-h`, omits the global options.
//!
//! A new top-level command needs an entry in [`GROUPS`]; a test fails without it. The
//! rabbitmqctl-compatible commands are too many for one screen, so only `warrenctl help all` lists
//! them.

use std::ffi::OsString;
use std::fmt::Write as _;

use clap::error::ErrorKind;

/// The headings of the top-level help, each with its commands.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Diagnose problems",
        &["doctor", "top", "check", "routing", "trace", "log"],
    ),
    (
        "Operate the cluster",
        &["cluster", "node", "ring", "backup"],
    ),
    (
        "Manage queues and routing",
        &[
            "queue",
            "stream",
            "super-stream",
            "exchange",
            "binding",
            "message",
            "retained",
            "policy",
            "operator-policy",
        ],
    ),
    ("Inspect clients", &["connection", "channel", "consumer"]),
    (
        "Control access",
        &[
            "vhost",
            "user",
            "auth",
            "permission",
            "topic-permission",
            "limit",
            "password",
        ],
    ),
    (
        "Set up and migrate",
        &[
            "migrate",
            "definitions",
            "parameter",
            "shovel",
            "federation",
            "config",
            "cert",
            "completions",
            "manual",
        ],
    ),
];

/// The help of a NAME argument until [`NAMES`] replaces it.
pub const SHARED_NAME_HELP: &str = "Name of the object";
/// The meaning of NAME in each top-level command.
const NAMES: &[(&str, &str)] = &[
    ("delete_shovel", "Shovel name"),
    ("exchange", "Exchange name"),
    ("federation", "Upstream name"),
    ("message", "Queue name"),
    ("operator-policy", "Operator policy name"),
    ("policy", "Policy name"),
    ("queue", "Queue name"),
    ("restart_shovel", "Shovel name"),
    ("shovel", "Shovel name"),
    ("stream", "Stream name"),
    ("super-stream", "Super stream name"),
];

/// The heading of the options that every command accepts.
pub const GLOBAL_OPTIONS: &str = "Global options";

const MORE_COMMANDS: &str = "rabbitmqctl's commands work too; `warrenctl help all` lists them. \
    `warrenctl COMMAND --help` gives details.";

const MORE_OPTIONS: &str = "Use --help to see the global options too, such as --url and --output.";

/// Returns whether the command line is `warrenctl help all`.
pub fn wants_all_commands(words: &[OsString]) -> bool {
    matches!(words, [_, help, all] if help == "help" && all == "all")
}

/// Moves the global options to their own heading, and gives each group of subcommands the example
/// of its first one and the help of its argument NAME.
pub fn complete(command: clap::Command) -> clap::Command {
    let set_apart = |arg: clap::Arg| match arg.is_global_set() {
        // The values of environment variables would make the lines arbitrarily long.
        true => arg.help_heading(GLOBAL_OPTIONS).hide_env_values(true),
        false => arg,
    };
    command.mut_args(set_apart).mut_subcommands(|group| {
        let group = describe_names(group);
        let helps = group
            .get_subcommands()
            .filter_map(|verb| verb.get_after_help());
        let helps: Vec<String> = helps.map(ToString::to_string).collect();
        let mut lines = helps.iter().flat_map(|help| help.lines());
        match lines.find(|line| line.starts_with("Example: ")) {
            Some(example) if group.get_after_help().is_none() => {
                group.after_help(example.to_owned())
            }
            Some(_) | None => group,
        }
    })
}

/// Describes the argument NAME of a command and its verbs, whose type several commands share.
fn describe_names(noun: clap::Command) -> clap::Command {
    let Some((_, help)) = NAMES.iter().find(|(name, _)| *name == noun.get_name()) else {
        return noun;
    };
    let describe = |arg: clap::Arg| {
        let is_shared = arg
            .get_help()
            .is_some_and(|own| own.to_string() == SHARED_NAME_HELP);
        if is_shared { arg.help(help) } else { arg }
    };
    noun.mut_args(describe)
        .mut_subcommands(|verb| verb.mut_args(describe))
}

/// If `error` is the short help of a subcommand, returns it without the global options.
///
/// Clap's `hide_short_help` would also hide them at the top level, and would switch every `--help`
/// to a layout with three lines for each option.
pub fn shorten(error: clap::Error, root: fn() -> clap::Command, words: &[OsString]) -> clap::Error {
    fn add_hint(command: clap::Command) -> clap::Command {
        let example = command.get_after_help().cloned().unwrap_or_default();
        command
            .after_help(format!("{MORE_OPTIONS}\n\n{example}"))
            .mut_subcommands(add_hint)
    }
    let is_short = error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        || error.kind() == ErrorKind::DisplayHelp && words.iter().any(|word| word == "-h");
    if !is_short {
        return error;
    }
    let root = root();
    let global = root.get_arguments().filter(|arg| arg.is_global_set());
    // A subcommand's own definition of a global option replaces the inherited one.
    let hidden: Vec<_> = global.map(|arg| arg.clone().hide(true)).collect();
    let root = root.mut_subcommands(|noun| add_hint(noun.args(&hidden)));
    root.try_get_matches_from(words).err().unwrap_or(error)
}

/// Replaces the flat list of top-level commands with [`GROUPS`].
pub fn group_commands(command: clap::Command) -> clap::Command {
    let style = *command.get_styles().get_header();
    let heading = |text: &str| format!("{style}{text}:{style:#}");
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    let mut template = "{about}\n\n{usage-heading} {usage}\n\n".to_owned();
    // Writing to a string cannot fail.
    for (title, names) in GROUPS {
        let _ = writeln!(template, "{}", heading(title));
        for name in *names {
            let about = command.find_subcommand(name).and_then(|c| c.get_about());
            let _ = writeln!(
                template,
                "  {name:width$}  {}",
                about.cloned().unwrap_or_default()
            );
        }
        template.push('\n');
    }
    let options = heading(GLOBAL_OPTIONS);
    let _ = write!(
        template,
        "{MORE_COMMANDS}\n\n{options}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;
    use crate::commands::rabbitmqctl::command_names;

    #[test]
    fn every_native_command_is_in_one_group() {
        let (command, compatible) = (cli::command(), command_names());
        let names = command.get_subcommands().map(clap::Command::get_name);
        let mut native: Vec<&str> = names
            .filter(|n| !compatible.iter().any(|c| c == n))
            .collect();
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| *names)
            .copied()
            .collect();
        native.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, native);
    }

    #[test]
    fn top_level_help_fits_80_lines_of_120_columns() {
        let help = cli::command().try_get_matches_from(["warrenctl", "--help"]);
        let help = help.err().map(|help| help.to_string()).unwrap_or_default();
        assert!(help.contains("\nDiagnose problems:\n  doctor "), "{help}");
        assert!(help.lines().count() <= 80, "{help}");
        assert!(
            help.lines().all(|line| line.chars().count() <= 120),
            "{help}"
        );
    }

    #[test]
    fn only_short_help_of_subcommand_omits_global_options() {
        for (line, is_short) in [
            ("warrenctl -h", false),
            ("warrenctl queue list --help", false),
            ("warrenctl help queue", false),
            ("warrenctl queue", true),
            ("warrenctl queue list -o json -h", true),
            ("warrenctl list_queues -h", true),
        ] {
            let words: Vec<_> = line.split(' ').map(OsString::from).collect();
            let error = cli::command().try_get_matches_from(&words).err();
            let help = error.map(|error| shorten(error, cli::command, &words).to_string());
            let help = help.unwrap_or_default();
            assert_eq!(help.contains("--profile <"), !is_short, "{help}");
            assert_eq!(help.contains(MORE_OPTIONS), is_short, "{help}");
        }
    }

    #[test]
    fn every_name_argument_is_described_for_its_command() {
        fn check(command: &clap::Command) {
            for arg in command.get_arguments() {
                let help = arg.get_help().map(ToString::to_string);
                assert_ne!(help.as_deref(), Some(SHARED_NAME_HELP), "{command}");
            }
            command.get_subcommands().for_each(check);
        }
        check(&cli::command());
        let line = ["warrenctl", "message", "move", "-h"];
        let help = cli::command().try_get_matches_from(line).err();
        assert!(help.is_some_and(|help| help.to_string().contains("Queue name")));
    }

    #[test]
    fn every_help_has_example_and_lists_global_options_apart() {
        fn check(command: &mut clap::Command) {
            let help = command.render_help().to_string();
            let (own, global) = help.split_once("\nGlobal options:\n").unwrap_or_default();
            assert!(
                global.contains("--url <") && !own.contains("--url <"),
                "{help}"
            );
            assert!(global.contains("\nExample: warrenctl "), "{help}");
            let subcommands = command.get_subcommands_mut();
            subcommands
                .filter(|c| c.get_name() != "help")
                .for_each(check);
        }
        let mut command = cli::command();
        command.build();
        check(&mut command);
    }
}
