//! Changes single fields of a message, for shovels and federation. Sections without a change keep
//! their bytes.

use crate::encode::Encoder;
use crate::from_amqp091::{text, write_bare_properties};
use crate::names::{self, property};
use crate::native::{NativeSections, kept_sections};
use crate::sections::{SectionKind, Sections};
use crate::value::{DecodeError, Elements, Value};
use warren_amqp091::Properties;
use warren_model::message::Native;

/// The number of fields that the standard defines for the properties section.
const PROPERTY_FIELDS: usize = 13;

/// New values for parts of a message. Null removes a value.
#[derive(Debug, Default)]
pub struct Amendment<'a> {
    /// Message annotations, by key.
    pub annotations: Vec<(&'a [u8], Value<'a>)>,
    /// Fields of the properties section, by position.
    pub properties: Vec<(usize, Value<'a>)>,
    /// Application properties, by key.
    pub application_properties: Vec<(&'a [u8], Value<'a>)>,
}

impl Amendment<'_> {
    /// Returns the changed message, without delivery annotations.
    ///
    /// # Errors
    /// Fails if the bytes are not a message.
    pub fn apply(&self, message: &[u8]) -> Result<Vec<u8>, DecodeError> {
        let sections = Sections::parse(message)?;
        let (head, body) = message.split_at(message.len() - sections.body.encoded.len());
        let mut out = Vec::new();
        if let Some(header) = sections.header {
            Encoder::new(&mut out)
                .descriptor(SectionKind::Header.descriptor())
                .value(Value::List(header));
        }
        out.extend(self.apply_to_head(kept_sections(head)?).concat());
        out.extend_from_slice(body);
        Ok(out)
    }

    fn apply_to_head(&self, old: [&[u8]; 3]) -> [Vec<u8>; 3] {
        let mut new = old.map(<[u8]>::to_vec);
        let old = old.map(Sections::head_of);
        if !self.annotations.is_empty() {
            let kind = SectionKind::MessageAnnotations;
            new[0] = merge(kind, old[0].annotations, &self.annotations, Value::Symbol);
        }
        if !self.properties.is_empty() {
            let mut fields: [_; PROPERTY_FIELDS] = old[1].properties.fields();
            for (position, value) in &self.properties {
                if let Some(field) = fields.get_mut(*position) {
                    *field = *value;
                }
            }
            new[1].clear();
            Encoder::new(&mut new[1])
                .descriptor(SectionKind::Properties.descriptor())
                .fields(&fields);
        }
        if !self.application_properties.is_empty() {
            let (kind, changes) = (
                SectionKind::ApplicationProperties,
                &self.application_properties,
            );
            new[2] = merge(kind, old[2].application_properties, changes, Value::String);
        }
        new
    }
}

/// Encodes a section with the entries of `old` and `changes`.
fn merge<'a>(
    kind: SectionKind,
    old: Elements<'_>,
    changes: &[(&'a [u8], Value<'a>)],
    to_key: fn(&'a [u8]) -> Value<'a>,
) -> Vec<u8> {
    let mut out = Vec::new();
    Encoder::new(&mut out)
        .descriptor(kind.descriptor())
        .map(|map| {
            for (key, value) in old.pairs() {
                if changes.iter().all(|(name, _)| key.as_text() != Some(name)) {
                    map.value(key).value(value);
                }
            }
            for (name, value) in changes.iter().filter(|(_, value)| *value != Value::Null) {
                map.value(to_key(name)).value(*value);
            }
        });
    out
}

/// Returns the native part for a message whose AMQP 0-9-1 properties change from `old` to `new`, so
/// that consumers of both protocols see the change. Returns `None` if the part can stay.
///
/// The header section and added `x-` headers need no change, because each delivery derives them.
#[must_use]
pub fn align_native(
    native: Native<'_>,
    old: &Properties<'_>,
    new: &Properties<'_>,
) -> Option<Vec<u8>> {
    let native = NativeSections::decode(native)?;
    let encoded = [old, new].map(|properties| {
        let mut out = Vec::new();
        write_bare_properties(
            &Properties {
                headers: None,
                ..*properties
            },
            &mut out,
        );
        out
    });
    let [before, after]: [[_; property::FIELDS]; 2] = encoded
        .each_ref()
        .map(|section| Sections::head_of(section).properties.fields());
    let changed = after
        .into_iter()
        .enumerate()
        .filter(|(at, value)| before[*at] != *value);
    let mut amendment = Amendment {
        properties: changed.collect(),
        ..Amendment::default()
    };
    let has_cc = |properties: &Properties<'_>| {
        properties
            .headers
            .is_some_and(|headers| headers.get("CC").is_some())
    };
    if has_cc(old) && !has_cc(new) {
        amendment.annotations.push((names::CC, Value::Null));
    }
    if old.kind != new.kind {
        let kind = new.kind.map(|kind| text(kind.as_bytes()));
        amendment
            .annotations
            .push((names::BASIC_TYPE, kind.unwrap_or_default()));
    }
    if amendment.properties.is_empty() && amendment.annotations.is_empty() {
        return None;
    }
    native.replace_head(|head| amendment.apply_to_head(head))
}
