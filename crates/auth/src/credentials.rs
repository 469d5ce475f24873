//! The credentials of a login.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;
use std::fmt;

/// A client's proof of its identity. It has no `Debug` implementation, so it cannot be logged.
#[derive(Clone, Copy)]
pub enum Credentials<'a> {
    /// A user name and a password.
    Password {
        /// The user name.
        user: &'a [u8],
        /// The password.
        password: &'a [u8],
    },
    /// A JSON Web Token, which names the user itself.
    Token(&'a str),
    /// A user whom a client certificate or another backend has already authenticated.
    Verified(&'a str),
}

/// The credentials of clients that send none. They are checked like any others, so the default admits
/// only clients that could log in with the well-known password.
#[derive(Clone)]
pub struct AnonymousLogin {
    /// The user name.
    pub user: String,
    /// The password, which `Debug` does not show.
    pub password: String,
}

impl Default for AnonymousLogin {
    fn default() -> Self {
        Self {
            user: "guest".to_owned(),
            password: "guest".to_owned(),
        }
    }
}

impl fmt::Debug for AnonymousLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AnonymousLogin").field(&self.user).finish()
    }
}

/// Returns `secret` as text if it has the form of a signed JSON Web Token: three parts, of which
/// the first is a JSON object with an `alg` member. Nothing is verified.
pub fn as_token(secret: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(secret).ok()?;
    let (header, rest) = text.split_once('.')?;
    if rest.matches('.').count() != 1 {
        return None;
    }
    let header: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
    header.get("alg").map(|_| text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_json_web_tokens_are_tokens() {
        let with_header = |header: &str, rest: &str| URL_SAFE_NO_PAD.encode(header) + rest;
        for (secret, expected) in [
            (with_header(r#"{"alg":"RS256"}"#, ".e30.c2ln"), true),
            (with_header(r#"{"alg":"none"}"#, ".e30."), true),
            (with_header(r#"{"alg":"RS256"}"#, ".e30"), false),
            (with_header(r#"{"typ":"JWT"}"#, ".e30.c2ln"), false),
            ("correct.horse.battery".to_owned(), false),
        ] {
            assert_eq!(as_token(secret.as_bytes()).is_some(), expected, "{secret}");
        }
    }
}
