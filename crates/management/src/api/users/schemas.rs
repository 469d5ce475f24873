//! The schemas of users and permissions in RabbitMQ's format, and of this topic's requests.

use crate::api::schemas::tags;
use crate::route::schema::{Schema, array, boolean, choice, integer, map, object, pattern, text};

pub(crate) fn user() -> Schema {
    object()
        .field("name password_hash hashing_algorithm", text())
        .field("tags", array(text()))
        .field("limits", map(integer()))
        .named("User")
}

pub(crate) fn whoami() -> Schema {
    object()
        .field("name", text())
        .field("tags", array(text()))
        .field("is_internal_user", boolean())
        .required("name tags is_internal_user")
        .named("Whoami")
}

pub(crate) fn permission() -> Schema {
    object()
        .field("user vhost configure write read", text())
        .named("Permission")
}

pub(crate) fn topic_permission() -> Schema {
    object()
        .field("user vhost exchange write read", text())
        .named("TopicPermission")
}

pub(crate) fn login_attempts() -> Schema {
    const COUNTS: &str = "auth_attempts auth_attempts_failed auth_attempts_succeeded";
    object()
        .field("protocol", text())
        .field(COUNTS, integer())
        .required(&format!("protocol {COUNTS}"))
        .named("LoginAttempts")
}

pub(crate) fn new_user() -> Schema {
    let algorithms = [
        "argon2id",
        "rabbit_password_hashing_sha256",
        "rabbit_password_hashing_sha512",
        "SHA256",
        "SHA512",
    ];
    object()
        .field("password password_hash", text())
        .field("tags", tags())
        .field("hashing_algorithm", choice(&algorithms))
        .required("tags")
        .named("NewUser")
}

pub(crate) fn old_users() -> Schema {
    object()
        .field("users", array(text()))
        .required("users")
        .named("OldUsers")
}

pub(crate) fn new_permission() -> Schema {
    object()
        .field("configure write read", pattern())
        .required("configure write read")
        .named("NewPermission")
}

pub(crate) fn new_topic_permission() -> Schema {
    object()
        .field("exchange", text())
        .field("write read", pattern())
        .required("exchange write read")
        .named("NewTopicPermission")
}

pub(crate) fn new_login() -> Schema {
    object()
        .field("token user password", text())
        .named("NewLogin")
}
