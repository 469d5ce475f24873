//! Describes a queue's ready messages for a [preview](crate::preview), without copying them.

use crate::protocol::BrowseCursor;
use crate::protocol::survey::{QueueSurvey, RunSurvey, SurveyRequest, SurveyedMessage};
use crate::queue::records::lookup::LookupMiss;
use crate::queue::records::memory::ENTRY_BYTES;
use crate::queue::{Queue, QueueEnv, TICK_BUDGET};
use crate::replica::index::QueueIndex;
use warren_model::queue_settings::PriorityScale;

/// Maximum runs that one request examines. They need no record from disk.
const EXAMINED_RUNS_MAX: u32 = 8192;

impl Queue {
    /// Returns `None` if the first record must be read from disk or repaired.
    pub(crate) fn survey(
        &mut self,
        request: &SurveyRequest,
        index: Option<&QueueIndex>,
        context: &mut impl QueueEnv,
    ) -> Option<QueueSurvey> {
        if self.is_reranking() {
            return None;
        }
        // The total of the ready messages is an estimate after a leader change.
        let extents = index.into_iter().flat_map(|index| index.extents_from(0));
        let logged_bytes = extents.map(|extent| extent.summary.body_bytes).sum();
        let has_queue_ttl = request.ttl_ms.and(self.settings.message_ttl_ms).is_some();
        let mut survey = QueueSurvey {
            bytes_bound: self.ready.bytes.max(logged_bytes),
            has_deadlines: has_queue_ttl || self.expiry.message_ttl_end > 0,
            extends_deadlines: self.extends_deadlines(),
            messages: Vec::new(),
            last: None,
        };
        let count = TICK_BUDGET.min(request.count.into()) as usize;
        let cursors = Vec::from_iter(self.ready.iter_after(request.after, u64::MAX).take(count));
        for (n, cursor) in cursors.iter().enumerate() {
            let info = match self.lookup(cursor.position, context) {
                Ok(info) => info,
                Err(LookupMiss::Awaited | LookupMiss::Unavailable) => {
                    let next = cursors[n..].iter().map(|cursor| cursor.position);
                    self.hint_next(cursor.position, |_, count| next.take(count).collect());
                    return (n > 0).then_some(survey);
                }
            };
            survey.last = Some(*cursor);
            survey.messages.push(SurveyedMessage {
                rank: cursor.rank,
                body_bytes: info.metadata.body_bytes,
                is_overdue: self.deadline_under(request.ttl_ms, &info) <= context.now_ms(),
            });
        }
        Some(survey)
    }

    /// Counts the runs that `scale` would add. Returns `None` until an earlier change of priorities is
    /// complete.
    pub(crate) fn survey_runs(
        &mut self,
        request: &SurveyRequest,
        scale: PriorityScale,
        context: &impl QueueEnv,
    ) -> Option<RunSurvey> {
        if self.is_reranking() {
            return None;
        }
        let mut survey = RunSurvey {
            ready: self.ready.len(),
            resume_after: request.after,
            ..RunSurvey::default()
        };
        for _ in 0..request.count.min(EXAMINED_RUNS_MAX) {
            let after = survey.resume_after.take();
            let Some((first, run_end)) = self.ready.run_after(after, u64::MAX) else {
                break;
            };
            let (rank, end) = self.priority_run(scale, first.position..run_end, context);
            if end < run_end && self.priority_run(scale, end..run_end, context).0 != rank {
                survey.added_bytes += ENTRY_BYTES;
            }
            survey.examined += end - first.position;
            survey.resume_after = Some(BrowseCursor {
                position: end - 1,
                ..first
            });
        }
        Some(survey)
    }
}
