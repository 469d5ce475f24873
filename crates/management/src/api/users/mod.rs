//! Handlers for users, and parsing of tags and password hashes for both requests and imports.

pub(crate) mod explain;
pub(crate) mod logins;
pub(crate) mod permissions;
pub(super) mod routes;
pub(super) mod schemas;
pub(crate) mod topic_permissions;

use crate::api::topology::limits;
use crate::api::{propose_change, put_status};
use crate::auth::access::Access;
use crate::auth::administrators;
use crate::auth::administrators::is_administrator;
use crate::error::Error;
use crate::names::check_name;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::Command;
use warren_model::command::{PasswordHashing, User};
use warren_node::{Node, check_argon2id};
use warren_routing::Table;

const SHA256: &str = "rabbit_password_hashing_sha256";
const SHA512: &str = "rabbit_password_hashing_sha512";
const ARGON2ID: &str = "argon2id";
const SALT_BYTES: usize = 4;
/// The tag of users who can be changed only by a definitions import.
const PROTECTED: &str = "protected";

pub(crate) fn user_json(table: &Table, user: &User) -> Value {
    let encoded = || STANDARD.encode(&user.password_hash);
    let (hashing, hash) = match user.hashing {
        PasswordHashing::SaltedSha256 => (SHA256, encoded()),
        PasswordHashing::SaltedSha512 => (SHA512, encoded()),
        // An Argon2id hash is already stored as text.
        PasswordHashing::Argon2id => (
            ARGON2ID,
            String::from_utf8_lossy(&user.password_hash).into_owned(),
        ),
    };
    json!({"name": user.name, "password_hash": hash, "hashing_algorithm": hashing, "tags": user.tags, "limits": limits::user_limits_json(table, &user.name)})
}

pub(crate) fn find<'a>(table: &'a Table, name: &str) -> Result<&'a User, Error> {
    let user = table.user(name);
    user.ok_or_else(|| Error::not_found(format!("user '{name}' not found")))
}

fn is_protected(table: &Table, name: &str) -> bool {
    let user = table.user(name);
    user.is_some_and(|user| user.tags.iter().any(|tag| tag == PROTECTED))
}

/// Fails if the user is protected.
fn check_unprotected(table: &Table, name: &str) -> Result<(), Error> {
    if is_protected(table, name) {
        return Err(Error::bad_request(format!(
            "Protected users cannot be modified via the HTTP API; import definitions to change the tags of '{name}'"
        )));
    }
    Ok(())
}

/// Returns the authenticated user.
pub(crate) async fn whoami(Extension(access): Extension<Access>) -> Json<Value> {
    let is_internal = access.principal.is_internal();
    Json(json!({"name": access.name, "tags": access.tags, "is_internal_user": is_internal}))
}

pub(crate) async fn list(State(node): NodeState, listing: Listing) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        Ok(table.users().map(|user| user_json(table, user)).collect())
    })
}

pub(crate) async fn get(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let table = node.metadata().table().read();
    Ok(Json(user_json(&table, find(&table, &name)?)))
}

/// Creates or replaces a user, and sets any `limits` and `permissions` in the body.
///
/// As in RabbitMQ, omitting both the password and its hash removes any existing password. Tools
/// rely on this to lock a user out.
pub(crate) async fn put(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    check_name("user name", &name)?;
    let existed = {
        let table = node.metadata().table().read();
        check_unprotected(&table, &name)?;
        table.user(&name).is_some()
    };
    let limits = limits::parse_user_limits(&name, body.0.get("limits").unwrap_or(&Value::Null))?;
    let permissions = permissions::parse_user_permissions(&node, &name, &body)?;
    let (mut user, password) = parse_user(&node, name, &body)?;
    if let Some(password) = password {
        node.access().set_password(&mut user, &password).await;
    }
    let after = [(user.name.as_str(), is_administrator(&user))];
    administrators::check_administrator_remains(&node, &parameters, after)?;
    propose_change(&node, Command::PutUser(user)).await?;
    let permissions = permissions.into_iter().map(Command::SetPermission);
    for command in limits.into_iter().chain(permissions) {
        propose_change(&node, command).await?;
    }
    Ok(put_status(existed))
}

/// Parses a user from a request body. Also returns the plaintext password, if any, which the caller
/// must hash and set.
pub(crate) fn parse_user(
    node: &Arc<Node>,
    name: String,
    body: &JsonBody,
) -> Result<(User, Option<String>), Error> {
    let tags = match (body.0.get("tags"), body.0.get("administrator")) {
        // Clients that predate tags send this flag instead.
        (None, Some(_)) if body.flag("administrator")? => vec!["administrator".to_owned()],
        (None, Some(_)) => Vec::new(),
        (Some(_), _) | (None, None) => parse_tags(body)?,
    };
    match (
        body.optional_str("password")?,
        body.optional_str("password_hash")?,
    ) {
        (Some(_), Some(_)) => Err(Error::bad_request(
            "specify either password or password_hash, not both",
        )),
        (Some(password), None) => Ok((
            node.access().new_user(&name, tags),
            Some(password.to_owned()),
        )),
        (None, Some(hash)) => {
            let algorithm = body.optional_str("hashing_algorithm")?;
            let (hashing, password_hash) = parse_password_hash(hash, algorithm)?;
            let user = User {
                name,
                password_hash,
                hashing,
                tags,
            };
            Ok((user, None))
        }
        (None, None) => Ok((node.access().new_user(&name, tags), None)),
    }
}

pub(crate) async fn delete(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<StatusCode, Error> {
    {
        let table = node.metadata().table().read();
        find(&table, &name)?;
        check_unprotected(&table, &name)?;
    }
    administrators::check_administrator_remains(&node, &parameters, [(name.as_str(), false)])?;
    propose_change(&node, Command::DeleteUser { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lists the users who have no permissions in any virtual host.
pub(crate) async fn without_permissions(
    State(node): NodeState,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        let with: BTreeSet<&str> = table.permissions().map(|p| p.user.as_str()).collect();
        let without = table.users().filter(|u| !with.contains(u.name.as_str()));
        Ok(without.map(|user| user_json(table, user)).collect())
    })
}

/// Deletes the users listed in the body. Missing and protected users are skipped, as in RabbitMQ.
pub(crate) async fn bulk_delete(
    State(node): NodeState,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let bad = || Error::bad_request("users must be a list of names");
    let names = body.0.get("users").ok_or_else(bad)?;
    let names = names.as_array().ok_or_else(bad)?.iter();
    let names: Vec<&str> = names
        .map(|name| name.as_str().ok_or_else(bad))
        .collect::<Result<_, _>>()?;
    let deletable: Vec<&str> = {
        let table = node.metadata().table().read();
        let is_deletable = |name: &&str| table.user(name).is_some() && !is_protected(&table, name);
        names.into_iter().filter(is_deletable).collect()
    };
    administrators::check_administrator_remains(
        &node,
        &parameters,
        deletable.iter().map(|name| (*name, false)),
    )?;
    for name in deletable {
        let name = name.to_owned();
        propose_change(&node, Command::DeleteUser { name }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Parses `tags`, given as a list or as a comma-separated string.
pub(crate) fn parse_tags(body: &JsonBody) -> Result<Vec<String>, Error> {
    let bad = |other: &Value| Error::bad_request(format!("tags must be strings, not {other}"));
    let texts: Vec<&str> = match body.0.get("tags") {
        None | Some(Value::Null) => return Err(Error::bad_request("key_missing: tags")),
        Some(Value::String(text)) => text.split(',').collect(),
        Some(Value::Array(items)) => items
            .iter()
            .map(|item| item.as_str().ok_or_else(|| bad(item)))
            .collect::<Result<_, _>>()?,
        Some(other) => return Err(bad(other)),
    };
    Ok(texts
        .into_iter()
        .map(str::trim)
        .filter(|tag| !tag.is_empty())
        .map(str::to_owned)
        .collect())
}

/// Parses a password hash and its algorithm. RabbitMQ's hashes are base64, and Argon2id hashes are
/// stored verbatim. The algorithm may be omitted for a hash that starts with `$argon2`.
fn parse_password_hash(
    hash: &str,
    algorithm: Option<&str>,
) -> Result<(PasswordHashing, Vec<u8>), Error> {
    // Clients also send the digest's short name, or an empty string for the default.
    let algorithm = match algorithm {
        Some("") => None,
        Some(name) if name.eq_ignore_ascii_case("sha256") => Some(SHA256),
        Some(name) if name.eq_ignore_ascii_case("sha512") => Some(SHA512),
        other => other,
    };
    match algorithm {
        Some(SHA512) => Ok((PasswordHashing::SaltedSha512, decode_salted_hash(hash, 64)?)),
        Some(ARGON2ID) if hash.is_empty() => Ok((PasswordHashing::Argon2id, Vec::new())),
        None | Some(ARGON2ID) if algorithm.is_some() || hash.starts_with("$argon2") => {
            check_argon2id(hash)
                .map_err(|why| Error::bad_request(format!("password_hash: {why}")))?;
            Ok((PasswordHashing::Argon2id, hash.as_bytes().to_vec()))
        }
        None | Some(SHA256) => Ok((PasswordHashing::SaltedSha256, decode_salted_hash(hash, 32)?)),
        Some(other) => Err(Error::bad_request(format!(
            "unknown hashing_algorithm {other}; use {ARGON2ID}, {SHA256} or {SHA512}"
        ))),
    }
}

/// Decodes a salted hash whose digest has `length` bytes. An empty hash means that the user cannot
/// log in with a password.
fn decode_salted_hash(encoded: &str, length: usize) -> Result<Vec<u8>, Error> {
    let hash = STANDARD
        .decode(encoded)
        .map_err(|error| Error::bad_request(format!("password_hash is not base64: {error}")))?;
    if hash.is_empty() || hash.len() == SALT_BYTES + length {
        return Ok(hash);
    }
    Err(Error::bad_request(format!(
        "password_hash has {} bytes; expected {SALT_BYTES} bytes of salt and {length} bytes of hash",
        hash.len()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_parse_from_list_or_string() {
        let read = |value: Value| parse_tags(&JsonBody(value.as_object().unwrap().clone()));
        assert_eq!(
            read(json!({"tags": "administrator, x,"})).unwrap(),
            ["administrator", "x"]
        );
        assert_eq!(read(json!({"tags": ["a", "b"]})).unwrap(), ["a", "b"]);
        assert!(read(json!({"tags": ""})).unwrap().is_empty());
        for bad in [json!({}), json!({"tags": 1}), json!({"tags": [1]})] {
            assert!(read(bad.clone()).is_err(), "{bad}");
        }
    }

    #[test]
    fn salted_hash_length_is_validated() {
        let decode =
            |bytes: usize, length| decode_salted_hash(&STANDARD.encode(vec![7; bytes]), length);
        assert_eq!(decode(36, 32).unwrap().len(), 36);
        assert!(decode(0, 32).unwrap().is_empty());
        assert!(
            decode(36, 64).is_err()
                && decode(35, 32).is_err()
                && decode_salted_hash("*", 32).is_err()
        );
        assert!(parse_password_hash("", Some("rabbit_password_hashing_md5")).is_err());
    }

    #[test]
    fn argon2id_hash_is_detected_by_prefix_and_validated() {
        let hash =
            "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";
        let expected = (PasswordHashing::Argon2id, hash.as_bytes().to_vec());
        for algorithm in [None, Some(ARGON2ID)] {
            assert_eq!(parse_password_hash(hash, algorithm).unwrap(), expected);
        }
        let none = (PasswordHashing::Argon2id, Vec::new());
        assert_eq!(parse_password_hash("", Some(ARGON2ID)).unwrap(), none);
        assert!(parse_password_hash(hash, Some(SHA256)).is_err());
        let too_expensive = hash.replace("m=256", "m=9999999");
        assert!(
            parse_password_hash(&too_expensive, None).is_err()
                && parse_password_hash("x", Some(ARGON2ID)).is_err()
        );
    }
}
