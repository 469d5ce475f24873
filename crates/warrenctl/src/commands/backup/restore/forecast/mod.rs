//! Gets the node's preview of a backup's messages: first for each queue alone, and then for the queues
//! that dead letters connect.
//!
//! Cost: one pass over the sections of the queues that may lose a message. Other sections are not read.

mod batch;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use warren_api_types::preview::Accuracy;
use warren_api_types::restore::RestoreState;
use warren_api_types::restore_preview::{RestoredQueue, SavedQueue};
use warren_backup::QueueKind;

use super::Options;
use super::api::RestoreApi;
use super::definitions::{RowsByVhost, Stage, rows_by_vhost};
use super::object::Object;
use super::settings::{self, CheckedQueue};
use super::source::{Skip, Source, describe_queue};
use crate::client::{Method, Request, segment};
use crate::failure::Failure;
use crate::output;
use batch::Batch;
use survey::Survey;

/// The runs of messages that all queues share, and the least that each gets.
const RUNS_MAX: usize = 1 << 15;
const QUEUE_RUNS_MIN: usize = 16;

/// The preview of each queue that has messages.
pub(super) struct Forecast {
    queues: BTreeMap<Object, QueueForecast>,
}

struct QueueForecast {
    checked: CheckedQueue,
    /// The summary of its messages, unless it cannot lose any.
    saved: Option<SavedQueue>,
    losses: RestoredQueue,
    conflict: Option<String>,
    warning: Option<String>,
}

/// The messages that leave one queue as soon as it is restored.
#[derive(Serialize)]
pub(super) struct Departures<'a> {
    pub(super) object: String,
    vhost: &'a str,
    name: &'a str,
    /// All of its messages in the backup.
    pub(super) messages: u64,
    #[serde(flatten)]
    pub(super) losses: &'a RestoredQueue,
}

impl Forecast {
    pub(super) fn new(
        source: &Source,
        api: &RestoreApi<'_>,
        options: &Options,
    ) -> Result<Self, Failure> {
        let policies = rows_by_vhost(source, &[Stage::Vhosts, Stage::Policies])?;
        let checked = settings::check(api, &source.queues, &policies, |visit| {
            source.read_definitions(visit)
        })?;
        let summaries = summarize(source, &checked, options)?;
        let mut forecast = Self {
            queues: BTreeMap::new(),
        };
        for (checked, saved) in checked.into_iter().zip(summaries) {
            let conflict = (source.is_copy && checked.target.has_dead_letter_exchange).then(|| {
                "a policy would give the copy a dead-letter exchange; choose a name that it does not match".to_owned()
            });
            let (object, losses) = (
                Object::of_queue(&checked.queue.info),
                RestoredQueue::default(),
            );
            forecast.queues.insert(
                object,
                QueueForecast {
                    checked,
                    saved,
                    losses,
                    conflict,
                    warning: None,
                },
            );
        }
        for follows_dead_letters in [false, true] {
            let mut batches = forecast.batches(follows_dead_letters);
            while !batches.is_empty() {
                batches = forecast.request(source, api, &policies, batches)?;
            }
        }
        Ok(forecast)
    }

    /// Divides either all summarized queues into pages, or those that send dead letters by virtual host.
    fn batches(&self, follows_dead_letters: bool) -> Vec<Batch> {
        let (mut batches, mut runs) = (BTreeMap::<_, Batch>::new(), 0);
        for (object, queue) in &self.queues {
            let Some(saved) = queue.summary() else {
                continue;
            };
            runs += saved.runs.len();
            let page = (!follows_dead_letters).then_some((queue.checked.page, runs / RUNS_MAX));
            if !follows_dead_letters || queue.sends_dead_letters() {
                let vhost = &queue.checked.queue.info.vhost;
                let batch = batches.entry((vhost, page)).or_default();
                (batch.vhost, batch.follows_dead_letters) = (vhost.clone(), follows_dead_letters);
                batch.objects.insert(object.clone());
            }
        }
        batches.into_values().collect()
    }

    /// Sends the batches, and returns those that must be repeated with more objects.
    fn request(
        &mut self,
        source: &Source,
        api: &RestoreApi<'_>,
        policies: &RowsByVhost,
        batches: Vec<Batch>,
    ) -> Result<Vec<Batch>, Failure> {
        let documents = batch::read_definitions(source, &batches, policies)?;
        let mut incomplete = Vec::new();
        for (mut batch, document) in batches.into_iter().zip(documents) {
            let (objects, saved): (Vec<Object>, Vec<SavedQueue>) = batch
                .objects
                .iter()
                .filter_map(|object| {
                    Some((object.clone(), self.queues.get(object)?.summary()?.clone()))
                })
                .unzip();
            let preview = match batch.send(api, &document, saved) {
                Err(Failure::Data(cause)) if batch.follows_dead_letters => {
                    self.give_up_following(api, &batch.vhost, &cause)?;
                    continue;
                }
                response => response?,
            };
            if batch.extend(&preview) {
                incomplete.push(batch);
                continue;
            }
            for (object, losses) in objects.into_iter().zip(preview.queues) {
                self.queues
                    .entry(object)
                    .and_modify(|queue| queue.set_losses(losses));
            }
        }
        Ok(incomplete)
    }

    /// Dead letters that exceed the limits of a preview are a conflict if there is any live message.
    fn give_up_following(
        &mut self,
        api: &RestoreApi<'_>,
        vhost: &str,
        cause: &str,
    ) -> Result<(), Failure> {
        let path = format!("/api/vhosts/{}", segment(vhost));
        let present = match api.send(Request::new(Method::Get, &path), None) {
            // The virtual host does not exist yet.
            Err(Failure::Data(_)) => 0,
            response => response?["messages"].as_u64().unwrap_or(u64::MAX),
        };
        let queues = Vec::from_iter(
            self.queues
                .values_mut()
                .filter(|queue| queue.checked.queue.info.vhost == vhost),
        );
        if present
            <= queues
                .iter()
                .map(|queue| queue.checked.target.messages)
                .sum::<u64>()
        {
            output::write_status(&format!(
                "warning: dead letters in vhost {vhost:?} may displace restored messages: {cause}"
            ));
            return Ok(());
        }
        for queue in queues
            .into_iter()
            .filter(|queue| queue.sends_dead_letters())
        {
            queue.conflict = Some(format!(
                "its dead letters may displace live messages: {cause}"
            ));
        }
        Ok(())
    }

    /// Returns the queues whose messages would displace live ones, or leave a copy.
    pub(super) fn conflicts(&self) -> Vec<Skip> {
        let queues = self
            .queues
            .values()
            .filter(|queue| queue.checked.target.state != RestoreState::Loaded);
        queues
            .filter_map(|queue| {
                Some(Skip::of_queue(
                    &queue.checked.queue.info,
                    queue.conflict.as_ref()?,
                ))
            })
            .collect()
    }

    /// Reports the effects that are neither conflicts nor certain losses.
    pub(super) fn warn(&self) {
        for queue in self.queues.values() {
            let at_risk = queue.losses.at_risk;
            let uncertain = (at_risk > 0).then(|| {
                format!("dead letters with unknown routes may displace {at_risk} restored messages")
            });
            for warning in queue.warning.iter().chain(&uncertain) {
                let object = describe_queue(&queue.checked.queue.info);
                output::write_status(&format!("warning: {object}: {}", output::cell_of(warning)));
            }
        }
    }

    /// Returns the departures from those queues of `source` that have any.
    pub(super) fn departures<'a>(&'a self, source: &'a Source) -> Vec<Departures<'a>> {
        let all = source.queues.iter().filter_map(|queue| {
            let losses = &self.queues.get(&Object::of_queue(&queue.info))?.losses;
            (losses.total() > 0).then(|| Departures {
                object: describe_queue(&queue.info),
                vhost: &queue.info.vhost,
                name: &queue.info.name,
                messages: queue.messages,
                losses,
            })
        });
        all.collect()
    }

    /// Whether a later forecast may differ.
    pub(super) fn depends_on_time(&self) -> bool {
        self.queues
            .values()
            .any(|queue| queue.checked.target.ttl_ms.is_some() || may_lose_messages(&queue.checked))
    }
}

impl QueueForecast {
    /// The messages of a conflicting queue are not restored, so they affect no other.
    fn summary(&self) -> Option<&SavedQueue> {
        self.saved.as_ref().filter(|_| self.conflict.is_none())
    }

    fn sends_dead_letters(&self) -> bool {
        self.losses.dead_letter_exchange.is_some() && self.losses.total() > 0
    }

    fn set_losses(&mut self, losses: RestoredQueue) {
        self.losses = losses;
        let Some(live) = self.losses.displaces.take() else {
            return;
        };
        let is_own = live.name == self.checked.queue.info.name;
        let verb = if live.accuracy == Accuracy::Exact {
            "would"
        } else {
            "may"
        };
        let mut reason = match is_own {
            true => format!("the backup's messages {verb} exceed its length limit"),
            false => format!(
                "its dead letters {verb} exceed the length limit of queue '{}'",
                live.name
            ),
        };
        match live.refuses_publishes {
            true => reason.push_str(", and make that queue refuse publishes"),
            false => reason += &format!(", and displace some of the {} there", live.messages),
        }
        // Appending was requested and drops nothing. An earlier attempt may have declared the target.
        let is_resumed = self.checked.target.state == RestoreState::Loading;
        if live.refuses_publishes && (is_own || is_resumed) {
            self.warning = Some(reason);
            return;
        }
        if !is_own && self.losses.expired > 0 {
            reason.push_str("; --restart-ttl keeps them from expiring at once");
        }
        self.conflict = Some(reason);
    }
}

/// Reads the queues that may lose messages, or displace live ones.
fn summarize(
    source: &Source,
    checked: &[CheckedQueue],
    options: &Options,
) -> Result<Vec<Option<SavedQueue>>, Failure> {
    let senders = checked
        .iter()
        .filter(|found| found.target.has_dead_letter_exchange && may_lose_messages(found));
    let vhosts = BTreeSet::from_iter(senders.map(|found| &found.queue.info.vhost));
    let mut selected = Vec::from_iter(checked.iter().filter(|found| {
        let is_bounded = found.target.length_max.or(found.target.bytes_max).is_some();
        may_lose_messages(found)
            || (is_bounded && (options.append || vhosts.contains(&found.queue.info.vhost)))
    }));
    // Short queues come first, and leave the rest of their share to the others.
    selected.sort_by_key(|found| found.queue.messages);
    let mut runs_left = RUNS_MAX;
    let (mut surveys, mut sections) = (BTreeMap::new(), BTreeSet::<u32>::new());
    for (index, &found) in selected.iter().enumerate() {
        let runs_max = QUEUE_RUNS_MIN.max(runs_left / (selected.len() - index));
        runs_left = runs_left.saturating_sub(runs_max.min(found.queue.messages as usize));
        sections.extend(&found.queue.sections);
        surveys.insert(
            found.queue.info.number,
            Survey::new(&found.queue, &found.target, options, found.now_ms, runs_max),
        );
    }
    for section in sections {
        source.read_messages(section, &mut |message| {
            for placement in &message.placements {
                if let Some(survey) = surveys.get_mut(&placement.queue) {
                    survey.add(&message, placement);
                }
            }
            Ok(())
        })?;
    }
    let summary = |found: &CheckedQueue| Some(surveys.remove(&found.queue.info.number)?.saved);
    Ok(checked.iter().map(summary).collect())
}

fn may_lose_messages(
    CheckedQueue {
        queue,
        target,
        now_ms,
        ..
    }: &CheckedQueue,
) -> bool {
    // A preview knows only queues and exchanges.
    (queue.has_departing_messages && queue.info.kind != QueueKind::Retained)
        || target.length_max.is_some_and(|max| queue.messages > max)
        || target.bytes_max.is_some_and(|max| queue.bytes > max)
        || target
            .ttl_ms
            .is_some_and(|ttl_ms| queue.oldest_ms.saturating_add(ttl_ms) <= *now_ms)
        || matches!(queue.info.kind, QueueKind::Stream(offsets) if offsets.start < offsets.first)
}
