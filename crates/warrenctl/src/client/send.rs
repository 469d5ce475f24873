//! Sends a request with its credentials and timeouts, and reads or streams the response.

use std::io::Read;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::url::with_query;
use super::{ApiResponse, Client, Request, warn_of_effect};
use crate::failure::Failure;
use crate::local_node::LocalNode;

/// Maximum size of a response body. Exported definitions can be large.
const BODY_BYTES_MAX: u64 = 1 << 30;
/// Response header that lists the accepted but unimplemented arguments or keys.
const WITHOUT_EFFECT: &str = "warren-without-effect";

/// A response whose body has not been read.
type Response = ureq::http::Response<ureq::Body>;

impl Client {
    /// Sends `request` and returns the response without checking its status.
    pub fn send_raw(&self, request: &Request<'_>) -> Result<ApiResponse, Failure> {
        let json = request.body.map(ToString::to_string);
        self.send_bytes(
            request,
            json.as_ref()
                .map(|text| ("application/json", text.as_bytes())),
        )
    }

    /// Like [`Client::send_raw`], with a media type and bytes in place of the request's body.
    pub fn send_bytes(
        &self,
        request: &Request<'_>,
        body: Option<(&str, &[u8])>,
    ) -> Result<ApiResponse, Failure> {
        self.read_response(request, self.start(request, body)?)
    }

    /// Sends a request without a body, and returns the body of a successful response as a stream.
    pub fn download(&self, request: &Request<'_>) -> Result<Box<dyn Read>, Failure> {
        self.stream(request, None)?.or_else(|response| {
            self.parse_response(response)?;
            Ok(Box::new(std::io::empty()))
        })
    }

    /// Like [`Client::send_bytes`], but returns the body of a response with status 200 as a stream.
    pub fn stream(
        &self,
        request: &Request<'_>,
        body: Option<(&str, &[u8])>,
    ) -> Result<Result<Box<dyn Read>, ApiResponse>, Failure> {
        let response = self.start(request, body)?;
        if response.status() == 200 {
            return Ok(Ok(Box::new(response.into_body().into_reader())));
        }
        self.read_response(request, response).map(Err)
    }

    fn start(
        &self,
        request: &Request<'_>,
        body: Option<(&str, &[u8])>,
    ) -> Result<Response, Failure> {
        self.select_node()?;
        let agent = self.local.as_ref().map_or(&self.agent, LocalNode::agent);
        let mut builder = ureq::http::Request::builder()
            .method(request.method.name())
            .uri(with_query(&self.address_of(request), request.query));
        if !self.is_anonymous {
            builder = builder.header("Authorization", &self.authorization);
        }
        for (name, value) in request.headers {
            builder = builder.header(*name, *value);
        }
        if let Some((media_type, _)) = body {
            builder = builder.header("Content-Type", media_type);
        }
        let timeout = self.timeouts.response(request);
        let sent = builder
            .body(body.unwrap_or_default().1)
            .map_err(ureq::Error::Http);
        let sent = sent.and_then(|sent| {
            let mut config = agent.configure_request(sent);
            if self.is_connection_stale.swap(false, Ordering::Relaxed) {
                config = config.max_idle_age(Duration::ZERO);
            }
            // There is no timeout for the whole response, because the body may be large.
            let config = config
                .timeout_resolve(Some(self.timeouts.connect()))
                .timeout_connect(Some(self.timeouts.connect()))
                .timeout_recv_response(Some(timeout))
                .timeout_per_read(Some(timeout))
                .timeout_per_write(Some(timeout));
            // A redirected request would lose its credentials, and a POST would become a GET.
            let config = config.max_redirects(0);
            agent.run(config.allow_non_standard_methods(true).build())
        });
        let response = sent.map_err(|error| self.request_failure(request, &error))?;
        if body.is_some() && !response.status().is_success() {
            self.is_connection_stale.store(true, Ordering::Relaxed);
        }
        match redirect_target(&response) {
            Some(target) => Err(Failure::Protocol(format!(
                "{} returned {}, a redirect to {target}; warrenctl does not follow redirects, so set --url to the final address of the API",
                self.address_of(request),
                response.status().as_u16()
            ))),
            None => Ok(response),
        }
    }

    fn read_response(
        &self,
        request: &Request<'_>,
        mut response: Response,
    ) -> Result<ApiResponse, Failure> {
        let header = response.headers().get(WITHOUT_EFFECT);
        let without_effect = header.map(|names| {
            let names = String::from_utf8_lossy(names.as_bytes()).into_owned();
            let names: Vec<&str> = names.split(',').map(str::trim).collect();
            names.join(", ")
        });
        let body = response.body_mut().with_config().limit(BODY_BYTES_MAX);
        let text = body
            .read_to_string()
            .map_err(|error| self.request_failure(request, &error))?;
        Ok(ApiResponse {
            status: response.status().as_u16(),
            address: self.address_of(request),
            text,
            without_effect,
        })
    }

    fn address_of(&self, request: &Request<'_>) -> String {
        let url = match &self.local {
            Some(_) => LocalNode::URL,
            None => self.addresses.current(),
        };
        format!("{url}{}", request.path)
    }

    fn request_failure(&self, request: &Request<'_>, error: &ureq::Error) -> Failure {
        let failure = match &self.local {
            Some(local) => local.transport_failure(error),
            None => self.transport_failure(error, self.timeouts.response(request)),
        };
        warn_of_effect(failure, request.method, error)
    }
}

/// Returns the target of a redirect without its query, in which a login page may have secrets.
fn redirect_target(response: &Response) -> Option<String> {
    let location = response.headers().get("location");
    let location = location.filter(|_| response.status().is_redirection())?;
    let location = String::from_utf8_lossy(location.as_bytes());
    location.split('?').next().map(str::to_owned)
}
