//! The requests of a restore. All are idempotent, so they are repeated while the cluster is
//! unavailable, on another node if `--url` lists several.
//!
//! The queues of the virtual hosts that are [exempt](super::byte_limits) from `max-bytes` have another id than
//! the rest, so no request has queues of both kinds.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::Value;
use warren_api_types::restore::{RestoreTarget, RestoreTargets};
use warren_backup::{CONTENT_TYPE, Frame, StoredQueue};

use super::source::Source;
use crate::client::{Client, Method, Request, Typed};
use crate::commands::Context;
use crate::commands::backup::TIMEOUT;
use crate::failure::Failure;

/// The maximum number of queues in one request.
pub(super) const PAGE_QUEUES: usize = 1000;
/// How long a request is repeated, unless it waits for the end of an alarm.
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const EXEMPT: (&str, &str) = ("ignore_max_bytes", "true");

/// A route of a restore.
#[derive(Clone, Copy)]
pub(super) enum Step {
    Check,
    Begin,
    Load,
    Finish,
    Links,
    End,
    Abort,
}

impl Step {
    fn path(self, id: &str) -> String {
        let name = match self {
            Self::Check => "check",
            Self::Begin => "begin",
            Self::Load => "load",
            Self::Finish => "finish",
            Self::Links => "links",
            Self::End => "end",
            Self::Abort => return "/api/restores/abort".to_owned(),
        };
        format!("/api/restores/{id}/{name}")
    }
}

pub(super) struct RestoreApi<'a> {
    context: &'a Context,
    client: Mutex<Client>,
    id: String,
    flags: Vec<(&'a str, &'a str)>,
    exempt_id: String,
    exempt_vhosts: BTreeSet<String>,
    /// Until a node has responded, a failure is more likely a wrong address than an outage.
    has_response: AtomicBool,
}

impl<'a> RestoreApi<'a> {
    pub(super) fn new(context: &'a Context, id: String, flags: Vec<(&'a str, &'a str)>) -> Self {
        Self {
            context,
            client: Mutex::new(context.client.clone()),
            id,
            flags,
            exempt_id: String::new(),
            exempt_vhosts: BTreeSet::new(),
            has_response: AtomicBool::new(false),
        }
    }

    /// Returns the requests of an appending restore with another id, to the same node.
    pub(super) fn appending(&self, id: String) -> Self {
        self.with_flag(id, "append")
    }

    /// Returns the requests of a restore with another id and only this flag, to the same node.
    pub(super) fn with_flag(&self, id: String, flag: &'a str) -> Self {
        Self {
            client: Mutex::new(self.client().clone()),
            has_response: AtomicBool::new(true),
            ..Self::new(self.context, id, vec![(flag, "true")])
        }
    }

    /// Sets the virtual hosts whose loads ignore `max-bytes`.
    pub(super) fn exempt(&mut self, source: &Source, vhosts: BTreeSet<String>) {
        self.exempt_id = source.restore_id(&[&self.flags[..], &[EXEMPT]].concat());
        self.exempt_vhosts = vhosts;
    }

    pub(super) fn is_exempt(&self, vhost: &str) -> bool {
        self.exempt_vhosts.contains(vhost)
    }

    /// Returns the state of any number of queues.
    pub(super) fn check_all(&self, queues: &[StoredQueue]) -> Result<RestoreTargets, Failure> {
        let (first, rest) = queues.split_at(queues.len().min(PAGE_QUEUES));
        let mut all = self.targets(Step::Check, first, None)?;
        for page in rest.chunks(PAGE_QUEUES) {
            all.queues
                .extend(self.targets(Step::Check, page, None)?.queues);
        }
        Ok(all)
    }

    /// Sends one page of queues, and returns a row for each.
    pub(super) fn targets(
        &self,
        step: Step,
        page: &[StoredQueue],
        definitions: Option<&str>,
    ) -> Result<RestoreTargets, Failure> {
        let (mut rows, mut all) = (
            vec![RestoreTarget::default(); page.len()],
            RestoreTargets::default(),
        );
        for (is_exempt, queues) in self.divide(page) {
            let response = self.send_frames(step, is_exempt, &encode_page(&queues, definitions))?;
            all = Typed::<RestoreTargets>::parse(response, "/api/restores")?.body;
            if all.queues.len() != queues.len() {
                return Err(Failure::Protocol(format!(
                    "the node reported on {} queues instead of {}",
                    all.queues.len(),
                    queues.len()
                )));
            }
            let own = page
                .iter()
                .zip(&mut rows)
                .filter(|(queue, _)| self.is_exempt(&queue.info.vhost) == is_exempt);
            own.zip(all.queues.drain(..))
                .for_each(|((_, row), target)| *row = target);
        }
        Ok(RestoreTargets {
            queues: rows,
            ..all
        })
    }

    /// Sends any number of queues. The last request also carries `definitions`.
    pub(super) fn send_pages(
        &self,
        step: Step,
        queues: &[StoredQueue],
        definitions: Option<&str>,
    ) -> Result<(), Failure> {
        let mut groups = self.divide(queues).into_iter().peekable();
        while let Some((is_exempt, queues)) = groups.next() {
            let (rest, last) = queues.split_at(queues.len().saturating_sub(PAGE_QUEUES));
            for page in rest.chunks(PAGE_QUEUES) {
                self.send_frames(step, is_exempt, &encode_page(page, None))?;
            }
            let definitions = definitions.filter(|_| groups.peek().is_none());
            self.send_frames(step, is_exempt, &encode_page(last, definitions))?;
        }
        Ok(())
    }

    /// Groups queues by whether they are exempt. Returns one empty group if there are none.
    fn divide<'q>(&self, queues: &'q [StoredQueue]) -> Vec<(bool, Vec<&'q StoredQueue>)> {
        let (exempt, others): (Vec<_>, Vec<_>) = queues
            .iter()
            .partition(|queue| self.is_exempt(&queue.info.vhost));
        match (exempt.is_empty(), others.is_empty()) {
            (true, _) => vec![(false, others)],
            (false, true) => vec![(true, exempt)],
            (false, false) => vec![(true, exempt), (false, others)],
        }
    }

    /// Sends frames whose queues are either all exempt, or all not.
    pub(super) fn send_frames(
        &self,
        step: Step,
        is_exempt: bool,
        frames: &[u8],
    ) -> Result<Value, Failure> {
        let path = step.path(if is_exempt { &self.exempt_id } else { &self.id });
        let query = [&self.flags[..], is_exempt.then_some(EXEMPT).as_slice()].concat();
        let request = Request {
            query: &query,
            ..Request::new(Method::Post, &path)
        };
        self.send(request, Some((CONTENT_TYPE, frames)))
    }

    pub(super) fn send(
        &self,
        mut request: Request<'_>,
        body: Option<(&str, &[u8])>,
    ) -> Result<Value, Failure> {
        request.timeout = Some(TIMEOUT);
        let (mut failing_since, mut reported) = (None, String::new());
        loop {
            let client = self.client().clone();
            let result = client.send_bytes(&request, body).and_then(|response| {
                self.has_response.store(true, Ordering::Relaxed);
                let Some(reason) = alarm_reason(&response.text) else {
                    return client.parse_response(response);
                };
                failing_since = None;
                Err(Failure::Unavailable(reason))
            });
            let Err(Failure::Unavailable(reason)) = &result else {
                return result;
            };
            if !self.has_response.load(Ordering::Relaxed)
                || failing_since.get_or_insert_with(Instant::now).elapsed() > RETRY_TIME
            {
                return result;
            }
            if *reason != reported {
                self.context.print_status(&format!("retrying: {reason}"));
                reported.clone_from(reason);
            }
            std::thread::sleep(RETRY_DELAY);
            *self.client() = client.reselecting();
        }
    }

    fn client(&self) -> MutexGuard<'_, Client> {
        self.client.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn alarm_reason(response: &str) -> Option<String> {
    let body: Value = serde_json::from_str(response).ok()?;
    let reason = body["reason"].as_str().filter(|_| body["error"] == "alarm");
    reason.map(str::to_owned)
}

fn encode_page(page: &[&StoredQueue], definitions: Option<&str>) -> Vec<u8> {
    let definitions = definitions.map(|text| Frame::Definitions(text.to_owned().into()));
    let queues = page.iter().map(|queue| Frame::Queue(queue.info.clone()));
    let mut body = Vec::new();
    definitions
        .into_iter()
        .chain(queues)
        .for_each(|frame| frame.encode(&mut body));
    body
}
