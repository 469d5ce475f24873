//! The HTTP backend: a web service decides on each login and permission, in the request format of
//! RabbitMQ's `rabbitmq_auth_backend_http`.

use crate::cache::Cache;
use crate::config::{Common, HttpBackendSection, HttpMethod, InvalidKey};
use crate::web::{Form, Url, WebClient, encode};
use crate::{NAME_BYTES_MAX, excerpt, trust};
use futures::future::BoxFuture;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use warren_auth::BackendError::{self, Refused, Unavailable};
use warren_auth::{Authorizer, Credentials, ExternalBackend, Grants, Identity, Question};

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
    client: WebClient,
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
        let roots = trust::load_roots(common.dir, section.ca.as_deref())?;
        let topic = section.topic_path.as_deref();
        let service = Service {
            user: url("user_path", &section.user_path)?,
            vhost: url("vhost_path", &section.vhost_path)?,
            resource: url("resource_path", &section.resource_path)?,
            topic: topic.map(|text| url("topic_path", text)).transpose()?,
            method: section.http_method,
            client: WebClient::new(&roots, common.timeout),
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
            let tags = self
                .service
                .ask(&self.service.user, &form, password)
                .await?;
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
                expires_at_ms: None,
                notes: vec![format!("{} answered allow", self.service.user)],
            })
        })
    }
}

impl Authorizer for ServiceUser {
    fn ask<'a>(&'a self, question: &'a Question) -> BoxFuture<'a, Result<(), BackendError>> {
        let (service, form) = (&self.service, Form::default().with("username", &self.name));
        let (url, form) = match question {
            Question::Vhost(vhost) => {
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
            } => {
                let form = form
                    .with("vhost", vhost)
                    .with("resource", "topic")
                    .with("name", exchange)
                    .with("permission", access.name())
                    .with("routing_key", key)
                    .with("variable_map.username", &self.name)
                    .with("variable_map.vhost", vhost);
                (service.topic.as_ref(), form)
            }
        };
        let form = form.with("tags", &self.tags);
        Box::pin(async move {
            match url {
                Some(url) => service.ask(url, &form, None).await.map(drop),
                None => Ok(()),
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

impl Service {
    /// Sends a request unless its answer is cached. Returns the words that follow `allow`.
    async fn ask(
        &self,
        url: &Url,
        form: &Form,
        password: Option<&[u8]>,
    ) -> Result<Vec<String>, BackendError> {
        let fetch = async {
            let response = match self.method {
                HttpMethod::Post => self.client.post(url, form, None).await,
                HttpMethod::Get => self.client.get(url, form).await,
            };
            let response = response.map_err(Unavailable)?;
            if !matches!(response.status, 200 | 201) {
                return Err(Unavailable(format!(
                    "{url} returned status {}",
                    response.status
                )));
            }
            parse_answer(url, &String::from_utf8_lossy(&response.body), password)
        };
        // The four kinds of request have different parameters, so the form identifies a request.
        self.cache.get(&[form.as_bytes()], fetch).await
    }
}

fn parse_answer(
    url: &Url,
    body: &str,
    password: Option<&[u8]>,
) -> Result<Vec<String>, BackendError> {
    let body = body.trim();
    let (verdict, rest) = body.split_once(char::is_whitespace).unwrap_or((body, ""));
    if verdict.eq_ignore_ascii_case("allow") {
        let tags = rest
            .split_whitespace()
            .filter(|tag| tag.len() <= NAME_BYTES_MAX);
        return Ok(tags.map(str::to_lowercase).collect());
    }
    if !verdict.eq_ignore_ascii_case("deny") {
        return Err(Unavailable(format!(
            "{url} answered neither allow nor deny"
        )));
    }
    let repeats_password = password.is_some_and(|password| {
        rest.contains(&*String::from_utf8_lossy(password)) || rest.contains(&encode(password))
    });
    Err(Refused(if rest.is_empty() || repeats_password {
        format!("{url} answered deny")
    } else {
        format!("{url} answered deny: {}", excerpt(rest))
    }))
}
