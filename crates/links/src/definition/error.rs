//! Why a parameter is invalid. No error quotes a URI, which may contain a password.

use crate::settings::NotAllowed;
use std::borrow::Cow;

/// Why a parameter is invalid. The text names the key, and never quotes a URI.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{}{problem}", key.as_ref().map(|key| format!("{key}: ")).unwrap_or_default())]
pub struct DefinitionError {
    /// `None` if the problem is with the value as a whole.
    key: Option<String>,
    problem: Problem,
}

impl DefinitionError {
    pub(crate) fn of_value(problem: Problem) -> Self {
        Self { key: None, problem }
    }

    pub(crate) fn of_key(key: &str, problem: Problem) -> Self {
        let key = Some(key.to_owned());
        Self { key, problem }
    }

    /// Returns the failure of the first link beyond a virtual host's limit.
    pub(crate) fn over_limit(limit: usize) -> Self {
        Self::of_value(Problem::OverLimit(limit))
    }
}

/// The fault in a value, or in one of its keys.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("the value must be an object")]
    NotAnObject,
    #[error("the value must be a list of objects")]
    NotAListOfObjects,
    #[error("src-queue or src-exchange is required")]
    NoSource,
    #[error(
        "the virtual host has more than {0} links of users who are not administrators, so this one does not run, and further ones neither run nor are listed; a link counts several times if its exchange has many bindings; narrow the policies, remove bindings, or raise links.max_per_vhost"
    )]
    OverLimit(usize),
    #[error("the destination is the source queue, so its messages would circle; choose another")]
    Loop,
    #[error("is required")]
    Missing,
    #[error("is not a known key")]
    Unknown,
    #[error("must not be empty")]
    Empty,
    #[error("must not be an empty list")]
    EmptyList,
    /// Describes the valid values.
    #[error("must be {0}")]
    Expected(Cow<'static, str>),
    /// Names the other key or option.
    #[error("cannot be combined with {0}")]
    Conflict(&'static str),
    #[error("a number cannot be combined with ack-mode no-ack")]
    CountWithoutAcks,
    #[error("requires dest-queue, and a dest-uri without a host")]
    NoLocalQueue,
    #[error("is required because {0} is amqp10")]
    NoAddress(&'static str),
    #[error("cannot be overridden in a set")]
    FixedInSet,
    #[error("not a valid URI: {0}")]
    Uri(UriError),
    #[error(transparent)]
    NotAllowed(NotAllowed),
    /// The key's value is an invalid object.
    #[error(transparent)]
    Nested(Box<DefinitionError>),
}

/// Why a URI is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum UriError {
    #[error("it must start with amqp:// or amqps://")]
    Scheme,
    #[error("reserved characters in the credentials, path and query must be percent-encoded")]
    ReservedCharacter,
    #[error("its credentials are hidden from you; enter the login and any key password again")]
    Masked,
    #[error("it is not UTF-8 after percent-decoding")]
    NotUtf8,
    #[error("the host or port is invalid")]
    Host,
    #[error("a slash in the virtual host must be written as %2F")]
    SlashInVhost,
    #[error("the virtual host is longer than 255 bytes")]
    LongVhost,
    /// Names a part of the URI, and the missing part that it depends on.
    #[error("{0} requires {1}")]
    Requires(&'static str, &'static str),
    /// Names an option, and describes its valid values.
    #[error("{0} must be {1}")]
    InvalidOption(&'static str, &'static str),
    #[error("shared_connection must have 1 to 255 bytes")]
    SharedConnectionName,
    #[error(
        "the query may contain only heartbeat, connection_timeout, channel_max, frame_max, auth_mechanism, shared_connection, hostname, sasl, container_id, idle_time_out, max_frame_size, cacertfile, certfile, keyfile, password, verify, depth, server_name_indication, customize_hostname_check and fail_if_no_peer_cert"
    )]
    UnknownOption,
}
