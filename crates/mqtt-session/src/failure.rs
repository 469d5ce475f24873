//! Reason codes, and the failures that end a connection.

use std::borrow::Cow;
use warren_model::Refusal;
use warren_session_host::NoLease;

/// The reason codes of MQTT 5.0 that the server sends or interprets.
#[expect(missing_docs, reason = "the names are those of the standard")]
pub mod reason {
    pub const SUCCESS: u8 = 0x00;
    pub const NO_MATCHING_SUBSCRIBERS: u8 = 0x10;
    pub const NO_SUBSCRIPTION_EXISTED: u8 = 0x11;
    pub const UNSPECIFIED_ERROR: u8 = 0x80;
    pub const MALFORMED_PACKET: u8 = 0x81;
    pub const PROTOCOL_ERROR: u8 = 0x82;
    pub const IMPLEMENTATION_SPECIFIC_ERROR: u8 = 0x83;
    pub const UNSUPPORTED_PROTOCOL_VERSION: u8 = 0x84;
    pub const CLIENT_IDENTIFIER_NOT_VALID: u8 = 0x85;
    pub const BAD_USER_NAME_OR_PASSWORD: u8 = 0x86;
    pub const NOT_AUTHORIZED: u8 = 0x87;
    pub const SERVER_UNAVAILABLE: u8 = 0x88;
    pub const SERVER_BUSY: u8 = 0x89;
    pub const SERVER_SHUTTING_DOWN: u8 = 0x8B;
    pub const BAD_AUTHENTICATION_METHOD: u8 = 0x8C;
    pub const KEEP_ALIVE_TIMEOUT: u8 = 0x8D;
    pub const SESSION_TAKEN_OVER: u8 = 0x8E;
    pub const TOPIC_FILTER_INVALID: u8 = 0x8F;
    pub const TOPIC_NAME_INVALID: u8 = 0x90;
    pub const PACKET_IDENTIFIER_NOT_FOUND: u8 = 0x92;
    pub const RECEIVE_MAXIMUM_EXCEEDED: u8 = 0x93;
    pub const TOPIC_ALIAS_INVALID: u8 = 0x94;
    pub const PACKET_TOO_LARGE: u8 = 0x95;
    pub const QUOTA_EXCEEDED: u8 = 0x97;
    pub const ADMINISTRATIVE_ACTION: u8 = 0x98;
    pub const MAXIMUM_CONNECT_TIME: u8 = 0xA0;
}

/// The reason why the server ends a connection.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Failure {
    pub(crate) code: u8,
    pub(crate) text: Cow<'static, str>,
}

impl Failure {
    pub(crate) fn new(code: u8, text: impl Into<Cow<'static, str>>) -> Self {
        let text = text.into();
        Self { code, text }
    }

    pub(crate) fn malformed(text: &'static str) -> Self {
        Self::new(reason::MALFORMED_PACKET, text)
    }

    pub(crate) fn protocol_error(text: &'static str) -> Self {
        Self::new(reason::PROTOCOL_ERROR, text)
    }

    /// Describes a condition of the cluster that a later connection may not meet.
    pub(crate) fn unavailable(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(reason::SERVER_UNAVAILABLE, text)
    }

    /// Returns the return code of a CONNACK before MQTT 5.0, if the failure has one.
    pub(crate) fn return_code(&self) -> Option<u8> {
        match self.code {
            reason::UNSUPPORTED_PROTOCOL_VERSION => Some(1),
            reason::CLIENT_IDENTIFIER_NOT_VALID => Some(2),
            reason::UNSPECIFIED_ERROR | reason::SERVER_UNAVAILABLE => Some(3),
            reason::BAD_USER_NAME_OR_PASSWORD => Some(4),
            reason::NOT_AUTHORIZED | reason::QUOTA_EXCEEDED => Some(5),
            _ => None,
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal.code {
            Refusal::ACCESS_REFUSED => reason::NOT_AUTHORIZED,
            Refusal::RESOURCE_ERROR => reason::QUOTA_EXCEEDED,
            _ if refusal.is_queue_limit() => reason::QUOTA_EXCEEDED,
            _ => reason::UNSPECIFIED_ERROR,
        };
        Self::new(code, refusal.text)
    }
}

impl From<NoLease> for Failure {
    fn from(error: NoLease) -> Self {
        Self::unavailable(error.to_string())
    }
}
