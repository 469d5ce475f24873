//! Middleware that applies the `columns` query parameter to every route that returns a single
//! object. Listings apply it themselves, so that they can skip computing fields that were not
//! requested.

use crate::error::Error;
use crate::server::extract::QueryParams;
use crate::server::listing::Listing;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

/// Removes the fields that were not requested from a successful response.
pub(crate) async fn filter_columns(
    parameters: QueryParams,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    let is_requested = request.method() == Method::GET && parameters.get("columns").is_some();
    let response = next.run(request).await;
    if !is_requested || response.status() != StatusCode::OK {
        return Ok(response);
    }
    let listing = Listing::new(&parameters)?;
    let (mut head, body) = response.into_parts();
    let text = to_bytes(body, usize::MAX).await;
    let text = text.map_err(|error| Error::unavailable(error.to_string()))?;
    let object =
        serde_json::from_slice(&text).map_err(|error| Error::unavailable(error.to_string()))?;
    head.headers.remove(header::CONTENT_LENGTH);
    Ok(Response::from_parts(
        head,
        listing.select_columns(object).to_string().into(),
    ))
}
