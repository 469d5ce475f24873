//! Parses the API's error reasons and builds the commands that the client suggests as remedies.

use serde_json::Value;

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
        let (user, vhost) = (shell_quote(user), shell_quote(&vhost));
        let exchange = shell_quote(&quoted("in exchange '")?);
        return Some(format!(
            "warrenctl topic-permission set {user} {exchange} --vhost {vhost} --write … --read …"
        ));
    }
    Some(permission_set_command(user, &vhost))
}

/// Returns the command that gives a user permissions in a virtual host.
pub(super) fn permission_set_command(user: &str, vhost: &str) -> String {
    let (user, vhost) = (shell_quote(user), shell_quote(vhost));
    format!("warrenctl permission set {user} --vhost {vhost} --configure … --write … --read …")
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
    fn error_reason_joins_error_and_reason_fields() {
        let body = serde_json::json!({"error": "bad_request", "reason": "no such vhost"});
        assert_eq!(
            error_reason(&body),
            Some("bad_request: no such vhost".to_owned())
        );
        assert_eq!(error_reason(&serde_json::json!({"status": "failed"})), None);
    }
}
