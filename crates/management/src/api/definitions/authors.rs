//! The `author` field of exported parameters and policies. Without it, an import would give a
//! policymaker's shovel or federation link the rights of an administrator.
//!
//! RabbitMQ ignores the field. An administrator's definitions do not have it.

use crate::error::Error;
use crate::server::extract::JsonBody;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use warren_model::Definition;
use warren_model::author::{Author, ExternalAuthor, ExternalRights, ImportedAuthor, policy_key};
use warren_model::command::ParameterKey;
use warren_routing::Table;

const FIELD: &str = "author";

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AuthorJson {
    user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    external: Option<ExternalJson>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ExternalJson {
    backend: String,
    address: String,
    tags: Vec<String>,
    rights: RightsJson,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum RightsJson {
    Remote,
    LookedUp,
    Scopes(Vec<String>),
}

/// Adds the author to the row of a parameter or policy in `vhost`.
pub(super) fn with_author(table: &Table, vhost: &str, mut row: Value) -> Value {
    let name = row["name"].as_str().unwrap_or_default();
    let key = match row["component"].as_str() {
        Some(component) => ParameterKey {
            vhost: vhost.to_owned(),
            component: component.to_owned(),
            name: name.to_owned(),
        },
        None => policy_key(vhost, name),
    };
    if let Some(author) = table.parameter_author(&key).cloned().and_then(to_json) {
        row[FIELD] = json!(author);
    }
    row
}

/// Parses the author in the row of the parameter or policy with this key, if there is one.
pub(super) fn parse_author(key: ParameterKey, row: &JsonBody) -> Result<Option<Definition>, Error> {
    // A file that was written by hand may use the field as a comment.
    let field = row.0.get(FIELD).filter(|field| field.is_object());
    let author = field
        .map(AuthorJson::deserialize)
        .transpose()
        .map_err(|error| Error::bad_request(format!("invalid {FIELD}: {error}")))?;
    let imported = author
        .map(from_json)
        .map(|author| ImportedAuthor { key, author });
    Ok(imported.map(|imported| Definition::Author(Box::new(imported))))
}

fn to_json(author: Author) -> Option<AuthorJson> {
    let (user, external) = match author {
        Author::Administrator => return None,
        Author::Internal(user) => (user, None),
        Author::External(author) => {
            let external = ExternalJson {
                backend: author.backend,
                address: author.address,
                tags: author.tags,
                rights: match author.rights {
                    ExternalRights::Remote => RightsJson::Remote,
                    ExternalRights::LookedUp => RightsJson::LookedUp,
                    ExternalRights::Scopes(scopes) => RightsJson::Scopes(scopes),
                },
            };
            (author.name, Some(external))
        }
    };
    Some(AuthorJson { user, external })
}

fn from_json(AuthorJson { user, external }: AuthorJson) -> Author {
    let Some(external) = external else {
        return Author::Internal(user);
    };
    Author::External(Box::new(ExternalAuthor {
        name: user,
        backend: external.backend,
        address: external.address,
        tags: external.tags,
        rights: match external.rights {
            RightsJson::Remote => ExternalRights::Remote,
            RightsJson::LookedUp => ExternalRights::LookedUp,
            RightsJson::Scopes(scopes) => ExternalRights::Scopes(scopes),
        },
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(author: Value) -> Result<Option<Definition>, Error> {
        let row = JsonBody([(FIELD.to_owned(), author)].into_iter().collect());
        parse_author(policy_key("v", "p"), &row)
    }

    #[test]
    fn every_kind_of_author_round_trips() {
        let scopes = ExternalRights::Scopes(vec!["read:v/q".into()]);
        let external = [ExternalRights::Remote, ExternalRights::LookedUp, scopes].map(|rights| {
            Author::External(Box::new(ExternalAuthor {
                name: "u".into(),
                backend: "ldap".into(),
                address: "::1".into(),
                tags: vec!["policymaker".into()],
                rights,
            }))
        });
        for author in external.into_iter().chain([Author::Internal("u".into())]) {
            let parsed = parse(json!(to_json(author.clone()))).unwrap();
            let key = policy_key("v", "p");
            let expected = Definition::Author(Box::new(ImportedAuthor { key, author }));
            assert_eq!(parsed, Some(expected));
        }
    }

    #[test]
    fn text_in_the_field_is_a_comment() {
        assert_eq!(parse(json!("operations team")).unwrap(), None);
    }

    #[test]
    fn malformed_author_is_refused_instead_of_ignored() {
        assert!(parse(json!({"name": "u"})).is_err());
        assert!(parse(json!({"user": "u", "external": {}})).is_err());
    }
}
