//! Formats the quantities, lists and shell arguments in findings.

/// Maximum number of names that a sentence lists.
const NAMES_MAX: usize = 5;

/// Formats a count with a regular noun: `1 queue`, `2 queues`.
pub(in crate::api) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Names a connection, first by the name that its application has given to it.
pub(super) fn connection(name: &str, client_name: Option<&str>) -> String {
    match client_name {
        Some(client_name) => format!("'{client_name}' ({name})"),
        None => name.to_owned(),
    }
}

/// Joins names as `a, b and c`, shortening a long list.
pub(in crate::api) fn list(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [only] => (*only).to_owned(),
        _ if names.len() > NAMES_MAX => {
            let (shown, rest) = names.split_at(NAMES_MAX - 1);
            format!("{} and {} more", shown.join(", "), rest.len())
        }
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// Formats a byte count in the largest binary unit that it reaches.
pub(super) fn size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| bytes >> shift > 0) {
        Some((shift, unit)) => format!("{:.1} {unit}", bytes as f64 / (1u64 << shift) as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats a duration in the largest unit that it reaches twice.
pub(in crate::api) fn duration(seconds: u64) -> String {
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let unit = units.into_iter().find(|(length, _)| seconds >= 2 * length);
    let (length, name) = unit.unwrap_or((1, "second"));
    count(seconds / length, name)
}

/// Quotes a name for a POSIX shell. Clients choose the names, and operators paste the commands.
pub(super) fn quote(word: &str) -> String {
    // Only a refused NUL could make this fail.
    let quoted = shlex::Quoter::new().allow_nul(true).quote(word);
    quoted.unwrap_or_default().into_owned()
}

/// Formats a `warrenctl` command that applies to objects in a virtual host.
pub(super) fn command(verb: &str, vhost: &str, names: &[&str]) -> String {
    let mut words = vec![format!("warrenctl {verb}")];
    if vhost != "/" {
        // Without the equals sign, a name with a leading hyphen would be parsed as an option.
        let option = if vhost.starts_with('-') {
            "--vhost="
        } else {
            "-p "
        };
        words.push(format!("{option}{}", quote(vhost)));
    }
    if names.iter().any(|name| name.starts_with('-')) {
        words.push("--".to_owned());
    }
    words.extend(names.iter().map(|name| quote(name)));
    format!("`{}`", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_single_arguments_in_commands() {
        let show = |vhost, name| command("queue show", vhost, &[name]);
        assert_eq!(show("/", "a.b"), "`warrenctl queue show a.b`");
        assert_eq!(show("v", ""), "`warrenctl queue show -p v ''`");
        assert_eq!(show("/", "a'; $b"), r#"`warrenctl queue show "a'; "'$b'`"#);
        assert_eq!(
            show("-v", "--url"),
            "`warrenctl queue show --vhost=-v -- --url`"
        );
    }

    #[test]
    fn quantities_and_lists_read_as_prose() {
        assert_eq!(
            [1, 119, 7200].map(duration),
            ["1 second", "119 seconds", "2 hours"]
        );
        assert_eq!([1023, 3 << 29].map(size), ["1023 B", "1.5 GiB"]);
        assert_eq!(list(&["a", "b", "c"]), "a, b and c");
        assert_eq!(list(&["a"; 9]), "a, a, a, a and 5 more");
    }
}
