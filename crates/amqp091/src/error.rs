//! Decoding errors, and the reply codes with which they close the sender's connection.

use crate::constants::{COMMAND_INVALID, FRAME_ERROR, SYNTAX_ERROR, UNEXPECTED_FRAME};

/// A payload that violates the protocol. The sender is always at fault, and its connection is
/// closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The payload ends before the named field does.
    #[error("failed to decode {field}: payload is truncated")]
    Truncated {
        /// The field that was being read.
        field: &'static str,
    },
    /// Bytes are left after the last field.
    #[error("failed to decode {field}: {count} unexpected bytes after the last field")]
    TrailingBytes {
        /// The item that was decoded.
        field: &'static str,
        /// How many bytes are left over.
        count: usize,
    },
    /// The class and method ids do not identify a known method.
    #[error("unknown method {method} of class {class}")]
    UnknownMethod {
        /// The class id.
        class: u16,
        /// The method id.
        method: u16,
    },
    /// A field table or array contains a type octet that RabbitMQ does not define.
    #[error("unknown field type {tag:#04x} in a field table")]
    UnknownFieldType {
        /// The type octet.
        tag: u8,
    },
    /// Tables and arrays are nested deeper than [`crate::MAX_NESTING`].
    #[error("field table nested deeper than {} levels", crate::MAX_NESTING)]
    NestingTooDeep,
    /// A short string that must be text is not UTF-8.
    #[error("malformed UTF-8 in shortstr")]
    BadUtf8,
    /// A content header's weight is not zero.
    #[error("content header with weight {weight}, expected 0")]
    NonZeroWeight {
        /// The weight that was sent.
        weight: u16,
    },
}

impl DecodeError {
    /// Returns the reply code with which to close the connection.
    ///
    /// RabbitMQ uses 501 for a payload that does not match the method's fields, and 505 for a
    /// header with non-zero weight. On an unknown method, an unknown field type or excessive
    /// nesting, its reader process crashes without sending a close. For those cases Warren uses the
    /// specification's codes: 503 for an invalid method and 502 for an illegal field value.
    #[must_use]
    pub const fn reply_code(&self) -> u16 {
        match self {
            Self::Truncated { .. } | Self::TrailingBytes { .. } | Self::BadUtf8 => FRAME_ERROR,
            Self::UnknownMethod { .. } => COMMAND_INVALID,
            Self::UnknownFieldType { .. } | Self::NestingTooDeep => SYNTAX_ERROR,
            Self::NonZeroWeight { .. } => UNEXPECTED_FRAME,
        }
    }
}
