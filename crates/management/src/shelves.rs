//! A queue's ready and parked messages: looking at them without taking them, moving them, sending
//! dead letters home, and pausing the queue.
//!
//! Each takes AMQP's permissions: `read` on the queue, `configure` to pause it, and for a message
//! that goes to another queue what a publish by that queue's name takes. A request works for
//! [`WORK_MAX`] at most, and says `more` if it has not come to the end: then its answer's `from`,
//! as the query parameter of the next request, makes that go on there.

use crate::access::Login;
use crate::amqp::Got;
use crate::bounds::Bounds;
use crate::error::Error;
use crate::extract::{Body, Names, Parameters};
use crate::messages::{GOT_BYTES_MAX, described, number};
use crate::{Shared, arguments, queues};
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::routing::MethodRouter;
use axum::{Extension, Json};
use bytes::Bytes;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::QueueRef;
use warren_model::head::Flags;
use warren_model::message::Message;
use warren_node::shelves::{self, Bookmark, ShelfError, Walk};
use warren_node::{Node, audit};
use warren_protocol::Properties;
use warren_queue::calls::{Found, Shelf};
use warren_queue::death::Origin;
use warren_queue::headers::presented;
use warren_queue::mark::Reason;

/// How long one request moves or deletes messages.
const WORK_MAX: Duration = Duration::from_secs(8);
/// Messages that one look shows at most.
const LOOK_MAX: u32 = 1000;

impl From<ShelfError> for Error {
    fn from(error: ShelfError) -> Self {
        match error {
            ShelfError::Deleted => Self::not_found(error.to_string()),
            ShelfError::Level | ShelfError::Unanswered | ShelfError::NotTaken => {
                Self::unavailable(error.to_string())
            }
        }
    }
}

/// These routes are about parked messages; others about ready ones.
pub(crate) fn parked(routes: MethodRouter<Arc<Node>>) -> MethodRouter<Arc<Node>> {
    routes.layer(Extension(Shelf::Parked))
}

/// One request's work on a queue.
struct Work {
    node: Arc<Node>,
    login: Login,
    vhost: String,
    name: String,
    walk: Walk,
    until: Instant,
    messages: u64,
    /// The place from which the next request is to go on, if the time is over.
    from: Option<String>,
    /// Its name in the audit log, once it changes anything.
    action: Option<&'static str>,
}

/// Work that has failed, or whose client has left, may have changed the queue all the same.
impl Drop for Work {
    fn drop(&mut self) {
        if let Some(action) = self.action {
            let detail = format!("{} messages", self.messages);
            audit::queue_changed(&self.login.who(), action, &self.vhost, &self.name, &detail);
        }
    }
}

impl Work {
    fn begin(
        node: Arc<Node>,
        login: Login,
        (vhost, name): (String, String),
        shelf: Option<Extension<Shelf>>,
        parameters: &Parameters,
    ) -> Result<Self, Error> {
        let from = parameters
            .get("from")
            .map_or(Some(Bookmark::START), Bookmark::parse)
            .ok_or_else(|| Error::bad_request("from must be that of an earlier answer"))?;
        let queue = shelves::find(&node, &login.who(), &vhost, &name, false)?;
        Ok(Self {
            walk: Walk::new(
                &node,
                queue,
                shelf.map_or(Shelf::Ready, |shelf| shelf.0),
                from,
            ),
            node,
            login,
            vhost,
            name,
            until: Instant::now() + WORK_MAX,
            messages: 0,
            from: None,
            action: None,
        })
    }

    /// The next messages, until `limit` are dealt with, none is left, or the time is over.
    async fn next(&mut self, limit: Option<u64>) -> Result<Option<Vec<Found>>, Error> {
        let left = limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.messages));
        let before = self.walk.bookmark();
        let found = self
            .walk
            .next(u32::try_from(left).unwrap_or(u32::MAX))
            .await?;
        let is_left = !found.is_empty() && Instant::now() >= self.until;
        self.from = before.text().filter(|_| is_left);
        Ok(Some(found).filter(|found| !found.is_empty() && self.from.is_none()))
    }

    /// A queue that the user may send messages to. None if there is none of that name.
    fn target(&self, name: &str) -> Result<Option<QueueRef>, Error> {
        let (table, user) = (self.node.metadata().table().read(), self.login.who().user);
        self.node
            .access()
            .check_publish(&table, &user, &self.vhost, "", name.as_bytes())?;
        if self
            .node
            .access()
            .leaves_out(&table, &user, &self.vhost, name)
        {
            return Err(Error::not_authorised(format!(
                "user '{user}' may not write to queue '{name}'"
            )));
        }
        let view = table.queue(&self.vhost, name);
        Ok(view.map(|view| QueueRef {
            id: view.id,
            place: view.place,
        }))
    }

    fn end(self) -> Json<Value> {
        let mut answer = json!({"messages": self.messages, "more": self.from.is_some()});
        if let Some(from) = &self.from {
            answer["from"] = json!(from);
        }
        Json(answer)
    }
}

/// Pauses a queue (PUT), or lets it deliver again.
pub(crate) async fn pause(
    State(node): Shared,
    method: Method,
    Extension(login): Extension<Login>,
    Names((vhost, name)): Names<(String, String)>,
) -> Result<StatusCode, Error> {
    let (who, paused) = (login.who(), method == Method::PUT);
    shelves::pause(
        &node,
        shelves::find(&node, &who, &vhost, &name, true)?,
        paused,
    )
    .await?;
    let action = if paused {
        "queue.pause"
    } else {
        "queue.resume"
    };
    audit::queue_changed(&who, action, &vhost, &name, "");
    Ok(StatusCode::NO_CONTENT)
}

/// Shows the first messages. They stay as they are.
pub(crate) async fn look(
    State(node): Shared,
    Extension(login): Extension<Login>,
    Extension(bounds): Extension<Bounds>,
    shelf: Option<Extension<Shelf>>,
    Names(names): Names<(String, String)>,
    parameters: Parameters,
) -> Result<Json<Value>, Error> {
    let mut work = Work::begin(node, login, names, shelf, &parameters)?;
    let up_to = |name, max: u32| {
        let given = parameters
            .get(name)
            .map(|text| text.parse().ok().filter(|n| *n <= max));
        let wrong = || Error::bad_request(format!("{name} must be a whole number from 0 to {max}"));
        given
            .map(|number: Option<u32>| number.ok_or_else(wrong))
            .transpose()
    };
    let count = up_to("count", LOOK_MAX)?.unwrap_or(10);
    let truncate = up_to("truncate", u32::MAX)?.map(|bytes| bytes as usize);
    let (mut rows, mut bytes, mut memory) = (Vec::new(), 0, bounds.memory(0)?);
    while bytes < GOT_BYTES_MAX
        && let Some(found) = work.next(Some(count.into())).await?
    {
        let size = found.iter().map(|found| found.record.len()).sum();
        memory.merge(bounds.memory(size)?);
        (bytes, work.messages) = (bytes + size, work.messages + found.len() as u64);
        rows.extend(found.iter().filter_map(|found| row(found, truncate)));
    }
    Ok(Json(rows.into()))
}

fn row(found: &Found, truncate: Option<usize>) -> Option<Value> {
    let shown = presented(&found.record, None);
    let message = Message::read(shown.as_deref().unwrap_or(&found.record), 0).ok()?;
    let got = Got {
        redelivered: found.redelivered,
        exchange: String::from_utf8_lossy(message.exchange).into(),
        routing_key: String::from_utf8_lossy(message.routing_key).into(),
        message_count: 0,
        properties: Bytes::copy_from_slice(message.properties),
        body: message.body.to_vec(),
    };
    // A text that is cut within a character would be shown as base64.
    let text = std::str::from_utf8(message.body).ok();
    let truncate = truncate.map(|bytes| text.map_or(bytes, |text| text.floor_char_boundary(bytes)));
    let mut row = described(got, false, truncate);
    let fields = row.as_object_mut()?;
    fields.remove("message_count");
    fields.insert("age_ms".into(), found.age_ms.into());
    fields.extend(
        found
            .reason
            .map(|reason| ("reason".into(), reason.name().into())),
    );
    Some(row)
}

/// Deletes the parked messages (DELETE), or makes them ready again.
pub(crate) async fn unpark(
    State(node): Shared,
    method: Method,
    Extension(login): Extension<Login>,
    Names(names): Names<(String, String)>,
    parameters: Parameters,
) -> Result<Json<Value>, Error> {
    let shelf = Some(Extension(Shelf::Parked));
    let mut work = Work::begin(node, login, names, shelf, &parameters)?;
    let deletes = method == Method::DELETE;
    work.action = Some(if deletes {
        "parked.delete"
    } else {
        "parked.return"
    });
    while let Some(found) = work.next(None).await? {
        let positions = found.iter().map(|found| found.cursor.position).collect();
        work.messages += if deletes {
            work.walk.remove(positions).await?
        } else {
            work.walk.unpark(positions).await?
        };
    }
    Ok(work.end())
}

/// Moves messages to another queue.
pub(crate) async fn move_to(
    State(node): Shared,
    Extension(login): Extension<Login>,
    shelf: Option<Extension<Shelf>>,
    Names(names): Names<(String, String)>,
    parameters: Parameters,
    body: Body,
) -> Result<Json<Value>, Error> {
    let mut work = Work::begin(node, login, names, shelf, &parameters)?;
    let (name, limit) = (body.text("queue")?, number(&body, "count")?);
    let target = work
        .target(name)?
        .ok_or_else(|| queues::none(&work.vhost, name))?;
    work.action = Some("message.move");
    while let Some(found) = work.next(limit).await? {
        let parcels = found
            .iter()
            .filter_map(|f| Some((f.cursor.position, resent(&f.record, None)?, target)));
        work.walk
            .carry(parcels.collect(), &mut work.messages)
            .await?;
    }
    Ok(work.end())
}

/// A record for another queue: as a consumer would get it, so that it is not delayed again, and as
/// it was addressed where it came from. Its history goes on.
fn resent(record: &[u8], origin: Option<Origin<'_>>) -> Option<Bytes> {
    let (shown, mut resent) = (presented(record, None), Vec::new());
    let mut message = Message::read(shown.as_deref().unwrap_or(record), 0).ok()?;
    if let Some(origin) = origin {
        (message.exchange, message.routing_key) = (origin.exchange, origin.routing_key);
    }
    message.append(&mut resent);
    for flag in [Flags::DEAD_LETTER, Flags::KEYS_REPLACED] {
        if Flags::of(record).has(flag) {
            flag.set_in(&mut resent);
        }
    }
    Some(resent.into())
}

/// The dead letters that are to go home.
struct Filter {
    reason: Option<String>,
    age_ms: std::ops::RangeInclusive<u64>,
    headers: Map<String, Value>,
    /// Also messages whose history Warren did not write. A publisher can name any queue in it.
    foreign: bool,
}

impl Filter {
    fn of(body: &Body) -> Result<Self, Error> {
        let (reason, reasons) = (body.optional_text("reason")?, Reason::ALL.map(Reason::name));
        if reason.is_some_and(|reason| !reasons.contains(&reason)) {
            return Err(Error::bad_request(format!(
                "reason must be one of {}",
                reasons.join(", ")
            )));
        }
        let headers = body
            .0
            .get("headers")
            .map_or(Some(Map::new()), |headers| headers.as_object().cloned());
        Ok(Self {
            reason: reason.map(str::to_owned),
            age_ms: number(body, "min_age_ms")?.unwrap_or(0)
                ..=number(body, "max_age_ms")?.unwrap_or(u64::MAX),
            headers: headers.ok_or_else(|| Error::bad_request("headers must be an object"))?,
            foreign: body.flag("foreign")?,
        })
    }

    /// Where a message came from, if it is a dead letter that is to go there.
    fn origin<'a>(&self, found: &'a Found) -> Option<Origin<'a>> {
        if !self.foreign && !Flags::of(&found.record).has(Flags::DEAD_LETTER) {
            return None;
        }
        let headers = Properties::parse(Message::read(&found.record, 0).ok()?.properties)
            .ok()?
            .headers?;
        let has_headers = self.headers.is_empty() || {
            let all = arguments::to_json(headers.as_bytes());
            self.headers
                .iter()
                .all(|(name, value)| name != "BCC" && all.get(name) == Some(value))
        };
        let has_reason = |origin: &Origin<'_>| {
            self.reason
                .as_ref()
                .is_none_or(|r| r.as_bytes() == origin.reason)
        };
        Origin::of(headers).filter(|origin| {
            has_reason(origin) && has_headers && self.age_ms.contains(&found.age_ms)
        })
    }
}

/// Sends dead letters back to the queues that they last died in. Those whose queue is gone stay.
pub(crate) async fn return_home(
    State(node): Shared,
    Extension(login): Extension<Login>,
    Names(names): Names<(String, String)>,
    parameters: Parameters,
    body: Body,
) -> Result<Json<Value>, Error> {
    let mut work = Work::begin(node, login, names, None, &parameters)?;
    let (filter, is_dry) = (Filter::of(&body)?, body.flag("dry_run")?);
    work.action = (!is_dry).then_some("message.return");
    let mut homes: BTreeMap<String, (Option<QueueRef>, u64)> = BTreeMap::new();
    while let Some(found) = work.next(None).await? {
        let mut parcels = Vec::new();
        for (found, origin) in found.iter().filter_map(|f| Some((f, filter.origin(f)?))) {
            let name = String::from_utf8_lossy(origin.queue);
            let home = homes
                .get(&*name)
                .map_or_else(|| work.target(&name), |(home, _)| Ok(*home))?;
            homes.entry(name.into()).or_insert((home, 0)).1 += 1;
            parcels.extend(home.and_then(|home| {
                Some((
                    found.cursor.position,
                    resent(&found.record, Some(origin))?,
                    home,
                ))
            }));
        }
        if is_dry {
            work.messages += parcels.len() as u64;
        } else if !parcels.is_empty() {
            work.walk.carry(parcels, &mut work.messages).await?;
        }
    }
    let mut answer = work.end();
    for (field, is_there) in [("queues", true), ("missing", false)] {
        let homes = homes
            .iter()
            .filter(|(_, (home, _))| home.is_some() == is_there);
        answer[field] = homes
            .map(|(name, (_, count))| (name.clone(), *count))
            .collect();
    }
    Ok(answer)
}
