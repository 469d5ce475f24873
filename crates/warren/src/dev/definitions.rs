//! Reads the file of `--definitions`, and completes it as an import through the HTTP API would.

use super::error::DevError;
use super::login::{ALL_NAMES, Login};
use serde_json::{Map, Value, json};
use std::path::Path;
use warren_definitions::routing_tests;
use warren_definitions_syntax::Syntax;
use warren_management::DefinitionsFile;

/// The lists whose entries have no `vhost` in the export of one virtual host.
const TOPOLOGY: [&str; 3] = ["exchanges", "queues", "bindings"];
/// The lists whose entries name their original virtual host even in such an export.
const SETTINGS: [&str; 2] = ["policies", "parameters"];

type Lists = Map<String, Value>;

/// Reads a file in JSON or YAML. Its entries are checked by the import.
pub(super) fn read(path: &Path, login: &Login) -> Result<DefinitionsFile, DevError> {
    let mut lists = parse(path)?;
    // Only `warrenctl` runs these, and the import would report them as unsupported.
    lists.shift_remove(routing_tests::LIST);
    if describes_one_vhost(&lists) {
        move_to_vhost(&mut lists, &login.vhost);
    }
    grant_listed_vhosts(&mut lists, &login.user);
    let json = Value::Object(lists).to_string();
    Ok(DefinitionsFile::parse(path.display().to_string(), &json)?)
}

fn parse(path: &Path) -> Result<Lists, DevError> {
    let text = warren_text::read_file_up_to(path, DefinitionsFile::BYTES_MAX);
    let text = text.map_err(|source| DevError::ReadDefinitions {
        path: path.to_owned(),
        source,
    })?;
    let syntax = Syntax::detect(path, &text);
    let text = syntax.without_empty_documents(text);
    match syntax.parse(&text) {
        Ok(Value::Object(lists)) => match syntax.check_unique_keys(&text) {
            Ok(()) => Ok(lists),
            Err(source) => Err(DevError::RepeatedKey {
                path: path.to_owned(),
                source,
            }),
        },
        Ok(_) => Err(DevError::NoDefinitions(path.to_owned())),
        Err(source) => Err(DevError::DefinitionsSyntax {
            path: path.to_owned(),
            source,
        }),
    }
}

/// Whether the file leaves the virtual host to the importer, as an export of one virtual host and a
/// file for `warrenctl definitions apply` do.
fn describes_one_vhost(lists: &Lists) -> bool {
    let mut topology = TOPOLOGY.iter().flat_map(|list| entries(lists, list));
    entries(lists, "vhosts").is_empty() && topology.all(|entry| entry.get("vhost").is_none())
}

fn move_to_vhost(lists: &mut Lists, vhost: &str) {
    for list in TOPOLOGY.into_iter().chain(SETTINGS) {
        let entries = lists.get_mut(list).and_then(Value::as_array_mut);
        for entry in entries
            .into_iter()
            .flatten()
            .filter_map(Value::as_object_mut)
        {
            entry.insert("vhost".to_owned(), vhost.into());
        }
    }
}

/// Gives `user` full permissions in each listed virtual host for which the file gives it none.
fn grant_listed_vhosts(lists: &mut Lists, user: &str) {
    let is_granted = |vhost: &str| {
        let mut permissions = entries(lists, "permissions").iter();
        permissions.any(|entry| entry["user"] == user && entry["vhost"] == vhost)
    };
    let vhosts = entries(lists, "vhosts")
        .iter()
        .filter_map(|vhost| vhost["name"].as_str());
    let grant = |vhost: &str| json!({"user": user, "vhost": vhost, "configure": ALL_NAMES, "write": ALL_NAMES, "read": ALL_NAMES});
    let grants: Vec<Value> = vhosts
        .filter(|vhost| !is_granted(vhost))
        .map(grant)
        .collect();
    // An added list would let any file pass for a definitions file.
    if grants.is_empty() {
        return;
    }
    match lists.entry("permissions").or_insert(Value::Null) {
        Value::Array(permissions) => permissions.extend(grants),
        absent @ Value::Null => *absent = grants.into(),
        // The import refuses these.
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => {}
    }
}

fn entries<'a>(lists: &'a Lists, list: &str) -> &'a [Value] {
    let entries = lists.get(list).and_then(Value::as_array);
    entries.map(Vec::as_slice).unwrap_or_default()
}
