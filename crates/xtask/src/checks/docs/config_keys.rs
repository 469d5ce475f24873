//! Lists the server's configuration keys from the structs that deserialize them.
//!
//! xtask must not depend on the server, so this reads its source code. It relies on rustfmt's
//! layout: one field per line, and a struct's closing brace at the start of a line.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

/// The struct for the whole configuration file.
const ROOT: &str = "ConfigFile";

struct Field<'a> {
    key: &'a str,
    type_name: &'a str,
    is_flattened: bool,
}

type Structs<'a> = BTreeMap<&'a str, Vec<Field<'a>>>;

/// Returns the keys defined in `source` that `page` does not mention as `` `section.key` ``.
pub fn undocumented(source: &str, page: &str) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    collect_keys(&parse_structs(source), ROOT, "", &mut keys);
    ensure!(
        !keys.is_empty(),
        "found no configuration keys: struct {ROOT} has been moved or renamed"
    );
    keys.retain(|key| !page.contains(&format!("`{key}`")));
    Ok(keys)
}

fn collect_keys(structs: &Structs<'_>, name: &str, prefix: &str, keys: &mut Vec<String>) {
    for field in structs.get(name).into_iter().flatten() {
        let key = format!("{prefix}{}", field.key);
        if field.is_flattened {
            collect_keys(structs, field.type_name, prefix, keys);
        } else if structs.contains_key(field.type_name) {
            collect_keys(structs, field.type_name, &format!("{key}."), keys);
        } else {
            keys.push(key);
        }
    }
}

/// Returns the fields of every top-level struct that derives `Deserialize`.
fn parse_structs(source: &str) -> Structs<'_> {
    let mut structs = Structs::new();
    let mut lines = source.lines();
    let mut derives_deserialize = false;
    while let Some(line) = lines.next() {
        if line.starts_with("#[derive(") {
            derives_deserialize = line.contains("Deserialize");
        }
        let header = without_visibility(line).strip_prefix("struct ");
        if let Some(name) = header.and_then(|rest| rest.strip_suffix(" {"))
            && std::mem::take(&mut derives_deserialize)
        {
            let body = lines.by_ref().take_while(|line| *line != "}");
            structs.insert(name, parse_fields(body));
        }
    }
    structs
}

fn parse_fields<'a>(body: impl Iterator<Item = &'a str>) -> Vec<Field<'a>> {
    let mut fields = Vec::new();
    let mut options: Vec<&str> = Vec::new();
    for line in body.map(str::trim).filter(|line| !line.starts_with("//")) {
        let field = without_visibility(line).split_once(": ");
        let Some((name, type_name)) = field.filter(|_| !line.starts_with('#')) else {
            options.extend(line.split(['(', ',', ')']).map(str::trim));
            continue;
        };
        let type_name = type_name.trim_end_matches([',', '>']);
        let type_name = type_name.trim_start_matches("Option<");
        let renamed = options
            .iter()
            .find_map(|option| option.strip_prefix("rename = "));
        if !options.contains(&"skip") {
            fields.push(Field {
                key: renamed.map_or(name, |quoted| quoted.trim_matches('"')),
                type_name: type_name.rsplit("::").next().unwrap_or(type_name),
                is_flattened: options.contains(&"flatten"),
            });
        }
        options.clear();
    }
    fields
}

fn without_visibility(line: &str) -> &str {
    ["pub ", "pub(crate) ", "pub(super) "]
        .iter()
        .find_map(|prefix| line.strip_prefix(prefix))
        .unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = r#"
#[derive(Deserialize)]
pub struct ConfigFile {
    /// Example: a comment.
    pub node: NodeSection,
    pub tls: Option<tls::TlsSection>,
    #[serde(skip)]
    pub is_empty: bool,
}
#[derive(Debug, Deserialize)]
pub struct NodeSection {
    pub name: String,
    #[serde(default, rename = "type")]
    pub kind: String,
}
#[derive(Deserialize)]
pub(crate) struct TlsSection {
    ca: Option<PathBuf>,
}
"#;

    #[test]
    fn keys_missing_from_the_page_are_reported() -> Result<()> {
        let missing = undocumented(SOURCE, "`node.name` and `tls.ca_file`")?;
        assert_eq!(missing, ["node.type", "tls.ca"]);
        Ok(())
    }

    #[test]
    fn missing_root_struct_is_an_error() {
        assert!(undocumented(&SOURCE.replace(ROOT, "Renamed"), "").is_err());
    }
}
