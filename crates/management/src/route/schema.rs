//! Builds the OpenAPI 3.0 schemas of bodies and parameters.
//!
//! The schema of one of Warren's own responses is derived from its type, with [`typed`]. Requests
//! and RabbitMQ's objects have no types, so they are described with [`object`]. A black-box test
//! compares real responses with their schemas, and fails on a field that is not described.

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

const COMPONENTS: &str = "#/components/schemas/";

/// Builds a schema. Routes hold these, so that only a request for the document builds any.
pub(crate) type SchemaFn = fn() -> Schema;

/// A schema, together with the named schemas that it refers to.
pub(crate) struct Schema {
    json: Value,
    components: Map<String, Value>,
}

/// Returns the schema of a response type.
pub(crate) fn typed<T: JsonSchema>() -> Schema {
    let mut generator = SchemaSettings::openapi3().for_serialize().into_generator();
    Schema {
        json: generator.subschema_for::<T>().to_value(),
        components: generator.take_definitions(true),
    }
}

/// Like [`typed`], but requires no field. The `columns` parameter may omit any field of a row.
pub(crate) fn row<T: JsonSchema>() -> Schema {
    let mut schema = typed::<T>();
    if let Some(Value::Object(definition)) = schema.components.get_mut(&*T::schema_name()) {
        definition.shift_remove("required");
    }
    schema
}

pub(crate) fn any() -> Schema {
    Schema::new(json!({}))
}

pub(crate) fn text() -> Schema {
    any().with("type", "string")
}

pub(crate) fn boolean() -> Schema {
    any().with("type", "boolean")
}

pub(crate) fn number() -> Schema {
    any().with("type", "number")
}

pub(crate) fn integer() -> Schema {
    any().with("type", "integer")
}

pub(crate) fn int64() -> Schema {
    integer().with("format", "int64")
}

pub(crate) fn count() -> Schema {
    integer().with("minimum", 0)
}

pub(crate) fn range(min: u64, max: u64) -> Schema {
    integer().with("minimum", min).with("maximum", max)
}

pub(crate) fn pattern() -> Schema {
    text().with("format", "regex")
}

/// One of the given strings.
pub(crate) fn choice(values: &[&str]) -> Schema {
    text().with("enum", values)
}

/// A boolean in a request, which may also be given as a string.
pub(crate) fn flag() -> Schema {
    either(boolean(), choice(&["true", "false"]))
}

/// An object whose fields are added with [`Schema::field`].
pub(crate) fn object() -> Schema {
    any().with("type", "object")
}

/// An object with arbitrary fields, such as an AMQP field table.
pub(crate) fn table() -> Schema {
    object().with("additionalProperties", true)
}

/// An object whose keys are names.
pub(crate) fn map(values: Schema) -> Schema {
    values.wrap(|values| json!({"type": "object", "additionalProperties": values}))
}

pub(crate) fn array(items: Schema) -> Schema {
    items.wrap(|items| json!({"type": "array", "items": items}))
}

pub(crate) fn either(mut first: Schema, second: Schema) -> Schema {
    let second = second.register(&mut first.components);
    first.wrap(|first| json!({"oneOf": [first, second]}))
}

impl Schema {
    fn new(json: Value) -> Self {
        let components = Map::new();
        Self { json, components }
    }

    fn wrap(self, outer: impl FnOnce(Value) -> Value) -> Self {
        let json = outer(self.json);
        Self { json, ..self }
    }

    /// Sets a keyword, such as `description`. OpenAPI ignores it on a named schema.
    pub(crate) fn with(mut self, keyword: &str, value: impl Into<Value>) -> Self {
        self.json[keyword] = value.into();
        self
    }

    pub(crate) fn nullable(self) -> Self {
        self.with("nullable", true)
    }

    /// Adds a field for each of the space-separated `names`.
    pub(crate) fn field(mut self, names: &str, schema: Self) -> Self {
        let schema = schema.register(&mut self.components);
        for name in names.split_whitespace() {
            self.json["properties"][name] = schema.clone();
        }
        self
    }

    /// Adds a field with a description, for one that RabbitMQ's documentation does not explain.
    pub(crate) fn explained(self, name: &str, schema: Self, description: &str) -> Self {
        self.field(name, schema.with("description", description))
    }

    /// Adds the fields of another object, without requiring them.
    pub(crate) fn flatten(mut self, mut other: Self) -> Self {
        let fields = other.definition()["properties"].as_object().cloned();
        for (name, schema) in fields.unwrap_or_default() {
            self.json["properties"][name] = schema;
        }
        if let Some(name) = other.name().map(str::to_owned) {
            other.components.shift_remove(&name);
        }
        self.components.extend(other.components);
        self
    }

    /// Marks the space-separated `names` as always present.
    pub(crate) fn required(self, names: &str) -> Self {
        self.with("required", Value::from_iter(names.split_whitespace()))
    }

    /// Moves the schema to the document's components, and returns a reference to it.
    pub(crate) fn named(mut self, name: &str) -> Self {
        let reference = json!({"$ref": format!("{COMPONENTS}{name}")});
        let definition = std::mem::replace(&mut self.json, reference);
        self.components.insert(name.to_owned(), definition);
        self
    }

    /// Returns the name of the component that this schema refers to.
    pub(crate) fn name(&self) -> Option<&str> {
        self.json["$ref"].as_str()?.strip_prefix(COMPONENTS)
    }

    pub(crate) fn requires_fields(&self) -> bool {
        self.definition().get("required").is_some()
    }

    fn definition(&self) -> &Value {
        let named = self.name().and_then(|name| self.components.get(name));
        named.unwrap_or(&self.json)
    }

    /// Adds the named schemas to `components`, and returns the schema as JSON.
    pub(crate) fn register(self, components: &mut Map<String, Value>) -> Value {
        for (name, definition) in self.components {
            let earlier = components.get(&name);
            debug_assert!(
                earlier.is_none_or(|earlier| *earlier == definition),
                "two schemas are named {name}"
            );
            components.insert(name, definition);
        }
        self.json
    }
}
