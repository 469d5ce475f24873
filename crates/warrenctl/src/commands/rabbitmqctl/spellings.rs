//! Rewrites the rabbitmqctl spellings that clap cannot express, before the command line is parsed.
//!
//! rabbitmqctl accepts `-p` before the name of any command, and its `list_user_limits` uses
//! `--user` for the user to list. Ansible's modules rely on both.

use std::ffi::OsString;

use super::options::command_names;
use crate::vhost_option::takes_value;

/// Returns `words`, a whole command line, in the form that `command` parses. `is_set` tells whether
/// an environment variable is set.
pub fn normalize_command_line(
    command: &clap::Command,
    mut words: Vec<OsString>,
    is_set: impl Fn(&str) -> bool,
) -> Vec<OsString> {
    let (mut leading, mut vhost, mut at) = (Vec::new(), Vec::new(), 1);
    while let Some(word) = words.get(at).and_then(|word| word.to_str()) {
        if !word.starts_with('-') {
            break;
        }
        let has_separate_value = takes_value(command, word);
        let is_vhost = word.starts_with("-p") || is_option(&words[at], "--vhost");
        let end = words.len().min(at + 1 + usize::from(has_separate_value));
        let group = if is_vhost { &mut vhost } else { &mut leading };
        group.extend_from_slice(&words[at..end]);
        at = end;
    }
    let name = words.get(at).and_then(|word| word.to_str());
    let name = name.filter(|name| command_names().iter().any(|known| known == name));
    let Some(subcommand) = name.and_then(|name| command.find_subcommand(name)) else {
        return words;
    };
    if !takes_value(subcommand, "-p") {
        vhost.clear();
    }
    let mut trailing = words.split_off(at + 1);
    if subcommand.get_name() == "list_user_limits" {
        rename_user_option(&leading, &mut trailing, is_set);
    }
    [&words[..1], &leading, &words[at..], &vhost, &trailing].concat()
}

/// Returns whether `word` is the long option `name`, with or without `=VALUE`.
fn is_option(word: &OsString, name: &str) -> bool {
    word.to_str().and_then(|word| word.split('=').next()) == Some(name)
}

/// Turns `--user` after `list_user_limits` into `--of-user`, unless it names the login: that is the
/// case if the users to list are already selected, or if there is a password for no other user.
fn rename_user_option(
    leading: &[OsString],
    trailing: &mut [OsString],
    is_set: impl Fn(&str) -> bool,
) {
    let has = |words: &[OsString], name: &str| words.iter().any(|word| is_option(word, name));
    let has_password =
        has(leading, "--password") || has(trailing, "--password") || is_set("WARREN_PASSWORD");
    let has_login = has(leading, "--user") || is_set("WARREN_USER");
    let is_login = has(trailing, "--password") || has_password && !has_login;
    if is_login || has(trailing, "--of-user") || has(trailing, "--global") {
        return;
    }
    if let Some(word) = trailing.iter_mut().find(|word| is_option(word, "--user")) {
        *word = word.to_string_lossy().replacen("--", "--of-", 1).into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalize(line: &str, variables: &[&str]) -> String {
        let words = format!("warrenctl {line}");
        let words = words.split(' ').map(OsString::from).collect();
        let is_set = |name: &str| variables.contains(&name);
        let words = normalize_command_line(&crate::cli::command(), words, is_set);
        let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
        words[1..].join(" ")
    }

    #[test]
    fn leading_vhost_moves_behind_rabbitmqctl_command() {
        for (line, expected) in [
            (
                "-q -p v -n a list_queues name",
                "-q -n a list_queues -p v name",
            ),
            ("--vhost=v list_policies", "list_policies --vhost=v"),
            ("-p v list_users", "list_users"),
            ("--password -pw list_queues", "--password -pw list_queues"),
            ("-p v queue list", "-p v queue list"),
            ("-p", "-p"),
        ] {
            assert_eq!(normalize(line, &[]), expected);
        }
    }

    #[test]
    fn user_option_selects_listed_user_unless_it_is_the_login() {
        let (line, renamed) = ("list_user_limits --user a", "list_user_limits --of-user a");
        assert_eq!(normalize(line, &[]), renamed);
        assert_eq!(
            normalize(line, &["WARREN_USER", "WARREN_PASSWORD"]),
            renamed
        );
        assert_eq!(normalize(line, &["WARREN_PASSWORD"]), line);
        for more in ["--password p", "--global", "--of-user b"] {
            let line = format!("{line} {more}");
            assert_eq!(normalize(&line, &[]), line);
        }
    }
}
