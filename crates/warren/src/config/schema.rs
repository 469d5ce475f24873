//! Lists the configuration keys by inspecting the `Deserialize` implementations of the sections.
//!
//! A field that is added to a section therefore gets its environment variable, its `_file` form and
//! its case-insensitive values without further code. Sections must not use `#[serde(flatten)]`,
//! which hides their fields.

use serde::de::value::MapDeserializer;
use serde::de::{self, DeserializeOwned, IntoDeserializer, Visitor};
use std::fmt::Display;

/// The prefix of the environment variables that override keys.
pub(super) const VARIABLE_PREFIX: &str = "WARREN_";

/// A key that has a value, as opposed to a section.
#[derive(Clone, Debug)]
pub(super) struct Key {
    /// The enclosing sections, outermost first.
    pub(super) sections: Vec<&'static str>,
    pub(super) field: &'static str,
    pub(super) kind: ValueKind,
}

/// The kind of value that a key expects, which decides how text is converted for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ValueKind {
    /// A string, or a type that parses strings itself.
    Text,
    /// A number, a boolean or a map, in TOML syntax.
    Literal,
    /// A list.
    List,
    /// One of these names.
    Enumeration(&'static [&'static str]),
}

impl Key {
    /// Returns the name as documented, such as `amqp.tls_listen`.
    pub(super) fn name(&self) -> String {
        [&self.sections[..], &[self.field]].concat().join(".")
    }

    /// Returns the variable that overrides the key, such as `WARREN_AMQP_TLS_LISTEN`.
    pub(super) fn variable(&self) -> String {
        VARIABLE_PREFIX.to_owned() + &self.name().replace('.', "_").to_ascii_uppercase()
    }
}

/// Returns all keys of the configuration `T`.
pub(super) fn keys<T: DeserializeOwned>() -> Vec<Key> {
    let mut keys = Vec::new();
    collect_keys::<T>(&mut Vec::new(), &mut keys);
    keys
}

fn collect_keys<T: DeserializeOwned>(path: &mut Vec<&'static str>, keys: &mut Vec<Key>) {
    match (T::deserialize(Probe { path }), path.split_last()) {
        (Err(Shape::Section(fields)), _) => {
            for field in fields {
                path.push(field);
                collect_keys::<T>(path, keys);
                path.pop();
            }
        }
        (Err(Shape::Value(kind)), Some((field, sections))) => keys.push(Key {
            sections: sections.to_vec(),
            field,
            kind,
        }),
        (Ok(_) | Err(Shape::Value(_)), _) => {}
    }
}

/// What a type asked the probe for. It travels as an error, which ends the deserialization.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
enum Shape {
    Section(&'static [&'static str]),
    Value(ValueKind),
}

impl de::Error for Shape {
    fn custom<T: Display>(_: T) -> Self {
        Self::Value(ValueKind::Text)
    }
}

/// A deserializer that follows `path` through nested structs and reports the shape at its end.
struct Probe<'a> {
    path: &'a [&'static str],
}

macro_rules! report {
    ($kind:ident: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
            Err(Shape::Value(ValueKind::$kind))
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Probe<'_> {
    type Error = Shape;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Shape> {
        let (field, path) = self.path.split_first().ok_or(Shape::Section(fields))?;
        let entry = (*field, Probe { path });
        visitor.visit_map(MapDeserializer::new(std::iter::once(entry)))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Shape> {
        Err(Shape::Value(ValueKind::Enumeration(variants)))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Shape> {
        visitor.visit_newtype_struct(self)
    }

    report!(Text: deserialize_any);
    report!(List: deserialize_seq);
    report!(Literal: deserialize_bool deserialize_f32 deserialize_f64 deserialize_map);
    report!(Literal: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    report!(Literal: deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

impl IntoDeserializer<'_, Shape> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
