//! The HTTP client for identity providers and authorization services.
//!
//! Each client has its own connections and its own queue of requests, so one kind of request cannot
//! delay another. The timeout covers a request with its retries and redirects, but not the queue.

mod connection;
#[cfg(test)]
pub(crate) mod test_service;
mod url;

pub(crate) use connection::Response;
pub(crate) use url::{Form, Url, encode};

use crate::throttle::Throttle;
use connection::{Connection, Request, WebError};
use parking_lot::Mutex;
use rustls::ClientConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use warren_auth::BackendError;

/// A connection that has been idle for longer is not reused, because a firewall may have dropped it.
const IDLE_MAX: Duration = Duration::from_secs(15);
const REDIRECTS_MAX: usize = 5;
/// How often a request is sent if the service closes the connection without responding.
const ATTEMPTS_MAX: usize = 3;

/// A request without a response. A backend counts that as unavailable.
#[derive(Debug, thiserror::Error)]
#[error("request to {url} failed: {cause}")]
pub(crate) struct RequestError {
    url: Box<Url>,
    cause: WebError,
}

impl RequestError {
    fn new(url: &Url, cause: WebError) -> Self {
        let url = Box::new(url.clone());
        Self { url, cause }
    }
}

impl From<RequestError> for BackendError {
    fn from(error: RequestError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

#[derive(Debug)]
pub(crate) struct WebClient {
    tls: Arc<ClientConfig>,
    throttle: Throttle,
    /// Idle connections, with their origin and the time of their last use.
    idle: Mutex<Vec<(String, Instant, Connection)>>,
    timeout: Duration,
}

impl WebClient {
    /// Returns a client that keeps at most `pool_size` connections open.
    pub(crate) fn new(tls: Arc<ClientConfig>, pool_size: usize, timeout: Duration) -> Self {
        Self {
            tls,
            throttle: Throttle::new(pool_size, timeout),
            idle: Mutex::default(),
            timeout,
        }
    }

    pub(crate) async fn get(&self, url: &Url, query: &Form) -> Result<Response, RequestError> {
        let complete = Url::parse(&url.with_query(query));
        let complete = complete.map_err(|_| RequestError::new(url, WebError::InvalidUrl))?;
        self.run(url, Request::get(complete)).await
    }

    pub(crate) async fn post(
        &self,
        url: &Url,
        form: &Form,
        header: Option<(&'static str, String)>,
    ) -> Result<Response, RequestError> {
        let request = Request {
            url: url.clone(),
            form: Some(form),
            header,
        };
        self.run(url, request).await
    }

    async fn run(&self, url: &Url, request: Request<'_>) -> Result<Response, RequestError> {
        let exchange = async {
            let _permit = self.throttle.acquire().await?;
            let result = timeout(self.timeout, self.follow_redirects(request)).await;
            result.ok()
        };
        let cause = match exchange.await {
            Some(Ok(response)) => {
                self.throttle.record_response();
                return Ok(response);
            }
            Some(Err(error)) => error,
            None => WebError::TimedOut(self.timeout),
        };
        Err(RequestError::new(url, cause))
    }

    async fn follow_redirects(&self, mut request: Request<'_>) -> Result<Response, WebError> {
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send(&request).await?;
            let (301..=303 | 307 | 308, Some(location)) = (response.status, &response.location)
            else {
                return Ok(response);
            };
            let target = request.url.redirect(location);
            let target = target.ok_or(WebError::UnsafeRedirect)?;
            if request.form.is_none() || response.status == 303 {
                request = Request::get(target);
            } else if target.origin() == request.url.origin() {
                request.url = target;
            } else {
                // The form may contain a password or a client secret.
                return Err(WebError::FormRedirected(target.origin()));
            }
        }
        Err(WebError::TooManyRedirects)
    }

    /// Sends a request, and repeats it on a new connection if the service closes the connection
    /// instead of responding. A service may close an idle one at any time (RFC 9112, section 9.5).
    async fn send(&self, request: &Request<'_>) -> Result<Response, WebError> {
        let origin = request.url.origin();
        let mut pooled = self.take_idle(&origin);
        for _ in 0..ATTEMPTS_MAX {
            let mut connection = match pooled.take() {
                Some(connection) => connection,
                None => Connection::open(&request.url, &self.tls).await?,
            };
            let result = connection.exchange(request).await;
            if matches!(result, Err(WebError::Closed)) {
                continue;
            }
            if result.is_ok() && connection.is_reusable() {
                self.idle.lock().push((origin, Instant::now(), connection));
            }
            return result;
        }
        Err(WebError::Closed)
    }

    fn take_idle(&self, origin: &str) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, since, _)| since.elapsed() < IDLE_MAX);
        // Without a match, a connection to another origin makes room for the new one.
        let matching = idle.iter().rposition(|(other, ..)| other == origin);
        let index = matching.or((!idle.is_empty()).then_some(0))?;
        let (_, _, mut connection) = idle.remove(index);
        (matching.is_some() && connection.is_reusable()).then_some(connection)
    }
}

#[cfg(test)]
mod tests {
    use super::test_service::{TestService, client, response};
    use super::*;

    fn redirect(status: u16, location: &str) -> Option<String> {
        Some(format!(
            "HTTP/1.1 {status} Moved\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n"
        ))
    }

    #[tokio::test]
    async fn request_is_repeated_if_idle_connection_closes() {
        let service = TestService::start(|_, served| (served < 2).then(|| response(200, "ok")));
        let (client, url, form) = (client(), service.url("/"), Form::default().with("a", "b"));
        for _ in 0..3 {
            assert_eq!(client.post(&url, &form, None).await.unwrap().body, b"ok");
        }
        assert_eq!(service.requests().len(), 4);
    }

    #[tokio::test]
    async fn retries_and_redirects_are_limited() {
        let service = TestService::start(|request, _| {
            redirect(302, "/loop").filter(|_| request.contains("/loop"))
        });
        for (path, cause) in [("/close", "closed the connection"), ("/loop", "redirects")] {
            let result = client().get(&service.url(path), &Form::default()).await;
            assert!(result.err().unwrap().to_string().contains(cause));
        }
        assert_eq!(service.requests().len(), ATTEMPTS_MAX + 1 + REDIRECTS_MAX);
    }

    #[tokio::test]
    async fn form_follows_redirect_only_within_its_origin() {
        let other = TestService::start(|_, _| Some(response(200, "other")));
        let elsewhere = other.url("/").to_string();
        let service = TestService::start(move |request, _| match request.split(' ').nth(1) {
            Some("/near") => redirect(308, "near/"),
            Some("/far") => redirect(307, &elsewhere),
            _ => Some(response(200, request)),
        });
        let (client, form) = (client(), Form::default().with("password", "p"));
        let near = client.post(&service.url("/near"), &form, None).await;
        assert_eq!(near.unwrap().body, b"POST /near/ password=p");
        assert!(
            client
                .post(&service.url("/far"), &form, None)
                .await
                .is_err()
        );
        assert!(other.requests().is_empty());
        let far = client.get(&service.url("/far"), &Form::default()).await;
        assert_eq!(far.unwrap().body, b"other");
    }
}
