//! The schemas of the authentication settings in RabbitMQ's format, and of the requests for single
//! sign-on.

use crate::route::schema::{Schema, boolean, map, object, text};

pub(crate) fn auth() -> Schema {
    let server = object().field("id oauth_provider_url oauth_metadata_url", text());
    object()
        .field("oauth_enabled oauth_disable_basic_auth", boolean())
        .field("oauth_client_id", text())
        .field("oauth_resource_servers", map(server))
        .required("oauth_enabled")
        .named("Auth")
}

pub(crate) fn new_sign_on() -> Schema {
    object()
        .field("ui_url", text())
        .required("ui_url")
        .named("NewSignOn")
}

pub(crate) fn new_grant() -> Schema {
    object()
        .field("ui_url code verifier refresh_token", text())
        .required("ui_url")
        .named("NewGrant")
}
