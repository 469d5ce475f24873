//! The routes that operate on messages as the calling user.

use super::browse::SetAction;
use super::{
    browse, consume, delayed, groups, retained, room, scan, schemas, settled, stream, transfer,
    unacked,
};
use crate::auth::rights::AccessRule::{Administrator, Vhost};
use crate::route::Consistency::Linearizable;
use crate::route::ResponseKind::{Array, Done, One};
use crate::route::query::Query;
use crate::route::schema::{count, range, typed};
use crate::route::{Budget, Route, delete, get, post, put};
use warren_api_types::queues::{BlockedGroup, BulkResult, SettledStatus, UnackedMessage};
use warren_queue::protocol::MessageSet;

const FROM: Query = Query::text(
    "from",
    "Bookmark from an earlier response with `more` set; resumes from there",
);
const WORK_MS: Query = Query::new(
    "work_ms",
    || range(0, scan::WORK_MS_MAX),
    "Milliseconds after which the request returns with `more` set; default 8000",
);
const COUNT: Query = Query::new(
    "count",
    || range(0, 1000),
    "Maximum number of messages; default 10",
);
const ALLOW_LOSS: Query = Query::flag(
    room::ALLOW_LOSS,
    "Add the messages even if a full queue then drops its oldest; otherwise the request stops with 409",
);
const TRUNCATE: Query = Query::new("truncate", count, "Maximum number of bytes of each body");

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        post("/api/exchanges/{vhost}/{exchange}/publish", super::publish, Vhost, Linearizable)
            .describe("Publish a message (for testing)", One(schemas::routed))
            .body(schemas::new_message)
            .budget(Budget::Publish),
        delete("/api/queues/{vhost}/{queue}/contents", super::purge, Vhost, Linearizable)
            .describe("Purge a queue's ready, delayed and parked messages", Done)
            .budget(Budget::Session),
        post("/api/queues/{vhost}/{queue}/get", super::get, Vhost, Linearizable)
            .describe("Get messages from a queue (for testing)", Array(schemas::message))
            .body(schemas::new_get)
            .budget(Budget::Session),
        put("/api/queues/{vhost}/{queue}/pause", browse::pause, Vhost, Linearizable)
            .describe("Pause a queue's deliveries; publishing continues", Done)
            .budget(Budget::Session),
        delete("/api/queues/{vhost}/{queue}/pause", browse::pause, Vhost, Linearizable)
            .describe("Resume a paused queue", Done)
            .budget(Budget::Session),
        get("/api/queues/{vhost}/{queue}/messages", browse::browse, Vhost, Linearizable)
            .describe("Browse the first `count` ready messages without consuming them", Array(schemas::peeked))
            .query([COUNT, TRUNCATE])
            .budget(Budget::Session),
        post("/api/queues/{vhost}/{queue}/messages/search", browse::search, Vhost, Linearizable)
            .describe("Search the ready messages without consuming them", One(schemas::search_page))
            .body(schemas::new_search)
            .query([COUNT, TRUNCATE, FROM, WORK_MS])
            .budget(Budget::Session),
        post("/api/queues/{vhost}/{queue}/messages/delete", browse::delete, Vhost, Linearizable)
            .describe("Delete selected ready messages", One(typed::<BulkResult>))
            .body(schemas::new_deletion)
            .query([FROM, WORK_MS])
            .budget(Budget::Session),
        post("/api/queues/{vhost}/{queue}/move", browse::move_to, Vhost, Linearizable)
            .describe("Move ready messages to another queue", One(typed::<BulkResult>))
            .body(schemas::new_move)
            .query([FROM, WORK_MS, ALLOW_LOSS])
            .budget(Budget::Session),
        post("/api/queues/{vhost}/{queue}/import", transfer::import, Administrator, Linearizable)
            .describe("Append the messages of an offline export to a queue, without routing them", Done)
            .body(schemas::new_messages)
            .query([ALLOW_LOSS])
            .budget(Budget::Publish),
        post("/api/queues/{vhost}/{queue}/return", browse::return_dead_letters, Vhost, Linearizable)
            .describe("Return dead letters to the queues from which they were last dead-lettered", One(typed::<BulkResult>))
            .body(schemas::new_return)
            .query([FROM, WORK_MS, ALLOW_LOSS])
            .budget(Budget::Session),
        get("/api/queues/{vhost}/{queue}/parked", browse::browse, Vhost, Linearizable)
            .describe("Browse the first `count` parked messages, with the reason for each", Array(schemas::peeked))
            .query([COUNT, TRUNCATE])
            .budget(Budget::Session)
            .with(MessageSet::Parked),
        delete("/api/queues/{vhost}/{queue}/parked", browse::empty_set, Vhost, Linearizable)
            .describe("Delete the parked messages", One(typed::<BulkResult>))
            .query([FROM, WORK_MS])
            .budget(Budget::Session)
            .with(SetAction::DeleteParked),
        post("/api/queues/{vhost}/{queue}/parked/return", browse::return_parked, Vhost, Linearizable)
            .describe("Make the parked messages ready again", One(typed::<BulkResult>))
            .query([FROM, WORK_MS, ALLOW_LOSS])
            .budget(Budget::Session),
        post("/api/queues/{vhost}/{queue}/parked/move", browse::move_to, Vhost, Linearizable)
            .describe("Move parked messages to another queue", One(typed::<BulkResult>))
            .body(schemas::new_move)
            .query([FROM, WORK_MS, ALLOW_LOSS])
            .budget(Budget::Session)
            .with(MessageSet::Parked),
        get("/api/queues/{vhost}/{queue}/delayed", delayed::list, Vhost, Linearizable)
            .describe("List delayed messages in the order in which they become due", Array(schemas::delayed))
            .query([COUNT, TRUNCATE, Query::text("after", "Id of the last message of the previous page")])
            .budget(Budget::Session),
        delete("/api/queues/{vhost}/{queue}/delayed/{id}", delayed::cancel, Vhost, Linearizable)
            .describe("Cancel a delayed message", Done)
            .budget(Budget::Session),
        post("/api/queues/{vhost}/{queue}/delayed/purge", browse::empty_set, Vhost, Linearizable)
            .describe("Cancel all delayed messages", One(typed::<BulkResult>))
            .query([FROM, WORK_MS])
            .budget(Budget::Session)
            .with(SetAction::CancelDelayed),
        get("/api/queues/{vhost}/{queue}/groups", groups::list, Vhost, Linearizable)
            .describe("List the 100 blocked message groups with the most waiting messages", Array(typed::<BlockedGroup>))
            .budget(Budget::Session),
        get("/api/queues/{vhost}/{queue}/unacked", unacked::list, Vhost, Linearizable)
            .describe("List the unacknowledged messages with their holders, oldest first", Array(typed::<UnackedMessage>))
            .query([Query::new("count", || range(1, 1000), "Maximum number of messages; default 100")])
            .budget(Budget::Session),
        get("/api/queues/{vhost}/{queue}/settled", settled::get, Vhost, Linearizable)
            .describe("Check whether the messages before a mark are finished", One(typed::<SettledStatus>))
            .query([Query::text("mark", "Mark from an earlier response; defaults to the current end of the queue")])
            .budget(Budget::Session),
        post("/api/queues/{vhost}/{queue}/consume", consume::consume, Vhost, Linearizable)
            .describe("Get messages that stay unacknowledged until a later request", One(schemas::consumed))
            .body(schemas::new_consume)
            .budget(Budget::Session)
            .with(consume::IdleSessions::default()),
        get("/api/retained/{vhost}", retained::list, Vhost, Linearizable)
            .describe("List retained MQTT messages, sorted by topic", One(schemas::retained_page))
            .query([Query::text("filter", "An MQTT topic or filter; the default is all topics"), Query::text("after", "The `next` of the previous page"), COUNT, TRUNCATE])
            .budget(Budget::Session),
        post("/api/retained/{vhost}/delete", retained::delete, Vhost, Linearizable)
            .describe("Delete the retained MQTT messages that match a filter", One(schemas::retained_deletion))
            .body(schemas::new_retained_deletion)
            .budget(Budget::Session),
        get("/api/streams/{vhost}/{queue}/messages", stream::browse, Vhost, Linearizable)
            .describe("Browse a stream's messages from an offset or a time", One(schemas::stream_page))
            .query([
                COUNT,
                TRUNCATE,
                Query::text("offset", "first (the default), next, an offset, or -N for the last N messages"),
                Query::new("timestamp_ms", count, "Unix time in milliseconds from which to read, instead of an offset"),
            ])
            .budget(Budget::Session),
    ]
}
