//! Makes `-p VHOST` and `--vhost VHOST` valid at any position of the command line.
//!
//! A clap global option would not do: each command defines its own `--vhost`, with its own default
//! and conflicts. Instead the option is moved behind the innermost subcommand before parsing. If
//! that command has no such option, it ends up at the top level, where [`reject_unused`] finds it.

use std::ffi::OsString;

use crate::help;

/// Argument id of the top-level option.
const UNUSED: &str = "unused_vhost";

/// Adds the top-level option, and the short name `-p` to each command's `--vhost`.
pub fn add(command: clap::Command) -> clap::Command {
    fn add_short(command: clap::Command) -> clap::Command {
        let with_short = |arg: clap::Arg| match arg.get_long() {
            Some("vhost") => arg.short('p'),
            Some(_) | None => arg,
        };
        command.mut_args(with_short).mut_subcommands(add_short)
    }
    let top_level = clap::Arg::new(UNUSED)
        .long("vhost")
        .value_name("VHOST")
        .help("Virtual host, for commands that apply to one")
        .help_heading(help::GLOBAL_OPTIONS);
    add_short(command.arg(top_level))
}

/// Returns `words`, a whole command line, with the option where `root` parses it.
pub fn relocate(root: &clap::Command, words: Vec<OsString>) -> Vec<OsString> {
    let (mut command, mut path, mut vhost, mut at) = (root, Vec::new(), Vec::new(), 1);
    while command.has_subcommands() {
        let Some(word) = words.get(at).and_then(|word| word.to_str()) else {
            return words;
        };
        let length = 1 + usize::from(takes_value(root, word));
        let Some(group) = words.get(at..at + length) else {
            return words;
        };
        at += length;
        if word.starts_with("-p") || word.split('=').next() == Some("--vhost") {
            vhost.extend_from_slice(group);
            continue;
        }
        path.extend_from_slice(group);
        if !word.starts_with('-') {
            match command.find_subcommand(word) {
                Some(subcommand) => command = subcommand,
                None => return words,
            }
        }
    }
    match takes_value(command, "--vhost") {
        true => [&words[..1], &path, &vhost, &words[at..]].concat(),
        false => [&words[..1], &vhost, &path, &words[at..]].concat(),
    }
}

/// Returns whether `word` is exactly an option of `command` whose value is the next word.
pub fn takes_value(command: &clap::Command, word: &str) -> bool {
    command.get_arguments().any(|arg| {
        let long = arg.get_long().map(|long| format!("--{long}"));
        let short = arg.get_short().map(|short| format!("-{short}"));
        arg.get_action().takes_values() && [long, short].iter().flatten().any(|name| name == word)
    })
}

/// Fails if the option was given to a command that has none. Ignoring it could make an operator
/// believe that a cluster-wide change was limited to one virtual host.
pub fn reject_unused(matches: &clap::ArgMatches) -> Result<(), clap::Error> {
    if !matches.contains_id(UNUSED) {
        return Ok(());
    }
    Err(clap::Error::raw(
        clap::error::ErrorKind::ArgumentConflict,
        "this command does not apply to a single virtual host; remove -p or --vhost\n",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_moves_behind_command_that_takes_it() {
        for (line, expected) in [
            ("-p v queue list", "queue list -p v"),
            ("queue -pv -o json list", "queue -o json list -pv"),
            ("--vhost=v queue show -- -p", "queue show --vhost=v -- -p"),
            ("--user queue -p list doctor", "--user queue doctor -p list"),
            (
                "--sort -priority policy list",
                "--sort -priority policy list",
            ),
            ("user -p v list", "-p v user list"),
            ("-p v quue list", "-p v quue list"),
            ("queue -p", "queue -p"),
        ] {
            let words = format!("warrenctl {line}");
            let words = words.split(' ').map(OsString::from).collect();
            let words = relocate(&crate::cli::command(), words);
            assert_eq!(words[1..].join(" ".as_ref()), expected);
        }
    }
}
