//! The HTTP backend: a web service decides on each login and permission, in the request format of
//! RabbitMQ's `rabbitmq_auth_backend_http`.

use crate::cache::{Cache, Reuse};
use crate::config::{Common, HttpBackendSection, HttpMethod, InvalidKey};
use crate::web::{Form, Response, Url, WebClient, encode};
use crate::{NAME_BYTES_MAX, excerpt, trust};
use futures::future::BoxFuture;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use warren_auth::BackendError::{self, Refused, Rejected, Unavailable};
use warren_auth::{Authorizer, Credentials, ExternalBackend, Grants, Identity, Question};

/// Maximum number of tags that are taken from a response.
const TAGS_MAX: usize = 64;

/// The backend `http`.
#[derive(Debug)]
pub struct HttpBackend {
    service: Arc<Service>,
    certificate_logins: bool,
}

#[derive(Debug)]
struct Service {
    user: Url,
    vhost: Url,
    resource: Url,
    topic: Option<Url>,
    method: HttpMethod,
    /// Any client can cause logins, so they must not delay the requests of established connections.
    login_client: WebClient,
    permission_client: WebClient,
    /// The words that followed `allow`.
    cache: Cache<Vec<String>>,
    cache_lifetime: Duration,
}

/// A user whom the service has accepted.
#[derive(Debug)]
struct ServiceUser {
    service: Arc<Service>,
    name: String,
    /// The tags, separated by spaces.
    tags: String,
    peer: IpAddr,
}

impl HttpBackend {
    /// Builds the backend.
    ///
    /// # Errors
    /// If a URL or the CA file is invalid.
    pub fn new(section: &HttpBackendSection, common: Common<'_>) -> Result<Self, InvalidKey> {
        let url = |key, text: &str| Url::parse(text).map_err(|why| InvalidKey::new(key, why));
        if section.pool_size == 0 {
            return Err(InvalidKey::new("pool_size", "must be at least 1"));
        }
        let tls = trust::client_config(common.dir, section.ca.as_deref())?;
        let client = || WebClient::new(tls.clone(), section.pool_size.into(), common.timeout);
        let topic = section.topic_path.as_deref();
        let service = Service {
            user: url("user_path", &section.user_path)?,
            vhost: url("vhost_path", &section.vhost_path)?,
            resource: url("resource_path", &section.resource_path)?,
            topic: topic.map(|text| url("topic_path", text)).transpose()?,
            method: section.http_method,
            login_client: client(),
            permission_client: client(),
            cache: Cache::new(common.cache_lifetime),
            cache_lifetime: common.cache_lifetime,
        };
        Ok(Self {
            service: Arc::new(service),
            certificate_logins: section.certificate_logins,
        })
    }
}

impl ExternalBackend for HttpBackend {
    fn name(&self) -> &'static str {
        "http"
    }

    fn handles(&self, credentials: Credentials<'_>) -> bool {
        crate::is_user_login(credentials, self.certificate_logins)
    }

    fn log_in<'a>(
        &'a self,
        credentials: Credentials<'a>,
        peer: IpAddr,
    ) -> BoxFuture<'a, Result<Identity, BackendError>> {
        Box::pin(async move {
            let (name, password) = crate::user_and_password(credentials)?;
            let mut form = Form::default().with("username", name);
            if let Some(password) = password {
                form = form.with("password", password);
            }
            let tags = self.service.log_in(&form, password).await?;
            let user = ServiceUser {
                service: self.service.clone(),
                name: name.to_owned(),
                tags: tags.join(" "),
                peer: peer.to_canonical(),
            };
            Ok(Identity {
                name: name.to_owned(),
                tags,
                grants: Grants::Remote(Arc::new(user)),
                can_be_looked_up: false,
                expires_at_ms: None,
                notes: vec![format!("{} answered allow", self.service.user)],
            })
        })
    }

    fn authorizer(&self, name: &str, tags: &[String], peer: IpAddr) -> Option<Arc<dyn Authorizer>> {
        Some(Arc::new(ServiceUser {
            service: self.service.clone(),
            name: name.to_owned(),
            tags: tags.join(" "),
            peer: peer.to_canonical(),
        }))
    }
}

impl Authorizer for ServiceUser {
    fn ask<'a>(&'a self, question: &'a Question) -> BoxFuture<'a, Result<Duration, BackendError>> {
        let (service, form) = (&self.service, Form::default().with("username", &self.name));
        let (url, form) = match question {
            Question::Vhost(vhost) | Question::ListedVhost(vhost) => {
                let form = form.with("vhost", vhost).with("ip", self.peer.to_string());
                (Some(&service.vhost), form)
            }
            Question::Resource {
                vhost,
                kind,
                name,
                access,
            } => {
                let form = form
                    .with("vhost", vhost)
                    .with("resource", kind)
                    .with("name", name);
                (
                    Some(&service.resource),
                    form.with("permission", access.name()),
                )
            }
            Question::Topic {
                vhost,
                exchange,
                key,
                access,
                client_id,
            } => {
                let mut form = form
                    .with("vhost", vhost)
                    .with("resource", "topic")
                    .with("name", exchange)
                    .with("permission", access.name())
                    .with("routing_key", key)
                    .with("variable_map.username", &self.name)
                    .with("variable_map.vhost", vhost);
                if let Some(client_id) = client_id {
                    form = form.with("variable_map.client_id", client_id);
                }
                (service.topic.as_ref(), form)
            }
        };
        let form = form.with("tags", &self.tags);
        let reuse = match question {
            Question::ListedVhost(_) => Reuse::PositiveAndRefusals,
            Question::Vhost(_) | Question::Resource { .. } | Question::Topic { .. } => {
                Reuse::Positive
            }
        };
        Box::pin(async move {
            match url {
                Some(url) => service.authorize(url, &form, reuse).await,
                None => Ok(service.cache_lifetime),
            }
        })
    }

    fn recheck_after(&self) -> Duration {
        self.service.cache_lifetime
    }

    fn restricts_topics(&self) -> bool {
        self.service.topic.is_some()
    }
}

// The four kinds of request have different parameters, so the form identifies one in the cache.
impl Service {
    /// Returns the user's tags.
    async fn log_in(
        &self,
        form: &Form,
        password: Option<&[u8]>,
    ) -> Result<Vec<String>, BackendError> {
        let fetch = self.ask(&self.login_client, &self.user, form, password);
        self.cache.get(&[form.as_str().as_bytes()], fetch).await
    }

    /// Returns how long the permission holds.
    async fn authorize(
        &self,
        url: &Url,
        form: &Form,
        reuse: Reuse,
    ) -> Result<Duration, BackendError> {
        let fetch = self.ask(&self.permission_client, url, form, None);
        let request = [form.as_str().as_bytes()];
        let (_, lifetime) = self.cache.get_with_lifetime(&request, reuse, fetch).await?;
        Ok(lifetime)
    }

    /// Sends a request, and returns the words that follow `allow`.
    async fn ask(
        &self,
        client: &WebClient,
        url: &Url,
        form: &Form,
        password: Option<&[u8]>,
    ) -> Result<Vec<String>, BackendError> {
        let response = match self.method {
            HttpMethod::Post => client.post(url, form, None).await,
            HttpMethod::Get => client.get(url, form).await,
        };
        parse_answer(url, &response?, password)
    }
}

fn parse_answer(
    url: &Url,
    response: &Response,
    password: Option<&[u8]>,
) -> Result<Vec<String>, BackendError> {
    let (status, body) = (response.status, String::from_utf8_lossy(&response.body));
    let body = body.trim();
    let (verdict, rest) = body.split_once(char::is_whitespace).unwrap_or((body, ""));
    if verdict.eq_ignore_ascii_case("deny") {
        let repeats_password = password.is_some_and(|password| {
            rest.contains(&*String::from_utf8_lossy(password)) || rest.contains(&encode(password))
        });
        return Err(Refused(if rest.is_empty() || repeats_password {
            format!("{url} answered deny")
        } else {
            format!("{url} answered deny: {}", excerpt(rest))
        }));
    }
    match status {
        200 | 201 if verdict.eq_ignore_ascii_case("allow") => {
            let tags = rest
                .split_whitespace()
                .filter(|tag| tag.len() <= NAME_BYTES_MAX);
            Ok(tags.take(TAGS_MAX).map(str::to_lowercase).collect())
        }
        200 | 201 => Err(Unavailable(format!(
            "{url} answered neither allow nor deny"
        ))),
        401 | 403 => Err(Refused(format!("{url} returned status {status}"))),
        // The three exceptions ask the client to try again later.
        400..=499 if !matches!(status, 408 | 425 | 429) => {
            Err(Rejected(format!("{url} returned status {status}")))
        }
        _ => Err(Unavailable(format!("{url} returned status {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::test_service::{TestService, response};
    use std::path::Path;

    /// Logs a user in at a service that responds to `vhost=STATUS-BODY` accordingly.
    async fn user() -> (TestService, Arc<dyn Authorizer>) {
        let service = TestService::start(|request, _| {
            let vhost = request
                .split('&')
                .find_map(|pair| pair.strip_prefix("vhost="));
            let (status, body) = vhost.unwrap_or("200-allow").split_once('-')?;
            Some(response(status.parse().unwrap(), body))
        });
        let url = service.url("/").to_string();
        let section = HttpBackendSection {
            user_path: url.clone(),
            vhost_path: url.clone(),
            resource_path: url,
            ..HttpBackendSection::default()
        };
        let hour = Duration::from_secs(3600);
        let common = Common {
            dir: Path::new(""),
            timeout: hour,
            cache_lifetime: hour,
            key_refresh: hour,
            clock_skew: hour,
        };
        let backend = HttpBackend::new(&section, common).unwrap();
        let login = backend.log_in(Credentials::Verified("ann"), [127, 0, 0, 1].into());
        match login.await.unwrap().grants {
            Grants::Remote(authorizer) => (service, authorizer),
            Grants::Scopes(_) => panic!("the service decides on each permission"),
        }
    }

    #[tokio::test]
    async fn denial_is_distinguished_from_outage() {
        let (_service, user) = user().await;
        for (expected, answers) in [
            ("allowed", "200-allow 201-Allow"),
            (
                "denied",
                "200-deny 403-deny 500-deny 401- 403-allow 404-deny",
            ),
            ("rejected", "400- 404-allow"),
            ("failed", "200- 500-allow 503- 408- 429- 302-allow"),
        ] {
            for answer in answers.split(' ') {
                let result = match user.ask(&Question::Vhost(answer.to_owned())).await {
                    Ok(_) => "allowed",
                    Err(Refused(_)) => "denied",
                    Err(Rejected(_)) => "rejected",
                    Err(Unavailable(_)) => "failed",
                };
                assert_eq!(result, expected, "{answer}");
            }
        }
    }

    #[tokio::test]
    async fn denial_is_reused_only_for_listings() {
        let (service, user) = user().await;
        for (question, expected) in [
            (Question::ListedVhost("200-deny".into()), 1),
            (Question::Vhost("200-deny".into()), 3),
            (Question::ListedVhost("503-".into()), 3),
        ] {
            let before = service.requests().len();
            for _ in 0..3 {
                assert!(user.ask(&question).await.is_err());
            }
            assert_eq!(service.requests().len() - before, expected, "{question:?}");
        }
    }
}
