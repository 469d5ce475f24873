//! The schemas of the authentication settings in RabbitMQ's format, of the requests for single
//! sign-on, and of the summary of bindings.

use crate::route::schema::{Schema, boolean, count, map, number, object, table, text};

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

#[rustfmt::skip]
pub(crate) fn binding_summary() -> Schema {
    crate::api::traffic::usage::with_usage(object())
        .field("source vhost destination destination_type routing_key properties_key", text())
        .field("arguments", table())
        .explained("group", text(), "Instead of a binding: the prefix of the names in a group")
        .explained("bindings", count(), "The bindings in the group")
        .explained("peers", count(), "The queues and exchanges in the group")
        .explained("rate", number(), "Messages per second that reach the other end from any source")
        .explained("messages", count(), "The messages queued at the other end")
        .named("BindingSummary")
}
