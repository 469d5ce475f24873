//! axum extractors for the node, path parameters, query parameters and JSON bodies. Their
//! rejections use the API's error format.

use crate::error::Error;
use crate::server::bounds::ParsedJsonBudget;
use axum::body::Bytes;
use axum::extract::multipart::MultipartError;
use axum::extract::{FromRequest, FromRequestParts, Multipart, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri, header};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::sync::Arc;
use warren_definitions::Fields;
use warren_node::Node;

/// Extractor for the node, which is the state shared by all handlers.
pub(crate) type NodeState = State<Arc<Node>>;

/// The percent-decoded path parameters.
pub(crate) struct PathParams<T>(pub(crate) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathParams<T> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        match Path::<T>::from_request_parts(parts, state).await {
            Ok(Path(names)) => Ok(Self(names)),
            Err(rejection) => Err(Error::bad_request(rejection.body_text())),
        }
    }
}

/// The path parameters that narrow a request, so that one handler serves a whole collection and its
/// parts. A field is `None` if the route has no parameter of that name.
#[derive(serde::Deserialize)]
pub(crate) struct Scope {
    pub(crate) vhost: Option<String>,
    pub(crate) user: Option<String>,
    pub(crate) component: Option<String>,
    pub(crate) queue: Option<String>,
    pub(crate) name: Option<String>,
}

impl Scope {
    /// Returns whether the scope includes an object of `user` in `vhost`.
    pub(crate) fn includes(&self, vhost: &str, user: &str) -> bool {
        self.vhost.as_deref().is_none_or(|only| only == vhost)
            && self.user.as_deref().is_none_or(|only| only == user)
    }
}

/// The query parameters, in request order.
#[derive(Default)]
pub(crate) struct QueryParams(Vec<(String, String)>);

impl QueryParams {
    /// Parses a parameter as an unsigned integer, if it is present.
    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, Error> {
        let Some(text) = self.get(name) else {
            return Ok(None);
        };
        text.parse().map(Some).map_err(|_| {
            Error::bad_request(format!(
                "{name} must be a non-negative integer, not '{text}'"
            ))
        })
    }

    pub(crate) fn from_uri(uri: &Uri) -> Result<Self, Error> {
        match Query::try_from_uri(uri) {
            Ok(Query(pairs)) => Ok(Self(pairs)),
            Err(rejection) => Err(Error::bad_request(rejection.body_text())),
        }
    }

    /// Returns the first value of the parameter `name`.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Returns all values of the parameter `name`.
    pub(crate) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    #[cfg(test)]
    pub(crate) fn from_pairs(pairs: &[(&str, &str)]) -> Self {
        Self(
            pairs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
        )
    }

    /// Parses a flag strictly, so that a mistyped one does not change what a request does.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Error> {
        self.get(name)
            .map_or(Ok(false), str::parse)
            .map_err(|_| Error::bad_request(format!("{name} must be true or false")))
    }

    /// Returns whether the parameter `name` has the value `true`. Any other value counts as false.
    pub(crate) fn is_true(&self, name: &str) -> bool {
        self.get(name) == Some("true")
    }
}

impl<S: Send + Sync> FromRequestParts<S> for QueryParams {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        Self::from_uri(&parts.uri)
    }
}

/// A request body that holds a JSON object. An empty body or `null` counts as an empty object. The
/// content type is ignored, as in RabbitMQ.
pub(crate) struct JsonBody(pub(crate) Map<String, Value>);

impl<S: Send + Sync> FromRequest<S> for JsonBody {
    type Rejection = Error;

    async fn from_request(request: Request, state: &S) -> Result<Self, Error> {
        let budget = budget_of(&request)?;
        let parsed = Self::parse(&read_body(request, state).await?, &budget)?;
        Ok(parsed.unwrap_or_else(|| Self(Map::new())))
    }
}

pub(crate) fn budget_of(request: &Request) -> Result<ParsedJsonBudget, Error> {
    let budget = request.extensions().get().cloned();
    budget.ok_or_else(|| Error::unavailable("the route has no memory budget for a body"))
}

pub(crate) async fn read_body<S: Send + Sync>(request: Request, state: &S) -> Result<Bytes, Error> {
    let read = Bytes::from_request(request, state).await;
    read.map_err(|rejection| body_read_error(rejection.status(), rejection.body_text()))
}

/// Converts a failure to read the body into an API error.
fn body_read_error(status: StatusCode, reason: String) -> Error {
    match status {
        StatusCode::PAYLOAD_TOO_LARGE => Error::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "bad_request",
            "Exceeded HTTP request body size limit",
        ),
        _ => Error::bad_request(reason),
    }
}

/// A JSON object sent as the body or as a multipart file upload (`curl -F file=@definitions.json`).
pub(crate) struct Upload(pub(crate) JsonBody);

/// The name of the multipart field that holds the file.
const FILE: &str = "file";

impl<S: Send + Sync> FromRequest<S> for Upload {
    type Rejection = Error;

    async fn from_request(request: Request, state: &S) -> Result<Self, Error> {
        let budget = budget_of(&request)?;
        let kind = request.headers().get(header::CONTENT_TYPE);
        let is_multipart =
            kind.is_some_and(|kind| kind.as_bytes().starts_with(b"multipart/form-data"));
        if !is_multipart {
            return Self::parse(read_body(request, state).await?, budget).await;
        }
        let mut multipart = Multipart::from_request(request, state)
            .await
            .map_err(|rejection| Error::bad_request(rejection.body_text()))?;
        let bad = |error: MultipartError| body_read_error(error.status(), error.body_text());
        while let Some(field) = multipart.next_field().await.map_err(bad)? {
            if field.name() == Some(FILE) {
                let bytes = field.bytes().await.map_err(bad)?;
                return Self::parse(bytes, budget).await;
            }
        }
        Err(Error::bad_request(format!(
            "the form has no field named {FILE}"
        )))
    }
}

impl Upload {
    /// Parses an upload. An empty file is rejected because it usually results from a failed export.
    async fn parse(bytes: Bytes, budget: ParsedJsonBudget) -> Result<Self, Error> {
        // A large file would hold up the client connections of this thread.
        let parsed = super::listing::run_blocking(move || JsonBody::parse(&bytes, &budget));
        let parsed = parsed.await?.map(Self);
        parsed.ok_or_else(|| Error::bad_request("not_json: the file or body is empty"))
    }
}

impl JsonBody {
    /// Parses a JSON object. Accepts a byte order mark, and UTF-16, which PowerShell writes when it
    /// redirects output. Returns `None` for an empty body or `null`.
    pub(crate) fn parse(bytes: &[u8], budget: &ParsedJsonBudget) -> Result<Option<Self>, Error> {
        let text = warren_text::decode(bytes)
            .map_err(|_| Error::bad_request("not_json: the body is not valid UTF-8"))?;
        if text.trim_ascii().is_empty() {
            return Ok(None);
        }
        budget.reserve_for(&text)?;
        match serde_json::from_str(&text) {
            Ok(Value::Object(fields)) => Ok(Some(Self(fields))),
            Ok(Value::Null) => Ok(None),
            Ok(Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_)) => {
                Err(Error::bad_request("the body must be a JSON object"))
            }
            Err(error) => Err(Error::bad_request(format!("not_json: {error}"))),
        }
    }

    /// Returns a field that must be present, but may be null.
    pub(crate) fn required(&self, key: &str) -> Result<&Value, Error> {
        let value = self.0.get(key);
        value.ok_or_else(|| Error::bad_request(format!("key_missing: {key}")))
    }

    pub(crate) fn fields(&self) -> Fields<'_> {
        Fields(&self.0)
    }

    pub(crate) fn required_str(&self, key: &str) -> Result<&str, Error> {
        Ok(self.fields().required_str(key)?)
    }

    pub(crate) fn optional_str(&self, key: &str) -> Result<Option<&str>, Error> {
        Ok(self.fields().optional_str(key)?)
    }

    pub(crate) fn flag(&self, key: &str) -> Result<bool, Error> {
        self.flag_or(key, false)
    }

    pub(crate) fn flag_or(&self, key: &str, default: bool) -> Result<bool, Error> {
        Ok(self.fields().flag_or(key, default)?)
    }

    pub(crate) fn arguments(&self) -> Result<Vec<u8>, Error> {
        Ok(self.fields().table("arguments")?)
    }
}
