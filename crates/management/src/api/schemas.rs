//! The parts of schemas that several topics share.

use crate::route::schema::{Schema, array, either, integer, number, object, text};

/// The space-separated counters in `names`, each with its rate in a field named `*_details`.
pub(crate) fn counters(names: &str) -> Schema {
    names.split_whitespace().fold(object(), |all, name| {
        all.field(name, integer())
            .field(&format!("{name}_details"), rate())
    })
}

fn rate() -> Schema {
    let sample = object().field("sample timestamp", integer());
    object()
        .field("rate avg avg_rate", number())
        .field("samples", array(sample))
        .named("Rate")
}

pub(crate) fn message_stats() -> Schema {
    counters(
        "publish publish_in publish_out confirm return_unroutable drop_unroutable deliver \
         deliver_no_ack deliver_get get get_no_ack get_empty redeliver ack dead_letter drop",
    )
    .named("MessageStats")
}

pub(crate) fn queue_totals() -> Schema {
    counters("messages messages_ready messages_unacknowledged")
}

pub(crate) fn queue_name() -> Schema {
    object().field("name vhost", text())
}

/// Tags in a request, as a list or separated by commas.
pub(crate) fn tags() -> Schema {
    either(text(), array(text()))
}
