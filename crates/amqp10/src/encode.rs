//! Encodes AMQP 1.0 values, each in its most compact format.

use crate::value::{DESCRIBED, Elements, Value};

const LIST: u8 = 0xc0;
const MAP: u8 = 0xc1;
const ARRAY: u8 = 0xe0;
/// Added to a format code with one-byte sizes, this gives the format with four-byte sizes.
const WIDE: u8 = 0x10;

/// Appends values to a buffer. Every value must be smaller than 4 GiB.
pub struct Encoder<'o> {
    out: &'o mut Vec<u8>,
    /// The number of values written.
    pub(crate) count: u32,
    /// Whether the values are elements of an array, which omit their format code.
    in_array: bool,
}

impl<'o> Encoder<'o> {
    /// Creates an encoder that appends to `out`.
    pub const fn new(out: &'o mut Vec<u8>) -> Self {
        Self {
            out,
            count: 0,
            in_array: false,
        }
    }

    /// Appends a value.
    pub fn value(&mut self, value: Value<'_>) -> &mut Self {
        match value {
            Value::Null => self.fixed(0x40, &[]),
            Value::Bool(true) => self.fixed(0x41, &[]),
            Value::Bool(false) => self.fixed(0x42, &[]),
            Value::Ubyte(n) => self.fixed(0x50, &[n]),
            Value::Ushort(n) => self.fixed(0x60, &n.to_be_bytes()),
            Value::Uint(0) => self.fixed(0x43, &[]),
            Value::Uint(n @ 1..=255) => self.fixed(0x52, &[n as u8]),
            Value::Uint(n) => self.fixed(0x70, &n.to_be_bytes()),
            Value::Ulong(0) => self.fixed(0x44, &[]),
            Value::Ulong(n @ 1..=255) => self.fixed(0x53, &[n as u8]),
            Value::Ulong(n) => self.fixed(0x80, &n.to_be_bytes()),
            Value::Byte(n) => self.fixed(0x51, &n.to_be_bytes()),
            Value::Short(n) => self.fixed(0x61, &n.to_be_bytes()),
            Value::Int(n @ -128..=127) => self.fixed(0x54, &[n as u8]),
            Value::Int(n) => self.fixed(0x71, &n.to_be_bytes()),
            Value::Long(n @ -128..=127) => self.fixed(0x55, &[n as u8]),
            Value::Long(n) => self.fixed(0x81, &n.to_be_bytes()),
            Value::Float(n) => self.fixed(0x72, &n.to_be_bytes()),
            Value::Double(n) => self.fixed(0x82, &n.to_be_bytes()),
            Value::Decimal(bytes) => match bytes.len() {
                4 => self.fixed(0x74, bytes),
                8 => self.fixed(0x84, bytes),
                16 => self.fixed(0x94, bytes),
                _ => self.sized(0xa0, bytes),
            },
            Value::Char(n) => self.fixed(0x73, &n.to_be_bytes()),
            Value::Timestamp(ms) => self.fixed(0x83, &ms.to_be_bytes()),
            Value::Uuid(bytes) => self.fixed(0x98, &bytes),
            Value::Binary(bytes) => self.sized(0xa0, bytes),
            Value::String(bytes) => self.sized(0xa1, bytes),
            Value::Symbol(bytes) => self.sized(0xa3, bytes),
            Value::List(elements) => self.copy(LIST, elements),
            Value::Map(elements) => self.copy(MAP, elements),
            Value::Array(elements) => self.copy(ARRAY, elements),
            Value::Described(described) => {
                self.descriptor(described.descriptor())
                    .value(described.value());
            }
        }
        self
    }

    /// Appends a string.
    pub fn string(&mut self, text: &str) -> &mut Self {
        self.value(Value::String(text.as_bytes()))
    }

    /// Appends a symbol.
    pub fn symbol(&mut self, name: &str) -> &mut Self {
        self.value(Value::Symbol(name.as_bytes()))
    }

    /// Appends bytes that are already encoded. They count as one value.
    pub fn raw(&mut self, encoded: &[u8]) -> &mut Self {
        self.count += 1;
        self.out.extend_from_slice(encoded);
        self
    }

    /// Appends a descriptor, which applies to the next value.
    pub fn descriptor(&mut self, descriptor: Value<'_>) -> &mut Self {
        self.out.push(DESCRIBED);
        Encoder::new(self.out).value(descriptor);
        self
    }

    /// Appends a list of the values that `fill` writes.
    pub fn list(&mut self, fill: impl FnOnce(&mut Encoder<'_>)) {
        self.compound(LIST, fill);
    }

    /// Appends a list of fields, omitting trailing nulls.
    pub fn fields(&mut self, fields: &[Value<'_>]) {
        let last = fields.iter().rposition(|field| *field != Value::Null);
        self.list(|list| {
            for field in &fields[..last.map_or(0, |last| last + 1)] {
                list.value(*field);
            }
        });
    }

    /// Appends a map of the alternating keys and values that `fill` writes.
    pub fn map(&mut self, fill: impl FnOnce(&mut Encoder<'_>)) {
        self.compound(MAP, fill);
    }

    /// Appends an array of strings.
    pub fn string_array<'s>(&mut self, strings: impl Iterator<Item = &'s [u8]>) {
        self.array(0xa1, |array| {
            strings.for_each(|string| array.sized(0xa1, string));
        });
    }

    /// Appends an array of symbols.
    pub fn symbol_array<'s>(&mut self, symbols: impl Iterator<Item = &'s [u8]>) {
        self.array(0xa3, |array| {
            symbols.for_each(|symbol| array.sized(0xa3, symbol));
        });
    }

    /// Appends an array of symbols that have at most 255 bytes each.
    pub(crate) fn short_symbol_array<'s>(&mut self, symbols: impl Iterator<Item = &'s [u8]>) {
        self.compound(ARRAY, |array| {
            array.out.push(0xa3);
            for symbol in symbols {
                array.out.push(symbol.len() as u8);
                array.raw(symbol);
            }
        });
    }

    /// Appends an array with one map for each item.
    pub fn map_array<T>(
        &mut self,
        items: impl Iterator<Item = T>,
        fill: impl Fn(T, &mut Encoder<'_>),
    ) {
        self.array(MAP, |array| {
            items.for_each(|item| array.map(|map| fill(item, map)));
        });
    }

    fn array(&mut self, element_format: u8, fill: impl FnOnce(&mut Encoder<'_>)) {
        self.compound(ARRAY, |array| {
            array.out.push(element_format | WIDE);
            array.in_array = true;
            fill(array);
        });
    }

    fn copy(&mut self, format: u8, elements: Elements<'_>) {
        self.compound(format, |contents| {
            if format == ARRAY && elements.constructor_len == 0 {
                contents.out.push(0x40);
            }
            contents.out.extend_from_slice(elements.bytes);
            contents.count = elements.count;
        });
    }

    /// Writes the contents after room for the short prefix, and moves them if they need the wide one.
    fn compound(&mut self, format: u8, fill: impl FnOnce(&mut Encoder<'_>)) {
        let room = self.out.len()..self.out.len() + 3;
        self.out.extend_from_slice(&[0; 3]);
        let mut contents = Encoder::new(self.out);
        fill(&mut contents);
        let count = contents.count;
        let len = self.out.len() - room.end;
        self.count += 1;
        if !self.in_array
            && let (Ok(size), Ok(count)) = (u8::try_from(len + 1), u8::try_from(count))
        {
            self.out[room].copy_from_slice(&[format, size, count]);
            return;
        }
        let prefix = (!self.in_array).then_some(format | WIDE).into_iter();
        let prefix = prefix.chain((len as u32 + 4).to_be_bytes());
        self.out.splice(room, prefix.chain(count.to_be_bytes()));
    }

    fn sized(&mut self, format: u8, bytes: &[u8]) {
        match u8::try_from(bytes.len()) {
            Ok(len) if !self.in_array => self.fixed(format, &[len]),
            _ => self.fixed(format | WIDE, &(bytes.len() as u32).to_be_bytes()),
        }
        self.out.extend_from_slice(bytes);
    }

    fn fixed(&mut self, format: u8, bytes: &[u8]) {
        self.count += 1;
        if !self.in_array {
            self.out.push(format);
        }
        self.out.extend_from_slice(bytes);
    }
}
