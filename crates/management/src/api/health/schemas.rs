//! The fields that health checks add to `status` and `reason`.

use crate::route::schema::{Schema, array, either, integer, object, text};

pub(crate) fn passed() -> Schema {
    object()
        .field("status", text())
        .required("status")
        .named("Passed")
}

pub(crate) fn expiring_certificates() -> Schema {
    let certificate = object()
        .field("name subject", text())
        .field("not_after", integer());
    object().field("expired", array(certificate))
}

pub(crate) fn ports() -> Schema {
    object()
        .field("port missing", integer())
        .field("ports", array(integer()))
}

pub(crate) fn protocols() -> Schema {
    object()
        .field("protocol", text())
        .field("protocols", array(text()))
        .field("missing", either(text(), array(text())))
}

pub(crate) fn stopped_vhosts() -> Schema {
    object().field("virtual-hosts", array(text()))
}

pub(crate) fn cluster_size() -> Schema {
    object().field("online target", integer())
}

pub(crate) fn leaderless_queues() -> Schema {
    let queue = object().field("name virtual_host type readable_name", text());
    object().field("queues", array(queue))
}

#[rustfmt::skip]
pub(crate) fn quorum_loss() -> Schema {
    leaderless_queues()
        .explained("shards", integer(), "The number of shards that would lose their quorum")
        .explained("voters_up", array(text()), "The running voters of the metadata group")
}
