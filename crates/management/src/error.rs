//! Errors as the API answers them: a status, and RabbitMQ's JSON of an error and a reason.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::json;
use warren_model::Refusal;

/// Why a request was not carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    status: StatusCode,
    error: &'static str,
    reason: String,
    /// Why somebody may not know the true answer.
    hidden_reason: Option<String>,
}

impl Error {
    pub(crate) fn new(status: StatusCode, error: &'static str, reason: impl Into<String>) -> Self {
        Self {
            status,
            error,
            reason: reason.into(),
            hidden_reason: None,
        }
    }

    /// The request makes no sense, or what it asks for is refused.
    pub(crate) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// The same, with a reason that says what it is about.
    pub(crate) fn with_context(mut self, context: &str) -> Self {
        self.reason = format!("{context}: {}", self.reason);
        self
    }

    /// Why, without the status.
    pub(crate) fn into_reason(self) -> String {
        self.reason
    }

    /// The object that the path names does not exist.
    pub(crate) fn not_found(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", reason)
    }

    /// There is no such virtual host.
    pub(crate) fn no_vhost(vhost: &str) -> Self {
        Self::not_found(format!("vhost '{vhost}' not found"))
    }

    /// There is, and it is not to be known of: the answer is the same.
    pub(crate) fn hidden_vhost(vhost: &str) -> Self {
        Self {
            hidden_reason: Some(format!(
                "User not authorised to access virtual host '{vhost}'"
            )),
            ..Self::no_vhost(vhost)
        }
    }

    /// The path has other methods.
    pub(crate) fn method_not_allowed() -> Self {
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method_not_allowed",
            "this path has no such method",
        )
    }

    /// Something has to be done before.
    pub(crate) fn precondition_failed(reason: impl Into<String>) -> Self {
        Self::new(
            StatusCode::PRECONDITION_FAILED,
            "precondition_failed",
            reason,
        )
    }

    /// Whether what was asked for does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }

    /// Not logged in, or not allowed to.
    pub(crate) fn not_authorised(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "not_authorised", reason)
    }

    /// The node cannot do it now.
    pub(crate) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "service_unavailable",
            reason,
        )
    }
}

/// As RabbitMQ maps AMQP's codes: 404 is 404, 403 is 401, all others are 400.
impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match refusal.code {
            warren_protocol::NOT_FOUND => Self::not_found(refusal.text),
            warren_protocol::ACCESS_REFUSED => Self::not_authorised(refusal.text),
            _ => Self::bad_request(refusal.text),
        }
    }
}

/// Why somebody may not do what a request asks for: goes with the answer, for the audit log.
#[derive(Clone)]
pub(crate) struct NotAuthorised(pub(crate) String);

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let body = Json(json!({"error": self.error, "reason": self.reason}));
        if self.status == StatusCode::UNAUTHORIZED {
            let challenge = [(
                header::WWW_AUTHENTICATE,
                "Basic realm=\"Warren Management\"",
            )];
            let denial = Extension(NotAuthorised(self.reason));
            return (self.status, challenge, denial, body).into_response();
        }
        match self.hidden_reason {
            Some(denial) => (self.status, Extension(NotAuthorised(denial)), body).into_response(),
            None => (self.status, body).into_response(),
        }
    }
}
