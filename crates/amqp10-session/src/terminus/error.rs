//! The error that refuses or ends a link, and the condition for each of the host's refusals.

use crate::address::AddressError;
use warren_amqp10::condition;
use warren_model::Refusal;
use warren_protocol as code;

/// Maximum number of bytes of an invalid address that an error repeats.
const QUOTED_MAX: usize = 100;

/// The reason why a link cannot use its terminus.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TerminusError {
    pub(crate) condition: &'static str,
    pub(crate) description: String,
}

impl TerminusError {
    pub(super) fn new(condition: &'static str, description: impl Into<String>) -> Self {
        Self {
            condition,
            description: description.into(),
        }
    }

    pub(super) fn invalid_address(address: &[u8], error: AddressError) -> Self {
        let quoted = String::from_utf8_lossy(&address[..address.len().min(QUOTED_MAX)]);
        let description = format!("invalid address '{quoted}': {error}");
        Self::new(condition::INVALID_FIELD, description)
    }
}

impl From<Refusal> for TerminusError {
    fn from(refusal: Refusal) -> Self {
        let condition = match refusal.code {
            code::ACCESS_REFUSED => condition::UNAUTHORIZED_ACCESS,
            code::NOT_FOUND if refusal == Refusal::queue_down() => condition::ILLEGAL_STATE,
            code::NOT_FOUND => condition::NOT_FOUND,
            code::RESOURCE_LOCKED => condition::RESOURCE_LOCKED,
            code::PRECONDITION_FAILED if refusal.is_queue_limit() => {
                condition::RESOURCE_LIMIT_EXCEEDED
            }
            code::PRECONDITION_FAILED => condition::PRECONDITION_FAILED,
            code::CONTENT_TOO_LARGE => condition::MESSAGE_SIZE_EXCEEDED,
            code::SYNTAX_ERROR => condition::DECODE_ERROR,
            code::RESOURCE_ERROR => condition::RESOURCE_LIMIT_EXCEEDED,
            code::NOT_ALLOWED => condition::NOT_ALLOWED,
            code::NOT_IMPLEMENTED => condition::NOT_IMPLEMENTED,
            _ => condition::INTERNAL_ERROR,
        };
        Self::new(condition, refusal.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_that_share_a_code_have_their_own_conditions() {
        for (refusal, expected) in [
            (Refusal::queue_deleted(), "amqp:not-found"),
            (Refusal::queue_down(), "amqp:illegal-state"),
            (Refusal::precondition_failed(""), "amqp:precondition-failed"),
            (
                Refusal::queue_limit("/", "q", 1),
                "amqp:resource-limit-exceeded",
            ),
        ] {
            assert_eq!(TerminusError::from(refusal).condition, expected);
        }
    }
}
