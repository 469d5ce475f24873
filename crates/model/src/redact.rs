//! Removes secrets from text that goes to a log, an event or an error message.
//!
//! Invariant: no function here needs a secret to be well formed. A truncated token or a mistyped
//! URI is as sensitive as a valid one, and more likely to be reported.

use std::borrow::Cow;

/// The text that replaces a secret.
pub const REDACTED: &str = "[redacted]";

/// A key that contains one of these words has a secret value.
const SECRET_WORDS: [&str; 4] = ["password", "secret", "token", "credential"];
/// How many characters are decoded to recognize a token. Every token's header is longer.
const JSON_START_CHARS: usize = 12;
/// Longer than the random part of the names that the broker generates.
const JSON_TOKEN_BYTES_MIN: usize = 24;
/// The length of 128 bits in hexadecimal.
const OPAQUE_TOKEN_BYTES_MIN: usize = 32;
/// A word that shares this many consecutive bytes with a secret quotes it.
const QUOTE_BYTES_MIN: usize = 8;
/// Login backends refuse longer names without quoting them.
const QUOTED_NAME_BYTES_MAX: usize = 255;

/// Returns whether the name of a key says that its value is secret.
#[must_use]
pub fn is_secret_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    SECRET_WORDS.iter().any(|word| key.contains(word))
}

/// Replaces everything that starts like a JSON Web Token.
#[must_use]
pub fn tokens(text: &str) -> Cow<'_, str> {
    replace_tokens(text, |_| REDACTED.to_owned())
}

/// Like [`tokens`], but `replacement` returns the text to show for each token.
#[must_use]
pub fn replace_tokens(text: &str, replacement: impl Fn(&str) -> String) -> Cow<'_, str> {
    let (mut shown, mut copied) = (String::new(), 0);
    for (start, _) in text.match_indices('e') {
        let (before, rest) = text.split_at(start);
        // A digit may be the end of `%20`.
        if start < copied
            || before.ends_with(|c: char| c.is_ascii_alphabetic())
            || !starts_with_encoded_json(rest)
        {
            continue;
        }
        let is_part = |byte: &u8| *byte == b'.' || is_base64(char::from(*byte));
        let length = rest.bytes().take_while(is_part).count();
        if length >= JSON_TOKEN_BYTES_MIN {
            shown.extend([&text[copied..start], &replacement(&rest[..length])]);
            copied = start + length;
        }
    }
    match copied {
        0 => text.into(),
        _ => (shown + &text[copied..]).into(),
    }
}

/// Returns the name to show for a login that has not succeeded. Some clients send their token as
/// the user name, so a name that contains a token or a long random string is replaced.
#[must_use]
pub fn user_name(name: &str) -> &str {
    let is_random = |word: &str| {
        let count = |is_counted: fn(&u8) -> bool| word.bytes().filter(is_counted).count();
        let has_both_cases = count(u8::is_ascii_uppercase) > 1 && count(u8::is_ascii_lowercase) > 1;
        word.len() >= OPAQUE_TOKEN_BYTES_MIN
            && count(u8::is_ascii_digit) > 1
            && (has_both_cases || count(u8::is_ascii_hexdigit) == word.len())
    };
    match tokens(name) != name || name.split(|c| !is_base64(c)).any(is_random) {
        true => REDACTED,
        false => name,
    }
}

/// Returns the user name and the reason to show for a refused login. The reason may quote the name.
#[must_use]
pub fn refused_login<'a>(name: &'a str, reason: &str) -> (&'a str, String) {
    let (shown, reason) = (user_name(name), tokens(reason));
    if shown == name {
        return (name, reason.into_owned());
    }
    // A backend may have escaped or shortened the name.
    let secret = &name.as_bytes()[..name.len().min(QUOTED_NAME_BYTES_MAX)];
    let is_in_secret = |part: &[u8]| secret.windows(QUOTE_BYTES_MIN).any(|other| other == part);
    let (mut safe, is_delimiter) = (String::new(), |c| matches!(c, ' ' | '\''));
    for piece in reason.replace(name, shown).split_inclusive(is_delimiter) {
        let (word, delimiter) = piece.split_at(piece.trim_end_matches(is_delimiter).len());
        let is_quote = word.as_bytes().windows(QUOTE_BYTES_MIN).any(is_in_secret);
        safe.extend([if is_quote { REDACTED } else { word }, delimiter]);
    }
    (shown, safe)
}

/// Returns a URI without its user information, query and fragment, which can all hold passwords.
/// If it is malformed, any part might be a password, so at most the scheme is kept.
#[must_use]
pub fn uri(text: &str) -> String {
    let is_scheme = |scheme: &str| {
        scheme
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '+')
    };
    let Some((scheme, rest)) = text.split_once("://").filter(|(s, _)| is_scheme(s)) else {
        return REDACTED.to_owned();
    };
    // A password may contain unescaped delimiters, so keep only the text between the last `@` and
    // the first `?` or `#`.
    let start = rest.rfind('@').map_or(0, |at| at + 1);
    let end = rest.find(['?', '#']).unwrap_or(rest.len());
    let shown = rest.get(start..end).filter(|rest| is_host_and_path(rest));
    format!("{scheme}://{}", shown.unwrap_or(REDACTED))
}

/// Returns a value of unknown meaning without the URI credentials, tokens and assignments to secret
/// keys that it may contain.
#[must_use]
pub fn value(text: &str) -> Cow<'_, str> {
    let has_login = text.rsplit_once('@').is_some_and(|(l, _)| l.contains(':'));
    if text.contains(":/") || has_login {
        uri(text).into()
    } else if text.contains(['=', ':']) && is_secret_key(text) {
        REDACTED.into()
    } else {
        tokens(text)
    }
}

/// Removes a secret from a rendered TOML error, which quotes the faulty line as `NUMBER | LINE`,
/// underlines a part of it, and may repeat the value in its message.
#[must_use]
pub fn toml_error(rendered: &str) -> String {
    let is_number = |text: &str| text.trim().parse::<usize>().is_ok();
    let mut quoted = rendered.lines().filter_map(|line| line.split_once(" | "));
    let Some((number, line)) = quoted.find(|(number, _)| is_number(number)) else {
        return rendered.to_owned();
    };
    let is_key = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    let line = line.trim_start();
    let (key, rest) = line.split_at(line.find(|c| !is_key(c)).unwrap_or(line.len()));
    // An unknown key may be a misspelt secret one.
    let may_be_secret = is_secret_key(line)
        || (line.contains("://") && line.contains(['@', '?']))
        || rendered.contains("\nunknown field");
    if !may_be_secret || (key.is_empty() && rest.starts_with('[') && !rest.contains('=')) {
        return rendered.to_owned();
    }
    let mut lines = rendered.lines();
    let mut shown = format!("{}\n", lines.next().unwrap_or_default());
    // Without `=`, the line may be the continuation of a value.
    let key = if rest.contains('=') || is_secret_key(key) {
        key
    } else {
        ""
    };
    shown.extend([number, " | ", key, " = ", REDACTED, "\n"]);
    for message in lines.skip(3) {
        let expected = message.rsplit_once(", expected ");
        match expected.filter(|_| message.starts_with("invalid ")) {
            Some((_, expected)) => shown.extend(["invalid value, expected ", expected, "\n"]),
            None => shown.extend([message, "\n"]),
        }
    }
    shown
}

/// Returns whether `text` starts with the base64 encoding of a JSON object that has a key.
fn starts_with_encoded_json(text: &str) -> bool {
    let sextet = |byte: u8| match byte {
        b'A'..=b'Z' => Some(byte - b'A'),
        b'a'..=b'z' => Some(byte - b'a' + 26),
        b'0'..=b'9' => Some(byte - b'0' + 52),
        b'-' | b'+' => Some(62),
        b'_' | b'/' => Some(63),
        _ => None,
    };
    let start = text.as_bytes().get(..JSON_START_CHARS).unwrap_or_default();
    let push = |bits: u128, byte: &u8| Some((bits << 6) | u128::from(sextet(*byte)?));
    let bytes = start.iter().try_fold(0, push).unwrap_or(0).to_be_bytes();
    let decoded = &bytes[bytes.len() - JSON_START_CHARS * 6 / 8..];
    let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    decoded.strip_prefix(b"{").is_some_and(|rest| {
        matches!(rest.trim_ascii_start(), [] | [b'"', ..]) && rest.iter().all(is_text)
    })
}

fn is_base64(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '+' | '/' | '=')
}

/// Returns whether `text` is `HOST[:PORT][/PATH]`, rather than a login that lacks its `@`.
fn is_host_and_path(text: &str) -> bool {
    let (authority, path) = text.split_once('/').unwrap_or((text, ""));
    let after_ipv6 = authority.rsplit(']').next().unwrap_or_default();
    let port = after_ipv6.split_once(':').map(|(_, port)| port);
    port.is_none_or(|port| port.parse::<u16>().is_ok())
        && !authority.contains('%')
        && !path.contains([':', '='])
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.c2ln-_c2ln";

    #[test]
    fn tokens_are_removed_even_if_malformed() {
        for (text, expected) in [
            (
                format!("user='{TOKEN}' {TOKEN}"),
                "user='[redacted]' [redacted]",
            ),
            (format!("é Bearer%20{TOKEN}"), "é Bearer%20[redacted]"),
            (TOKEN[..30].to_owned(), "[redacted]"),
            (format!("{TOKEN}.a.b\n"), "[redacted]\n"),
            (
                "amq.gen-eyJ4567890123456789012".into(),
                "amq.gen-eyJ4567890123456789012",
            ),
        ] {
            assert_eq!(tokens(&text), expected);
        }
    }

    #[test]
    fn only_encoded_json_starts_a_token() {
        // `{"alg":"RS256"}` with different white space after the brace.
        for header in [
            "eyAiYWxnIjoiUlMyNTYifQ",
            "ewogICJhbGciOiJSUzI1NiJ9",
            "ew0KCSJhbGciOiJSUzI1NiJ9",
        ] {
            assert_eq!(tokens(&format!("{header}.e30.c2ln")), REDACTED);
        }
        for prefix in ["eyJ", "eyA", "ewo", "ew0", "ework", "ewog", "eyJh"] {
            let name = format!("{prefix}-payroll.export.queue-2024");
            assert_eq!(tokens(&name), name);
        }
    }

    #[test]
    fn escaped_or_shortened_name_is_removed_from_a_reason() {
        let name = "Zm9vYmFy7Kq2pLw9ZrT4uVn8Yc3+DeF1gHiJk/mN0pQ=";
        let escaped = name.replace('+', "\\2B").replace('=', "\\3D");
        let reason = format!("refused 'uid={escaped},dc=x'; deny: {}...", &name[..20]);
        let expected = "refused '[redacted]'; deny: [redacted]";
        assert_eq!(refused_login(name, &reason).1, expected);
    }

    #[test]
    fn user_names_are_shown_unless_they_look_like_tokens() {
        for secret in [
            TOKEN,
            "ya29.a0AfH6SMBx7Kq2pLw9ZrT4uVn8Yc3DeF1gHiJ",
            "9f86d081884c7d659a2feaa0c55ad015",
        ] {
            let reason = format!("no user '{secret}'");
            let expected = (REDACTED, "no user '[redacted]'".to_owned());
            assert_eq!(refused_login(secret, &reason), expected);
        }
        for name in [
            "",
            "guest",
            "service-account-orders-2024-eu-west-1",
            "123e4567-e89b-12d3-a456-426614174000",
            "CN=Orders Service 12,OU=Production,O=Example",
        ] {
            assert_eq!(user_name(name), name);
        }
    }

    #[test]
    fn values_lose_their_credentials_even_if_malformed() {
        for (text, expected) in [
            ("amqp://u:hush@host:5672/v", "amqp://host:5672/v"),
            ("amqp://u:hush@[::1]:5672", "amqp://[::1]:5672"),
            ("amqp://u:h@u/sh@host", "amqp://host"),
            ("amqps://host?password=hush", "amqps://host"),
            ("amqps://host?password=a@hush", "amqps://[redacted]"),
            ("amqps://host/v&password=hush", "amqps://[redacted]"),
            ("amqp://u:hu?sh@host", "amqp://[redacted]"),
            ("amqp://u:hush", "amqp://[redacted]"),
            ("amqp://u:hush%40host/v", "amqp://[redacted]"),
            ("amqp:/u:hush@host", REDACTED),
            ("u:hush@host", REDACTED),
            (r#"{"password":"hush","uri":"amqp://host"}"#, REDACTED),
            ("password=hush", REDACTED),
            (TOKEN, REDACTED),
            ("amqp://", "amqp://"),
            ("me@example.org", "me@example.org"),
            ("password-resets", "password-resets"),
        ] {
            assert_eq!(value(text), expected);
        }
    }
}
