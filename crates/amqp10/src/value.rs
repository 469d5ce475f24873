//! Decodes AMQP 1.0 values without copying them.
//!
//! [`Value::decode`] validates a value at every depth. A list, map or array then only wraps its
//! encoded elements, which [`Elements`] decodes on demand.

/// Maximum nesting depth of compound and described values. It bounds the stack usage of recursive
/// traversals.
pub const MAX_NESTING: usize = 32;

/// The number of zero-width array elements that [`Elements::iter_bounded`] yields.
const MAX_ZERO_WIDTH_ELEMENTS: usize = 16;

/// The format codes of the values that have no payload.
const ZERO_WIDTH: std::ops::RangeInclusive<u8> = 0x40..=0x45;

/// The format code that introduces a descriptor.
pub(crate) const DESCRIBED: u8 = 0x00;

/// The reason why bytes are not a valid value or message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// A value extends past the end of the input.
    #[error("truncated value")]
    Truncated,
    /// The format code is not defined.
    #[error("unknown format code {0:#04x}")]
    UnknownFormat(u8),
    /// Values are nested deeper than [`MAX_NESTING`].
    #[error("values are nested too deeply")]
    NestingTooDeep,
    /// A compound value's count disagrees with its size, or a map has a key without a value.
    #[error("element count does not match the contents")]
    CountMismatch,
    /// A section is unknown, out of order, or holds a value of the wrong type.
    #[error("invalid message section")]
    InvalidSection,
    /// A message has no body section.
    #[error("message has no body")]
    MissingBody,
    /// The sections before a message's body are too large, or the body has too many sections.
    #[error("message has too much metadata")]
    ExcessiveMetadata,
    /// A mandatory field is null, or a field has the wrong type.
    #[error("{field} is missing or has the wrong type")]
    InvalidField {
        /// The field and its composite type, such as `attach.handle`.
        field: &'static str,
    },
}

/// An AMQP 1.0 value. Strings and symbols are not checked for their character encoding.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub enum Value<'a> {
    /// No value.
    #[default]
    Null,
    /// A boolean.
    Bool(bool),
    /// Unsigned 8-bit.
    Ubyte(u8),
    /// Unsigned 16-bit.
    Ushort(u16),
    /// Unsigned 32-bit.
    Uint(u32),
    /// Unsigned 64-bit.
    Ulong(u64),
    /// Signed 8-bit.
    Byte(i8),
    /// Signed 16-bit.
    Short(i16),
    /// Signed 32-bit.
    Int(i32),
    /// Signed 64-bit.
    Long(i64),
    /// IEEE 754 single.
    Float(f32),
    /// IEEE 754 double.
    Double(f64),
    /// An IEEE 754 decimal of 4, 8 or 16 bytes.
    Decimal(&'a [u8]),
    /// A Unicode code point.
    Char(u32),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    /// A UUID.
    Uuid([u8; 16]),
    /// Bytes.
    Binary(&'a [u8]),
    /// UTF-8 text.
    String(&'a [u8]),
    /// An ASCII name.
    Symbol(&'a [u8]),
    /// Values of any types.
    List(Elements<'a>),
    /// Alternating keys and values; see [`Elements::pairs`].
    Map(Elements<'a>),
    /// Values of one type. Iteration skips a descriptor of the elements.
    Array(Elements<'a>),
    /// A value with a descriptor.
    Described(Described<'a>),
}

/// The encoded elements of a list, map or array.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Elements<'a> {
    pub(crate) count: u32,
    /// The length of the constructor that all elements of an array share, at the start of `bytes`.
    /// Its last byte is their format code.
    pub(crate) constructor_len: u32,
    pub(crate) bytes: &'a [u8],
}

/// A descriptor and the value that it describes, both encoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Described<'a> {
    descriptor: &'a [u8],
    value: &'a [u8],
}

impl<'a> Value<'a> {
    /// Decodes the value at the start of `input`, and returns it with the remaining bytes.
    ///
    /// # Errors
    /// Fails if the value or anything nested in it is malformed.
    pub fn decode(input: &'a [u8]) -> Result<(Self, &'a [u8]), DecodeError> {
        Self::decode_at(input, 0, EmptyArrays::Lenient)
    }

    /// Like [`Self::decode`], for the value of a message section.
    pub(crate) fn decode_in_section(input: &'a [u8]) -> Result<(Self, &'a [u8]), DecodeError> {
        Self::decode_at(input, 1, EmptyArrays::Strict)
    }

    fn decode_at(
        input: &'a [u8],
        depth: usize,
        empty_arrays: EmptyArrays,
    ) -> Result<(Self, &'a [u8]), DecodeError> {
        Reader(input).validate(None, depth, empty_arrays)?;
        let mut reader = Reader(input);
        Ok((reader.value()?, reader.0))
    }

    /// Decodes a value that was validated or encoded earlier.
    pub(crate) fn decode_trusted(encoded: &'a [u8]) -> Self {
        Reader(encoded).value().unwrap_or_default()
    }

    /// Returns the bytes of a string or symbol.
    #[must_use]
    pub const fn as_text(&self) -> Option<&'a [u8]> {
        if let Self::String(text) | Self::Symbol(text) = self {
            Some(text)
        } else {
            None
        }
    }

    /// Returns the text of a string or symbol, if it is valid UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&'a str> {
        str::from_utf8(self.as_text()?).ok()
    }

    /// Returns the number in a value of any integer type.
    #[must_use]
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the standard fixes the types"
    )]
    pub fn as_integer(&self) -> Option<i128> {
        Some(match *self {
            Self::Ubyte(n) => n.into(),
            Self::Ushort(n) => n.into(),
            Self::Uint(n) => n.into(),
            Self::Ulong(n) => n.into(),
            Self::Byte(n) => n.into(),
            Self::Short(n) => n.into(),
            Self::Int(n) => n.into(),
            Self::Long(n) => n.into(),
            _ => return None,
        })
    }

    /// Returns an upper bound for the bytes that an iterator scans to pass this value. Only
    /// described values and array constructors lack a size prefix.
    pub(crate) const fn scanned_len(&self) -> usize {
        if let Self::Described(described) = self {
            described.descriptor.len() + described.value.len()
        } else if let Self::Array(elements) = self {
            elements.constructor_len as usize
        } else {
            0
        }
    }

    /// Returns whether this is the numeric or the symbolic form of a descriptor.
    pub(crate) fn is_descriptor(&self, code: u64, symbol: &str) -> bool {
        matches!(self, Self::Ulong(n) if *n == code) || self.as_text() == Some(symbol.as_bytes())
    }
}

impl<'a> Elements<'a> {
    /// Iterates the elements. An array of nulls can have billions of elements in ten bytes, so a
    /// caller that iterates an untrusted array must bound its work or use [`Self::iter_bounded`].
    pub fn iter(self) -> impl Iterator<Item = Value<'a>> {
        let format = self.format();
        let mut reader = Reader(&self.bytes[self.constructor_len as usize..]);
        (0..self.count).map_while(move |_| reader.element(format).ok())
    }

    /// Iterates the elements in time linear in their encoded size, by cutting an array of
    /// zero-width elements short.
    pub fn iter_bounded(self) -> impl Iterator<Item = Value<'a>> {
        self.iter().take(if self.is_zero_width() {
            MAX_ZERO_WIDTH_ELEMENTS
        } else {
            self.len()
        })
    }

    /// Returns the number of elements. A map has two for each entry.
    #[must_use]
    pub const fn len(self) -> usize {
        self.count as usize
    }

    /// Returns whether there are no elements.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.count == 0
    }

    /// Returns the number of bytes that the elements occupy.
    #[must_use]
    pub const fn encoded_len(self) -> usize {
        self.bytes.len()
    }

    /// Iterates the keys and values of a map.
    pub fn pairs(self) -> impl Iterator<Item = (Value<'a>, Value<'a>)> {
        let mut elements = self.iter();
        std::iter::from_fn(move || elements.next().zip(elements.next()))
    }

    /// Returns the first `N` fields of a list. Omitted trailing fields are null.
    #[must_use]
    pub fn fields<const N: usize>(self) -> [Value<'a>; N] {
        let mut elements = self.iter();
        std::array::from_fn(|_| elements.next().unwrap_or_default())
    }

    /// Returns the first value of a map whose key is the string or symbol `key`.
    #[must_use]
    pub fn get(self, key: &[u8]) -> Option<Value<'a>> {
        self.pairs()
            .find(|(name, _)| name.as_text() == Some(key))
            .map(|(_, value)| value)
    }

    /// Returns the format code of an array's elements.
    fn format(self) -> Option<u8> {
        self.bytes[..self.constructor_len as usize].last().copied()
    }

    /// Returns whether the elements occupy no bytes, so that the input does not bound their count.
    fn is_zero_width(self) -> bool {
        self.format()
            .is_some_and(|format| ZERO_WIDTH.contains(&format))
    }
}

impl<'a> Described<'a> {
    /// Returns the descriptor, normally a code or a symbol.
    #[must_use]
    pub fn descriptor(&self) -> Value<'a> {
        Value::decode_trusted(self.descriptor)
    }

    /// Returns the described value.
    #[must_use]
    pub fn value(&self) -> Value<'a> {
        Value::decode_trusted(self.value)
    }
}

/// The contents that an array without elements may have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EmptyArrays {
    /// Any bytes, because some encoders omit the constructor.
    Lenient,
    /// Exactly one constructor. A message is forwarded unchanged, and some clients ignore an array's
    /// size. They would read other contents as further fields, such as an unchecked `user-id`.
    Strict,
}

/// Reads values from the front of a slice. Only validation looks inside lists, maps and arrays.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Advances past one value, and checks it at every depth in a single pass. `format` is the format
    /// code of an array's element.
    #[inline]
    fn validate(
        &mut self,
        format: Option<u8>,
        depth: usize,
        empty_arrays: EmptyArrays,
    ) -> Result<(), DecodeError> {
        #[cfg(test)]
        tests::VALIDATED.set(tests::VALIDATED.get() + 1);
        if depth > MAX_NESTING {
            return Err(DecodeError::NestingTooDeep);
        }
        match format.map_or_else(|| self.u8(), Ok)? {
            format @ (DESCRIBED | 0xc0..) => self.validate_nested(format, depth + 1, empty_arrays),
            format => self.skip_payload(format),
        }
    }

    /// Checks the contents of a described or compound value. The recursion is kept here so that the
    /// loop over simple elements needs no calls.
    #[inline(never)]
    fn validate_nested(
        &mut self,
        format: u8,
        depth: usize,
        empty_arrays: EmptyArrays,
    ) -> Result<(), DecodeError> {
        match format {
            DESCRIBED => (0..2).try_for_each(|_| self.validate(None, depth, empty_arrays)),
            0xc0 | 0xd0 | 0xc1 | 0xd1 => {
                let Elements { count, bytes, .. } = self.compound(format)?;
                Reader(bytes).validate_rest(count, None, depth, empty_arrays)
            }
            0xe0 | 0xf0 => {
                let Elements { count, bytes, .. } = self.compound(format)?;
                Reader(bytes).validate_array(count, depth, empty_arrays)
            }
            unknown => Err(DecodeError::UnknownFormat(unknown)),
        }
    }

    /// Checks that the input consists of a constructor and `count` elements.
    fn validate_array(
        mut self,
        count: u32,
        depth: usize,
        empty_arrays: EmptyArrays,
    ) -> Result<(), DecodeError> {
        if count == 0 && empty_arrays == EmptyArrays::Lenient {
            return Ok(());
        }
        while let Some(descriptor) = self.0.strip_prefix(&[DESCRIBED]) {
            self.0 = descriptor;
            self.validate(None, depth, empty_arrays)?;
        }
        let format = self.constructor()?;
        let count = if ZERO_WIDTH.contains(&format) {
            0
        } else {
            count
        };
        self.validate_rest(count, Some(format), depth, empty_arrays)
    }

    /// Checks that the input consists of `count` values.
    fn validate_rest(
        mut self,
        count: u32,
        format: Option<u8>,
        depth: usize,
        empty_arrays: EmptyArrays,
    ) -> Result<(), DecodeError> {
        for _ in 0..count {
            self.validate(format, depth, empty_arrays)?;
        }
        self.0
            .is_empty()
            .then_some(())
            .ok_or(DecodeError::CountMismatch)
    }

    fn element(&mut self, format: Option<u8>) -> Result<Value<'a>, DecodeError> {
        match format {
            Some(format) => self.payload(format),
            None => self.value(),
        }
    }

    /// Reads a constructor and its payload.
    fn value(&mut self) -> Result<Value<'a>, DecodeError> {
        match self.u8()? {
            DESCRIBED => Ok(Value::Described(Described {
                descriptor: self.skip_value()?,
                value: self.skip_value()?,
            })),
            format => self.payload(format),
        }
    }

    /// Advances past one value and returns its encoding.
    fn skip_value(&mut self) -> Result<&'a [u8], DecodeError> {
        let (start, mut values_left) = (self.0, 1_usize);
        while values_left > 0 {
            match self.u8()? {
                DESCRIBED => values_left += 1,
                format => {
                    self.skip_payload(format)?;
                    values_left -= 1;
                }
            }
        }
        Ok(&start[..start.len() - self.0.len()])
    }

    /// Advances like [`Self::payload`], without the cost of building a value.
    #[inline]
    fn skip_payload(&mut self, format: u8) -> Result<(), DecodeError> {
        let len = match format {
            0x40..=0x45 => 0,
            0x50..=0x56 => 1,
            0x60 | 0x61 => 2,
            0x70..=0x74 => 4,
            0x80..=0x84 => 8,
            0x94 | 0x98 => 16,
            0xa0 | 0xa1 | 0xa3 | 0xc0 | 0xc1 | 0xe0 | 0xb0 | 0xb1 | 0xb3 | 0xd0 | 0xd1 | 0xf0 => {
                self.size(format)?
            }
            unknown => return Err(DecodeError::UnknownFormat(unknown)),
        };
        self.bytes(len as usize).map(|_| ())
    }

    fn payload(&mut self, format: u8) -> Result<Value<'a>, DecodeError> {
        Ok(match format {
            0x40 => Value::Null,
            0x41 => Value::Bool(true),
            0x42 => Value::Bool(false),
            0x43 => Value::Uint(0),
            0x44 => Value::Ulong(0),
            0x45 => Value::List(Elements::default()),
            0x50 => Value::Ubyte(self.u8()?),
            0x51 => Value::Byte(self.u8()?.cast_signed()),
            0x52 => Value::Uint(self.u8()?.into()),
            0x53 => Value::Ulong(self.u8()?.into()),
            0x54 => Value::Int(self.u8()?.cast_signed().into()),
            0x55 => Value::Long(self.u8()?.cast_signed().into()),
            0x56 => Value::Bool(self.u8()? != 0),
            0x60 => Value::Ushort(u16::from_be_bytes(self.array()?)),
            0x61 => Value::Short(i16::from_be_bytes(self.array()?)),
            0x70 => Value::Uint(u32::from_be_bytes(self.array()?)),
            0x71 => Value::Int(i32::from_be_bytes(self.array()?)),
            0x72 => Value::Float(f32::from_be_bytes(self.array()?)),
            0x73 => Value::Char(u32::from_be_bytes(self.array()?)),
            0x74 => Value::Decimal(self.bytes(4)?),
            0x80 => Value::Ulong(u64::from_be_bytes(self.array()?)),
            0x81 => Value::Long(i64::from_be_bytes(self.array()?)),
            0x82 => Value::Double(f64::from_be_bytes(self.array()?)),
            0x83 => Value::Timestamp(i64::from_be_bytes(self.array()?)),
            0x84 => Value::Decimal(self.bytes(8)?),
            0x94 => Value::Decimal(self.bytes(16)?),
            0x98 => Value::Uuid(self.array()?),
            0xa0 | 0xb0 => Value::Binary(self.sized(format)?),
            0xa1 | 0xb1 => Value::String(self.sized(format)?),
            0xa3 | 0xb3 => Value::Symbol(self.sized(format)?),
            0xc0 | 0xd0 => Value::List(self.compound(format)?),
            0xc1 | 0xd1 => Value::Map(self.compound(format)?),
            0xe0 | 0xf0 => Value::Array(self.uniform(format)?),
            unknown => return Err(DecodeError::UnknownFormat(unknown)),
        })
    }

    fn compound(&mut self, format: u8) -> Result<Elements<'a>, DecodeError> {
        let mut contents = Reader(self.sized(format)?);
        let count = contents.size(format)?;
        if matches!(format, 0xc1 | 0xd1) && !count.is_multiple_of(2) {
            return Err(DecodeError::CountMismatch);
        }
        Ok(Elements {
            count,
            constructor_len: 0,
            bytes: contents.0,
        })
    }

    /// Reads an array, whose elements share one constructor.
    fn uniform(&mut self, format: u8) -> Result<Elements<'a>, DecodeError> {
        let Elements { count, bytes, .. } = self.compound(format)?;
        let mut contents = Reader(bytes);
        let constructor = contents.constructor();
        // Some encoders omit the constructor of an empty array.
        if count == 0 && (constructor.is_err() || !contents.0.is_empty()) {
            return Ok(Elements::default());
        }
        constructor?;
        Ok(Elements {
            count,
            constructor_len: (bytes.len() - contents.0.len()) as u32,
            bytes,
        })
    }

    /// Skips any descriptors, and reads a defined format code.
    fn constructor(&mut self) -> Result<u8, DecodeError> {
        let mut format = self.u8()?;
        while format == DESCRIBED {
            self.skip_value()?;
            format = self.u8()?;
        }
        match Reader(&[]).skip_payload(format) {
            Err(unknown @ DecodeError::UnknownFormat(_)) => Err(unknown),
            Ok(()) | Err(_) => Ok(format),
        }
    }

    fn sized(&mut self, format: u8) -> Result<&'a [u8], DecodeError> {
        let len = self.size(format)?;
        self.bytes(len as usize)
    }

    /// Reads a size or count, which has four bytes in the formats 0xb*, 0xd* and 0xf*.
    fn size(&mut self, format: u8) -> Result<u32, DecodeError> {
        if format & 0x10 == 0 {
            self.u8().map(u32::from)
        } else {
            self.array().map(u32::from_be_bytes)
        }
    }

    fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_be_bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self.0.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(*head)
    }

    fn bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (head, rest) = self.0.split_at_checked(len).ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(head)
    }
}

#[cfg(test)]
mod tests {
    use super::Reader;
    use crate::IncomingMessage;
    use std::cell::Cell;

    thread_local! {
        /// The number of values that were validated.
        pub(super) static VALIDATED: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn each_value_of_a_body_is_validated_once() {
        let validated = |nulls: u8| {
            let descriptors = b"\0\x53\x77".repeat(20);
            let list = [vec![0xc0, nulls + 1, nulls], vec![0x40; nulls.into()]].concat();
            IncomingMessage::parse(&[descriptors, list].concat(), 0).unwrap();
            VALIDATED.take()
        };
        assert_eq!(validated(200) - validated(100), 100);
    }

    #[test]
    fn skipping_and_decoding_agree_on_every_format() {
        for format in 0..=u8::MAX {
            let mut input = [0; 20];
            input[if format & 0x10 == 0 { 0 } else { 3 }] = 4;
            let (mut skipped, mut decoded) = (Reader(&input), Reader(&input));
            assert_eq!(
                skipped.skip_payload(format).err(),
                decoded.payload(format).err()
            );
            assert_eq!(skipped.0, decoded.0, "{format:#x}");
        }
    }
}
