//! Writes YAML. Every string value is quoted, so that none is read back as another type.

use serde::Serialize;

use crate::failure::Failure;

/// Returns the text of a YAML file.
pub(crate) fn format(value: &impl Serialize) -> Result<String, Failure> {
    let options = serde_saphyr::ser_options! { quote_all: true, compact_list_indent: false };
    serde_saphyr::to_string_with_options(value, options)
        .map_err(|error| Failure::Output(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use warren_definitions_syntax::Syntax;

    #[test]
    fn entries_are_written_in_block_style() {
        let definitions = json!({"queues": [{"arguments": {"x-expires": 5}, "name": "a"}]});
        let expected = "queues:\n  - arguments:\n      x-expires: 5\n    name: 'a'\n";
        assert_eq!(format(&definitions).ok().as_deref(), Some(expected));
    }

    #[test]
    fn awkward_values_are_read_back_unchanged() {
        let long = "k".repeat(2000);
        let texts = [
            "",
            "#",
            "*.a",
            "007",
            "no",
            "null",
            "<<",
            "infinity",
            " it's \\ ",
            "a: b\n",
            "\u{0}\u{85}\u{feff}é😀",
        ];
        let mut arguments = json!({
            "lists": [[], [[1, -2], {}], {"a": null}],
            "numbers": [0.5, 1e300, u64::MAX, i64::MIN],
        });
        for text in texts.into_iter().chain([long.as_str()]) {
            arguments[text] = text.into();
            arguments[format!("{text}.")] = json!({text: [text]});
        }
        let definitions = json!({"queues": [{"arguments": arguments}], "users": []});
        let text = format(&definitions).expect("all keys are strings");
        assert_eq!(Syntax::Yaml.parse(&text).ok(), Some(definitions), "{text}");
    }
}
