//! Parses the API's error reasons and builds the commands that the client suggests as remedies.

use serde_json::Value;

/// The cause of a 401, which the API also uses for users whose login has succeeded.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Denial {
    Login,
    /// The user lacks this tag.
    Tag(&'static str),
    /// The user lacks a permission.
    Access,
    /// A connection or channel limit is reached.
    Limit,
    /// Another rule forbids the request, and the reason states it.
    Rule,
}

impl Denial {
    pub(super) fn of(reason: &str) -> Self {
        let tags = [
            ("Not administrator user", "administrator"),
            ("Not management user", "management"),
            ("Not monitor user", "monitoring"),
            ("Not policymaker user", "policymaker"),
        ];
        // Names in a reason may contain any text, so the fixed ends come first.
        let has_ended = |end: &str| reason.ends_with(end);
        if let Some((_, tag)) = tags.into_iter().find(|(end, _)| has_ended(end)) {
            Self::Tag(tag)
        } else if has_ended(") is reached") || reason.contains("' has reached the maximum") {
            Self::Limit
        } else if reason.contains("access to ") || reason.contains("not authorised to access") {
            Self::Access
        } else if reason.contains("Login failed") || !reason.starts_with("not_authorised: ") {
            // A proxy's 401 has no reason in the API's format.
            Self::Login
        } else {
            Self::Rule
        }
    }
}

/// Returns whether the reason of a 503 does not depend on the node, so that `--url` is no remedy.
pub(super) fn is_same_on_all_nodes(reason: &str) -> bool {
    let causes = [
        "requires feature level",
        "would add another copy",
        "publish rate or max-bytes",
        "leadership was not transferred",
        "its virtual hosts start when the node starts",
        "no running node can host",
    ];
    causes.iter().any(|cause| reason.contains(cause))
}

/// Returns the command that explains the route of a message with these headers.
pub fn explain_command(vhost: &str, exchange: &str, key: &str, headers: &Value) -> String {
    let mut words = vec![exchange.to_owned(), key.to_owned()];
    let mut options = vec![vhost_option(vhost)];
    for (name, value) in headers.as_object().into_iter().flatten() {
        options.push(format!(
            "--header={}",
            shell_quote(&format!("{name}={value}"))
        ));
    }
    let has_hyphen = words.iter().any(|word| word.starts_with('-'));
    for word in &mut words {
        *word = shell_quote(word);
    }
    let (words, options) = (words.join(" "), options.join(" "));
    match has_hyphen {
        true => format!("warrenctl routing explain {options} -- {words}"),
        false => format!("warrenctl routing explain {words} {options}"),
    }
}

/// Returns the option that selects a virtual host, quoted for a shell.
pub fn vhost_option(vhost: &str) -> String {
    // Without the equals sign, a name with a leading hyphen would be parsed as an option.
    let separator = if vhost.starts_with('-') { '=' } else { ' ' };
    format!("--vhost{separator}{}", shell_quote(vhost))
}

/// Extracts the vhost name from a "vhost not found" reason.
pub(super) fn missing_vhost(reason: &str) -> Option<&str> {
    reason.strip_circumfix("vhost '", "' not found")
}

/// Joins the `error` and `reason` fields of an error response.
pub(super) fn error_reason(body: &Value) -> Option<String> {
    let parts: Vec<&str> = ["error", "reason"]
        .iter()
        .filter_map(|key| body.get(key)?.as_str())
        .collect();
    (!parts.is_empty()).then(|| parts.join(": "))
}

/// Returns the command that grants the missing permission, if `reason` denies access to a virtual
/// host or to a resource in it.
pub(super) fn grant_command(reason: &str, user: &str) -> Option<String> {
    let quoted = |after: &str| {
        let (_, rest) = reason.rsplit_once(after)?;
        Some(rest.split_once('\'')?.0.to_owned())
    };
    // An exceeded limit uses the same wording followed by more text, so match the end of the
    // reason.
    let is_access =
        reason.contains("access to ") && reason.ends_with(&format!(" refused for user '{user}'"));
    let vhost = if is_access {
        quoted("vhost '")?
    } else {
        quoted("not authorised to access virtual host '")?
    };
    if reason.contains("access to topic ") {
        let (user, vhost) = (shell_quote(user), vhost_option(&vhost));
        let exchange = shell_quote(&quoted("in exchange '")?);
        return Some(format!(
            "warrenctl topic-permission set {user} {exchange} {vhost} --write … --read …"
        ));
    }
    Some(permission_set_command(user, &vhost))
}

/// Returns the command that gives a user permissions in a virtual host.
pub(super) fn permission_set_command(user: &str, vhost: &str) -> String {
    let (user, vhost) = (shell_quote(user), vhost_option(vhost));
    format!("warrenctl permission set {user} {vhost} --configure … --write … --read …")
}

/// Quotes `name` for a POSIX shell if necessary.
pub fn shell_quote(name: &str) -> String {
    // Only a refused NUL could make this fail.
    let quoted = shlex::Quoter::new().allow_nul(true).quote(name);
    quoted.unwrap_or_default().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denied_access_suggests_grant_command() {
        let set = |vhost: &str| {
            Some(format!(
                "warrenctl permission set al --vhost {vhost} --configure … --write … --read …"
            ))
        };
        let topic = "warrenctl topic-permission set al 't t' --vhost / --write … --read …";
        for (reason, expected) in [
            (
                "not_authorised: access to queue 'q' in vhost '/' refused for user 'al'",
                set("/"),
            ),
            (
                "not_authorised: access to vhost 'a b' refused for user 'al'",
                set("'a b'"),
            ),
            (
                "not_authorised: User not authorised to access virtual host 'shop'",
                set("shop"),
            ),
            (
                "access to topic 'k' in exchange 't t' in vhost '/' refused for user 'al'",
                Some(topic.to_owned()),
            ),
            (
                "access to vhost 'v' refused for user 'al': connection limit (2) is reached",
                None,
            ),
            ("not_authorised: Not administrator user", None),
            ("not_authorised: Login failed", None),
        ] {
            assert_eq!(grant_command(reason, "al"), expected, "{reason}");
        }
    }

    #[test]
    fn only_failed_login_counts_as_one() {
        for (reason, expected) in [
            ("Login failed", Denial::Login),
            ("Not policymaker user", Denial::Tag("policymaker")),
            ("Not monitor user", Denial::Tag("monitoring")),
            (
                "access to queue 'Login failed' in vhost '/' refused for user 'al'",
                Denial::Access,
            ),
            (
                "access to vhost 'v' refused for user 'al': connection limit (2) is reached",
                Denial::Limit,
            ),
            (
                "operation not permitted on the default exchange",
                Denial::Rule,
            ),
        ] {
            assert_eq!(Denial::of(&format!("not_authorised: {reason}")), expected);
        }
        assert_eq!(Denial::of(""), Denial::Login);
    }

    #[test]
    fn error_reason_joins_error_and_reason_fields() {
        let body = serde_json::json!({"error": "bad_request", "reason": "no such vhost"});
        assert_eq!(
            error_reason(&body),
            Some("bad_request: no such vhost".to_owned())
        );
        assert_eq!(error_reason(&serde_json::json!({"status": "failed"})), None);
    }
}
