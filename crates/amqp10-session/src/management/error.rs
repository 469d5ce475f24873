//! The failure of a management request, with the status that RabbitMQ gives it.

use super::route::Purpose;
use crate::address::AddressError;
use warren_amqp10::DecodeError;
use warren_amqp091 as code;
use warren_model::Refusal;

/// An HTTP status and its explanation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RequestError {
    pub(super) status: u16,
    pub(super) text: String,
}

impl RequestError {
    pub(super) fn new(status: u16, text: impl Into<String>) -> Self {
        Self {
            status,
            text: text.into(),
        }
    }

    pub(super) fn bad_request(text: impl Into<String>) -> Self {
        Self::new(400, text)
    }

    pub(super) fn refused(refusal: Refusal, purpose: &Purpose) -> Self {
        let status = match refusal.code {
            code::ACCESS_REFUSED => 403,
            // Clients conclude from 404 that the object in the path does not exist.
            code::NOT_FOUND if *purpose == Purpose::Bind || refusal == Refusal::queue_down() => 400,
            code::NOT_FOUND => 404,
            code::PRECONDITION_FAILED if refusal.is_queue_limit() => 403,
            code::PRECONDITION_FAILED if refusal.text.starts_with("unknown exchange type") => 400,
            code::PRECONDITION_FAILED if *purpose == Purpose::Declare => 409,
            code::CONNECTION_FORCED | code::RESOURCE_ERROR => 503,
            code::INTERNAL_ERROR => 500,
            _ => 400,
        };
        Self::new(status, refusal.text)
    }
}

impl From<AddressError> for RequestError {
    fn from(error: AddressError) -> Self {
        Self::bad_request(error.to_string())
    }
}

impl From<DecodeError> for RequestError {
    fn from(error: DecodeError) -> Self {
        Self::bad_request(format!("invalid request: {error}"))
    }
}
