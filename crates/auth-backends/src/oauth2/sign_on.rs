//! Single sign-on for the management UI: the authorization code flow with PKCE (RFC 7636).
//!
//! The browser keeps the state and the code verifier between the two steps, so the steps may reach
//! different nodes. The node talks to the token endpoint, so a client secret never leaves it.

use super::Oauth2Backend;
use super::provider::Provider;
use crate::config::ClientAuthMethod::{self, ClientSecretBasic, ClientSecretPost};
use crate::config::{Common, InvalidKey, SsoSection};
use crate::web::{Form, Url, WebClient, encode};
use crate::{PROVIDER_POOL_SIZE, excerpt};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures::future::BoxFuture;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::Deserialize as _;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_auth::BackendError::{self, Refused, Unavailable};
use warren_auth::sign_on::{
    CALLBACK_PATH, Grant, SignOnClient, SignOnRequest, SignOnTokens, SingleSignOn,
};

/// The errors with which providers refuse a client's method of authentication.
const CLIENT_ERRORS: [&str; 3] = ["invalid_client", "unauthorized_client", "invalid_request"];

/// Single sign-on at the OpenID Connect provider of the `oauth2` backend.
#[derive(Debug)]
pub struct OpenIdSignOn {
    section: SsoSection,
    description: SignOnClient,
    provider: Arc<Provider>,
    /// Anybody can cause token requests, so they must not compete with the fetches of keys.
    client: WebClient,
}

impl OpenIdSignOn {
    /// Sets up single sign-on for tokens that `backend` will check.
    ///
    /// # Errors
    /// If there is no client id, or the backend has no issuer.
    pub fn new(
        section: &SsoSection,
        backend: &Oauth2Backend,
        common: Common<'_>,
    ) -> Result<Self, InvalidKey> {
        if section.client_id.is_empty() {
            return Err(InvalidKey::new(
                "client_id",
                "set it to the UI's client id at the provider",
            ));
        }
        if section.token_endpoint_auth_method.is_some() && section.client_secret.is_none() {
            return Err(InvalidKey::new(
                "token_endpoint_auth_method",
                "requires client_secret",
            ));
        }
        let (provider, oauth2) = (backend.provider.clone(), &backend.rules.section);
        let (Some(issuer), Some(discovery)) = (&oauth2.issuer, &provider.discovery) else {
            return Err(InvalidKey::new(
                "client_id",
                "single sign-on requires auth.oauth2.issuer",
            ));
        };
        Ok(Self {
            description: SignOnClient {
                client_id: section.client_id.clone(),
                resource_server_id: oauth2.resource_server_id.clone(),
                provider_url: issuer.clone(),
                metadata_url: discovery.to_string(),
                password_form: section.password_form,
            },
            section: section.clone(),
            client: WebClient::new(provider.tls.clone(), PROVIDER_POOL_SIZE, common.timeout),
            provider,
        })
    }

    async fn authorization_request(&self, ui_url: &str) -> Result<SignOnRequest, BackendError> {
        parse_ui_url(ui_url)?;
        let endpoint = self.provider.endpoint("authorization_endpoint").await?;
        let (state, verifier) = (random_text()?, random_text()?);
        let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
        let query = form_of(&self.section.authorization_endpoint_params)
            .with("response_type", "code")
            .with("client_id", &self.section.client_id)
            .with("redirect_uri", format!("{ui_url}{CALLBACK_PATH}"))
            .with(
                "scope",
                self.section.scopes.as_deref().unwrap_or("openid profile"),
            )
            .with("state", &state)
            .with("code_challenge", challenge)
            .with("code_challenge_method", "S256");
        let url = endpoint.with_query(&query);
        Ok(SignOnRequest {
            url,
            state,
            verifier,
        })
    }

    async fn request_tokens(
        &self,
        ui_url: &str,
        grant: Grant<'_>,
    ) -> Result<SignOnTokens, BackendError> {
        let origin = parse_ui_url(ui_url)?.origin();
        let endpoint = self.provider.endpoint("token_endpoint").await?;
        let form = form_of(&self.section.token_endpoint_params);
        let form = match grant {
            Grant::Code { code, verifier } => form
                .with("grant_type", "authorization_code")
                .with("code", code)
                .with("code_verifier", verifier)
                .with("redirect_uri", format!("{ui_url}{CALLBACK_PATH}")),
            Grant::Refresh(token) => form
                .with("grant_type", "refresh_token")
                .with("refresh_token", token),
        };
        let (mut status, mut body) = self
            .post_as_client(&endpoint, form.clone(), origin.clone())
            .await?;
        // Entra ID refuses a refresh without a scope if the client is also the API. The first request
        // has none, because other providers refuse a scope that the user was not granted.
        if let (Grant::Refresh(_), Some(scopes)) = (grant, &self.section.scopes)
            && status == 400
            && body["error"] != "invalid_grant"
            && !self.section.token_endpoint_params.contains_key("scope")
        {
            let form = form.with("scope", scopes);
            (status, body) = self.post_as_client(&endpoint, form, origin).await?;
        }
        let text = |name: &str| body[name].as_str().map(str::to_owned);
        let Some(access_token) = text("access_token").filter(|_| status == 200) else {
            // The error's description is left out, because some providers quote the grant in it.
            return Err(match text("error").filter(|_| status < 500) {
                Some(error) => Refused(format!(
                    "the provider refused the login: {}",
                    excerpt(&error)
                )),
                None => Unavailable(format!("{endpoint} returned status {status} and no token")),
            });
        };
        let lifetime = &body["expires_in"];
        Ok(SignOnTokens {
            access_token,
            refresh_token: text("refresh_token"),
            expires_in_s: lifetime
                .as_u64()
                .or_else(|| lifetime.as_str()?.parse().ok()),
            logout_url: self.logout_url(ui_url, text("id_token")).await,
        })
    }

    /// Sends a token request with the client's credentials, and returns the status and the body.
    async fn post_as_client(
        &self,
        endpoint: &Url,
        form: Form,
        origin: String,
    ) -> Result<(u16, Value), BackendError> {
        let id = &self.section.client_id;
        let Some(secret) = &self.section.client_secret else {
            // Entra ID requires the origin of a single-page application, and refuses that of other
            // clients. Keycloak responds with 403 unless the client's web origins list it.
            let (form, header) = (form.with("client_id", id), Some(("Origin", origin)));
            let (status, body) = self.post(endpoint, form.clone(), header).await?;
            if !is_client_refused(status, &body) {
                return Ok((status, body));
            }
            return self.post(endpoint, form, None).await;
        };
        let methods = self.auth_methods().await?;
        if methods.contains(&ClientSecretBasic) {
            let credentials = format!("{}:{}", encode(id.as_bytes()), encode(secret.0.as_bytes()));
            let value = format!("Basic {}", STANDARD.encode(credentials));
            let header = Some(("Authorization", value));
            let (status, body) = self.post(endpoint, form.clone(), header).await?;
            if !is_client_refused(status, &body) || !methods.contains(&ClientSecretPost) {
                return Ok((status, body));
            }
        }
        let form = form.with("client_id", id).with("client_secret", &secret.0);
        self.post(endpoint, form, None).await
    }

    /// Returns the methods for which the client may be registered. The provider's metadata does not
    /// say which of the supported methods that is.
    async fn auth_methods(&self) -> Result<Vec<ClientAuthMethod>, BackendError> {
        if let Some(method) = self.section.token_endpoint_auth_method {
            return Ok(vec![method]);
        }
        let metadata = self.provider.metadata().await?;
        let supported = metadata["token_endpoint_auth_methods_supported"].as_array();
        Ok(match supported {
            Some(names) => names
                .iter()
                .filter_map(|name| ClientAuthMethod::deserialize(name).ok())
                .collect(),
            None => vec![ClientSecretBasic, ClientSecretPost],
        })
    }

    async fn post(
        &self,
        endpoint: &Url,
        form: Form,
        header: Option<(&'static str, String)>,
    ) -> Result<(u16, Value), BackendError> {
        let response = self.client.post(endpoint, &form, header).await?;
        let body = serde_json::from_slice(&response.body).unwrap_or_default();
        Ok((response.status, body))
    }

    async fn logout_url(&self, ui_url: &str, id_token: Option<String>) -> Option<String> {
        // The endpoint is optional.
        let endpoint = self.provider.endpoint("end_session_endpoint").await.ok()?;
        let mut query = Form::default()
            .with("client_id", &self.section.client_id)
            .with("post_logout_redirect_uri", ui_url);
        if let Some(id_token) = id_token {
            query = query.with("id_token_hint", id_token);
        }
        Some(endpoint.with_query(&query))
    }
}

impl SingleSignOn for OpenIdSignOn {
    fn client(&self) -> &SignOnClient {
        &self.description
    }

    fn begin<'a>(&'a self, ui_url: &'a str) -> BoxFuture<'a, Result<SignOnRequest, BackendError>> {
        Box::pin(self.authorization_request(ui_url))
    }

    fn redeem<'a>(
        &'a self,
        ui_url: &'a str,
        grant: Grant<'a>,
    ) -> BoxFuture<'a, Result<SignOnTokens, BackendError>> {
        Box::pin(self.request_tokens(ui_url, grant))
    }
}

/// Returns whether a response refuses the way in which the client identified itself, not the grant.
fn is_client_refused(status: u16, body: &Value) -> bool {
    let error = body["error"].as_str().unwrap_or_default();
    error != "invalid_grant" && (matches!(status, 401 | 403) || CLIENT_ERRORS.contains(&error))
}

/// Checks the form of the UI's URL. The provider checks that it is registered.
fn parse_ui_url(text: &str) -> Result<Url, BackendError> {
    let url = Url::parse(text).ok().filter(|_| text.ends_with('/'));
    url.ok_or_else(|| Refused("ui_url must be an http or https URL that ends with a slash".into()))
}

fn form_of(parameters: &BTreeMap<String, String>) -> Form {
    parameters
        .iter()
        .fold(Form::default(), |form, (name, value)| {
            form.with(name, value)
        })
}

fn random_text() -> Result<String, BackendError> {
    let mut bytes = [0; 32];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| Unavailable("failed to generate random bytes".to_owned()))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}
