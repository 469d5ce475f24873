//! Middleware that refuses changes which a page of another site makes a browser send.
//!
//! A browser attaches cached Basic credentials to any request, and sends a form post without asking
//! the server first. Browsers identify such a request with `Sec-Fetch-Site` or, over plain HTTP,
//! with `Origin`. Other clients send neither header and are not affected.

use crate::error::Error;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;

/// Responds with 403 to a cross-site request, unless its method is read-only.
pub(crate) async fn refuse_cross_site(request: Request, next: Next) -> Result<Response, Error> {
    if request.method().is_safe() || !is_cross_site(request.headers()) {
        return Ok(next.run(request).await);
    }
    Err(Error::new(
        StatusCode::FORBIDDEN,
        "forbidden",
        "cross-site request refused: a page can make changes only if this node served it",
    ))
}

fn is_cross_site(headers: &HeaderMap) -> bool {
    // Another site can add a header only if a CORS preflight allows it, which this API never does.
    // The management UI sends this one, so it also works behind a proxy that rewrites `Host`.
    if headers.contains_key("x-requested-with") {
        return false;
    }
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }
    let Some(origin) = headers.get(header::ORIGIN) else {
        return false;
    };
    let origin_host = origin.to_str().ok().and_then(|url| url.split_once("://"));
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    !origin_host
        .zip(host)
        .is_some_and(|((_, origin_host), host)| origin_host.eq_ignore_ascii_case(host))
}
