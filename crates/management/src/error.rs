//! The API's error type: an HTTP status and RabbitMQ's JSON body with `error` and `reason`.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::{Value, json};
use warren_model::Refusal;
use warren_model::update::ArgumentUpdate;

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    status: StatusCode,
    error: &'static str,
    reason: String,
    /// The real cause, if the response conceals it from an unauthorized user. It goes to the audit
    /// log.
    hidden_reason: Option<String>,
    /// A further field of the response.
    detail: Option<Box<(&'static str, Value)>>,
}

impl Error {
    pub(crate) fn new(status: StatusCode, error: &'static str, reason: impl Into<String>) -> Self {
        Self {
            status,
            error,
            reason: reason.into(),
            hidden_reason: None,
            detail: None,
        }
    }

    /// 400: the request is invalid, or the requested change was refused.
    pub(crate) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// Prefixes the reason with `context`.
    pub(crate) fn with_context(mut self, context: &str) -> Self {
        self.reason = format!("{context}: {}", self.reason);
        self
    }

    /// Adds a field to the response.
    pub(crate) fn with_detail(mut self, name: &'static str, value: Value) -> Self {
        self.detail = Some(Box::new((name, value)));
        self
    }

    /// Returns the reason, discarding the status.
    pub(crate) fn into_reason(self) -> String {
        self.reason
    }

    /// 404: the object named in the path does not exist.
    pub(crate) fn not_found(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", reason)
    }

    /// 404: the virtual host does not exist.
    pub(crate) fn no_vhost(vhost: &str) -> Self {
        Self::not_found(format!("vhost '{vhost}' not found"))
    }

    /// 404 for a virtual host that exists but that the user may not access. The response is
    /// identical to that of `no_vhost`.
    pub(crate) fn hidden_vhost(vhost: &str) -> Self {
        Self {
            hidden_reason: Some(format!(
                "User not authorised to access virtual host '{vhost}'"
            )),
            ..Self::no_vhost(vhost)
        }
    }

    /// 405: the path does not support this method.
    pub(crate) fn method_not_allowed() -> Self {
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method_not_allowed",
            "this method is not allowed for this path",
        )
    }

    /// 412: another change is required first.
    pub(crate) fn precondition_failed(reason: impl Into<String>) -> Self {
        Self::new(
            StatusCode::PRECONDITION_FAILED,
            "precondition_failed",
            reason,
        )
    }

    /// Returns whether the status is 404.
    pub(crate) fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }

    /// Returns whether the status is 503, so that a retry may succeed.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.status == StatusCode::SERVICE_UNAVAILABLE
    }

    /// 401: the user is not authenticated or not authorized.
    pub(crate) fn not_authorised(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "not_authorised", reason)
    }

    /// 503: the node cannot perform the request at the moment.
    pub(crate) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "service_unavailable",
            reason,
        )
    }
}

/// Maps AMQP reply codes as RabbitMQ does: 404 to 404, 403 to 401, and all others to 400.
impl From<warren_definitions::Invalid> for Error {
    fn from(invalid: warren_definitions::Invalid) -> Self {
        Self::bad_request(invalid.to_string())
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match refusal.code {
            warren_amqp091::NOT_FOUND => Self::not_found(refusal.text),
            warren_amqp091::ACCESS_REFUSED => Self::not_authorised(refusal.text),
            ArgumentUpdate::CONFLICT => Self::new(StatusCode::CONFLICT, "conflict", refusal.text),
            _ => Self::bad_request(refusal.text),
        }
    }
}

/// Response extension that carries the reason for an authorization failure to the audit log.
#[derive(Clone)]
pub(crate) struct NotAuthorised(pub(crate) String);

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut body = Json(json!({"error": self.error, "reason": self.reason}));
        if let Some((name, value)) = self.detail.map(|detail| *detail) {
            body.0[name] = value;
        }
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
