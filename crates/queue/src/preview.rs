//! Predicts the messages that a queue would lose if its settings changed, or if it were deleted.
//!
//! A [`Forecast`] starts from the queue's statistics. If the result depends on individual messages, it
//! requests [surveys](crate::protocol::survey) from the leader. The caller may stop at any time, and
//! then gets an estimate.
//!
//! Cost: eight bytes for each surveyed message, up to `SURVEYED_MAX`.

use crate::protocol::survey::{QueueSurvey, Survey, SurveyRequest};
use crate::queue::{PARKED_BYTES_MAX, PARKED_MAX};
use crate::stats::{MessageCounts, QueueGauges};
use warren_model::QueueSettings;
use warren_model::queue_settings::{DeadLetterStrategy, Overflow};

/// Maximum messages that one forecast examines. The others are assumed to have the average size.
const SURVEYED_MAX: u64 = 100_000;

/// The parts of a change of settings that can remove or refuse messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Restriction {
    is_stream: bool,
    is_quorum: bool,
    has_exact_expiry: bool,
    /// The limits at which the oldest messages are dropped, if they are new or lower.
    length_max: Option<u64>,
    bytes_max: Option<u64>,
    /// A queue's TTL or a stream's maximum age, even if it stays the same.
    ttl_ms: Option<u64>,
    /// Whether that is lower, so that messages return to the TTL that they arrived with.
    lowers_ttl: bool,
    /// Whether the lower value also applies to messages that arrived with a longer one.
    shortens_ttl: bool,
    begins_exact_expiry: bool,
    drops_dead_letters: bool,
    /// Whether the dead-letter exchange is removed, so that expiry and overflow begin to drop messages.
    ends_dead_lettering: bool,
    /// Whether it is removed while the queue's TTL continues to apply to the present messages.
    drops_at_queue_ttl: bool,
    deletes_if_unused: bool,
    deletes: bool,
    /// The limits at which publishes are refused before and after the change, if it tightens them.
    reject_limits: Option<[RejectLimits; 2]>,
    /// The messages that the change adds to this queue, and their body bytes.
    arrivals: (u64, u64),
}

/// The limits at which a queue refuses publishes. `u64::MAX` stands for none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct RejectLimits {
    length: u64,
    bytes: u64,
    counts_dead_letters: bool,
}

/// The messages that a queue would lose. Each counts under one cause.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Loss {
    /// All messages of the queue, in any state.
    pub messages: u64,
    /// Those that would expire at once.
    pub expired: u64,
    /// Those that would exceed a length limit.
    pub overflowed: u64,
    /// Those that would be deleted with the queue, and dead letters that would be given up.
    pub deleted: u64,
    /// Further messages that exceed a length limit if the unacked and delayed ones become ready, and the
    /// dead letters arrive, before consumers make room.
    pub at_risk: u64,
    /// An upper bound for the other messages that have a TTL, and would be dropped when it ends instead
    /// of being dead-lettered.
    pub dropped_at_expiry: u64,
    /// Whether the queue itself would be deleted.
    pub deletes_queue: bool,
    /// Whether the queue accepts publishes now, but would be full and refuse them.
    pub refuses_publishes: bool,
    /// Whether the numbers are extrapolated.
    pub is_estimate: bool,
}

/// A prediction in progress.
#[derive(Debug)]
pub struct Forecast {
    restriction: Restriction,
    counts: MessageCounts,
    gauges: QueueGauges,
    /// The responses so far, joined into one.
    survey: Option<Survey>,
}

impl Restriction {
    /// Returns `None` if the change cannot remove or refuse a message. `after` is `None` for a deletion.
    pub fn of(before: &QueueSettings, after: Option<&QueueSettings>) -> Option<Self> {
        let Some(after) = after else {
            return Some(Self {
                deletes: true,
                ..Self::default()
            });
        };
        let lowered = |limit: fn(&QueueSettings) -> Option<u64>| {
            limit(after).filter(|new| limit(before).is_none_or(|old| *new < old))
        };
        let harmless = Self {
            is_stream: after.stream.is_some(),
            is_quorum: after.quorum,
            has_exact_expiry: after.exact_expiry,
            ttl_ms: ttl_ms(after),
            ..Self::default()
        };
        let ends_dead_lettering = before.dead_letters.is_some() && after.dead_letters.is_none();
        // A limit that used to dead-letter messages begins to drop them.
        let begins_to_drop = |limit: fn(&QueueSettings) -> Option<u64>| {
            lowered(limit).or(limit(after).filter(|_| ends_dead_lettering))
        };
        let restriction = Self {
            length_max: begins_to_drop(|of| {
                of.length_max.filter(|_| of.overflow == Overflow::DropHead)
            }),
            bytes_max: begins_to_drop(|of| match of.stream {
                Some(stream) => stream.bytes_max,
                None => of.bytes_max.filter(|_| of.overflow == Overflow::DropHead),
            }),
            lowers_ttl: lowered(ttl_ms).is_some(),
            shortens_ttl: lowered(ttl_ms).is_some() && harmless.is_stream,
            begins_exact_expiry: after.exact_expiry && !before.exact_expiry,
            drops_dead_letters: keeps_dead_letters(before) && !keeps_dead_letters(after),
            ends_dead_lettering,
            drops_at_queue_ttl: ends_dead_lettering
                && after.message_ttl_ms.is_some()
                && before.message_ttl_ms.is_some(),
            deletes_if_unused: lowered(|of| of.expires_ms).is_some(),
            reject_limits: Some([before, after].map(RejectLimits::of))
                .filter(|[old, new]| new.is_tighter_than(old)),
            ..harmless
        };
        (restriction != harmless).then_some(restriction)
    }

    /// Adds messages that arrive in a queue with the settings `after`. Returns `None` if they cannot
    /// displace a message.
    pub fn with_arrivals(self, after: &QueueSettings, messages: u64, bytes: u64) -> Option<Self> {
        let is_bounded = after.length_max.or(after.bytes_max).is_some();
        (is_bounded && after.overflow == Overflow::DropHead).then_some(Self {
            length_max: after.length_max,
            bytes_max: after.bytes_max,
            arrivals: (messages, bytes),
            ..self
        })
    }
}

impl RejectLimits {
    fn of(settings: &QueueSettings) -> Self {
        let rejects = settings.rejects_publishes();
        let limit = |max: Option<u64>| max.filter(|_| rejects).unwrap_or(u64::MAX);
        Self {
            length: limit(settings.length_max),
            bytes: limit(settings.bytes_max),
            counts_dead_letters: rejects
                && settings.strategy() == Some(DeadLetterStrategy::AtLeastOnce),
        }
    }

    fn is_tighter_than(&self, old: &Self) -> bool {
        self.length < old.length
            || self.bytes < old.bytes
            || (self.counts_dead_letters && !old.counts_dead_letters)
    }

    /// Whether a queue has room for another message of its average size.
    fn has_room(&self, counts: &MessageCounts, gauges: &QueueGauges) -> bool {
        let queued = counts.ready
            + gauges.delayed
            + u64::from(self.counts_dead_letters) * gauges.dead_lettering;
        let average = gauges.ready_bytes.checked_div(counts.ready).unwrap_or(1);
        queued < self.length && gauges.ready_bytes + average <= self.bytes
    }
}

fn ttl_ms(settings: &QueueSettings) -> Option<u64> {
    settings
        .stream
        .map_or(settings.message_ttl_ms, |stream| stream.age_max_ms)
}

/// Whether a queue with these settings keeps each dead letter until it has a target.
pub fn keeps_dead_letters(settings: &QueueSettings) -> bool {
    settings.dead_letters.is_some() && settings.strategy() != Some(DeadLetterStrategy::AtMostOnce)
}

/// Estimates how many messages exceed a queue's limits on parked messages if none of its waiting dead
/// letters has a route. The result errs towards too many.
pub fn unparkable(counts: &MessageCounts, gauges: &QueueGauges, is_replicated: bool) -> u64 {
    if is_replicated {
        return 0;
    }
    let parked = gauges.parked + gauges.dead_lettering;
    let others = gauges.ready_bytes + gauges.unacked_bytes;
    let average = counts.bytes.saturating_sub(others).div_ceil(parked.max(1));
    let fitting = PARKED_BYTES_MAX.checked_div(average);
    parked.saturating_sub(fitting.unwrap_or(u64::MAX).min(PARKED_MAX as u64))
}

impl Loss {
    /// Whether the queue keeps its messages and stays in service.
    pub fn is_harmless(&self) -> bool {
        self.total() + self.at_risk + self.dropped_at_expiry == 0
            && !self.deletes_queue
            && !self.refuses_publishes
    }

    /// Returns the number of lost messages.
    pub fn total(&self) -> u64 {
        self.expired
            .saturating_add(self.overflowed)
            .saturating_add(self.deleted)
    }
}

impl Forecast {
    /// Starts a prediction for a queue with these statistics.
    pub fn new(restriction: Restriction, counts: MessageCounts, gauges: QueueGauges) -> Self {
        Self {
            restriction,
            counts,
            gauges,
            survey: None,
        }
    }

    /// Returns the next request for the queue's leader, if one would improve the result.
    pub fn next_request(&self) -> Option<SurveyRequest> {
        let (after, count) = match self.queue_survey() {
            None => (None, 0),
            Some(survey) => {
                let left = self
                    .counts
                    .ready
                    .min(SURVEYED_MAX)
                    .saturating_sub(survey.messages.len() as u64);
                (survey.last, (left > 0).then_some(left as u32)?)
            }
        };
        let Restriction {
            ttl_ms, bytes_max, ..
        } = self.restriction;
        self.needs_survey().then_some(SurveyRequest {
            ttl_ms,
            bytes_max,
            after,
            count,
            scale: None,
        })
    }

    /// Adds the response to the last request.
    pub fn handle_survey(&mut self, response: Survey) {
        match (&mut self.survey, response) {
            (Some(Survey::Queue(all)), Survey::Queue(page)) => {
                if page.messages.is_empty() {
                    // Consumers have taken the others meanwhile.
                    self.counts.ready = all.messages.len() as u64;
                }
                all.messages.extend(page.messages);
                all.last = page.last;
            }
            (survey, response) => *survey = Some(response),
        }
    }

    /// Returns the result, or `None` if it is unknown whether any message would be lost.
    pub fn loss(&self) -> Option<Loss> {
        let Self {
            restriction,
            counts,
            gauges,
            ..
        } = self;
        let (expired, overflowed) = match self.survey {
            Some(Survey::Stream {
                expired,
                overflowed,
            }) => (expired, overflowed),
            None if restriction.is_stream => (0, 0),
            Some(Survey::Queue(_) | Survey::Runs(_)) | None => {
                let overflowed = self.excess_by_length().max(self.excess_by_bytes());
                (self.expired_after(overflowed), overflowed)
            }
        };
        let messages = gauges.all_messages(counts);
        let mut deleted = u64::from(restriction.drops_dead_letters) * gauges.dead_lettering;
        let deletes_queue =
            restriction.deletes || (restriction.deletes_if_unused && counts.consumers == 0);
        if deletes_queue {
            // A deleted queue still forwards its dead letters.
            deleted += messages.saturating_sub(expired + overflowed + gauges.dead_lettering);
        }
        let (at_risk, dropped_at_expiry) = match deletes_queue {
            true => (0, 0),
            false => {
                let at_risk = self.at_risk(expired + overflowed);
                let counted = expired + overflowed + at_risk;
                (at_risk, self.expiring_unrouted().saturating_sub(counted))
            }
        };
        let loss = Loss {
            messages,
            expired,
            overflowed,
            deleted,
            at_risk,
            dropped_at_expiry,
            deletes_queue,
            refuses_publishes: restriction.reject_limits.is_some_and(|[old, new]| {
                old.has_room(counts, gauges) && !new.has_room(counts, gauges)
            }),
            is_estimate: self.needs_survey(),
        };
        let may_revert = restriction.lowers_ttl
            && !restriction.shortens_ttl
            && self
                .queue_survey()
                .is_none_or(|survey| survey.extends_deadlines);
        let can_extrapolate =
            !may_revert && !restriction.is_stream && !restriction.begins_exact_expiry;
        (!loss.is_estimate || can_extrapolate || loss.total() > 0).then_some(loss)
    }

    fn needs_survey(&self) -> bool {
        let Restriction {
            bytes_max,
            lowers_ttl,
            begins_exact_expiry,
            ..
        } = self.restriction;
        // Dropping the head can uncover overdue messages.
        let may_expire = begins_exact_expiry || self.excess_by_length() > 0;
        match &self.survey {
            None => {
                let depends_on_messages = may_expire || lowers_ttl || bytes_max.is_some();
                // Only the leader knows whether messages have TTLs of their own.
                (self.counts.ready > 0 && depends_on_messages)
                    || (self.expiring_unrouted() > 0 && !self.restriction.drops_at_queue_ttl)
            }
            Some(Survey::Stream { .. } | Survey::Runs(_)) => false,
            Some(Survey::Queue(survey)) => {
                let may_overflow = bytes_max.is_some_and(|max| survey.bytes_bound > max);
                let may_expire = (may_expire && survey.has_deadlines)
                    || (lowers_ttl && survey.extends_deadlines);
                (survey.messages.len() as u64) < self.counts.ready
                    && (may_overflow || (may_expire && !self.has_found_head(survey)))
            }
        }
    }

    /// Whether a surveyed message would become the only head, and keep all later ones from expiring.
    fn has_found_head(&self, survey: &QueueSurvey) -> bool {
        let mut left = survey
            .messages
            .iter()
            .skip(self.excess_by_length() as usize);
        !self.restriction.has_exact_expiry
            && !self.restriction.is_quorum
            && left.any(|message| !message.is_overdue)
    }

    /// Counts the messages that may expire after the queue has lost its dead-letter exchange.
    fn expiring_unrouted(&self) -> u64 {
        let may_expire = self.restriction.drops_at_queue_ttl
            || self
                .queue_survey()
                .is_none_or(|survey| survey.has_deadlines);
        let waiting = self.counts.ready + self.counts.unacked + self.gauges.delayed;
        u64::from(self.restriction.ends_dead_lettering && may_expire) * waiting
    }

    fn at_risk(&self, lost: u64) -> u64 {
        let Self {
            restriction,
            counts,
            gauges,
            ..
        } = self;
        let (arriving, arriving_bytes) = restriction.arrivals;
        let coming = counts.unacked + gauges.delayed + arriving;
        let bytes = gauges.ready_bytes + gauges.unacked_bytes + arriving_bytes;
        let average = bytes.div_ceil((counts.ready + counts.unacked + arriving).max(1));
        let fitting = restriction
            .bytes_max
            .and_then(|max| max.checked_div(average));
        let capacity = fitting.into_iter().chain(restriction.length_max).min();
        capacity.filter(|_| coming > 0).map_or(0, |max| {
            (counts.ready + coming)
                .saturating_sub(lost)
                .saturating_sub(max)
        })
    }

    fn excess_by_length(&self) -> u64 {
        self.restriction
            .length_max
            .map_or(0, |max| self.counts.ready.saturating_sub(max))
    }

    fn excess_by_bytes(&self) -> u64 {
        let Some(max) = self.restriction.bytes_max else {
            return 0;
        };
        let surveyed = self
            .queue_survey()
            .map_or(&[][..], |survey| &survey.messages);
        let sizes = surveyed.iter().map(|message| u64::from(message.body_bytes));
        let others = self.counts.ready.saturating_sub(surveyed.len() as u64);
        let mut bytes: u64 = sizes.clone().sum();
        if others > 0 {
            bytes = bytes.max(self.gauges.ready_bytes);
        }
        for (dropped, size) in (0..).zip(sizes) {
            if bytes <= max {
                return dropped;
            }
            bytes -= size;
        }
        let excess = u128::from(bytes.saturating_sub(max)) * u128::from(others);
        surveyed.len() as u64 + excess.div_ceil(bytes.max(1).into()) as u64
    }

    /// Counts the messages that expire once the first `dropped` have gone.
    fn expired_after(&self, dropped: u64) -> u64 {
        let restriction = &self.restriction;
        let Some(survey) = self.queue_survey() else {
            let is_overdue =
                restriction.shortens_ttl && restriction.ttl_ms <= Some(self.gauges.oldest_age_ms);
            return u64::from(is_overdue) * (self.counts.ready - dropped);
        };
        // Each priority of a quorum queue has its own head. With exact expiry, every message is one.
        let left = survey.messages.get(dropped as usize..).unwrap_or_default();
        let runs = left.chunk_by(|a, b| {
            !restriction.has_exact_expiry && (!restriction.is_quorum || a.rank == b.rank)
        });
        runs.flat_map(|run| run.iter().take_while(|message| message.is_overdue))
            .count() as u64
    }

    fn queue_survey(&self) -> Option<&QueueSurvey> {
        match self.survey.as_ref()? {
            Survey::Queue(survey) => Some(survey),
            Survey::Stream { .. } | Survey::Runs(_) => None,
        }
    }
}
