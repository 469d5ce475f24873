//! Describes a restore in its dry run, its prompt and its result. Every selected message of the backup
//! counts exactly once: it remains, leaves its queue for one cause, or is skipped.

use serde_json::{Value, json};
use warren_api_types::restore::RestoreState;
use warren_api_types::restore_preview::RestoredQueue;
use warren_backup::QueueKind;

use super::forecast::Departures;
use super::plan::Plan;
use super::source::{Source, describe_queue};
use crate::commands::definitions::{format_without_effect, import_summary};
use crate::commands::preview;
use crate::output::count;

/// The most lines of each list in the text. JSON has all entries.
const LINES_MAX: usize = 50;

pub(super) struct Report<'a> {
    source: &'a Source,
    plan: &'a Plan,
    departures: Vec<Departures<'a>>,
}

impl<'a> Report<'a> {
    pub(super) fn new(source: &'a Source, plan: &'a Plan) -> Self {
        let departures = plan.forecast.departures(source);
        Self {
            source,
            plan,
            departures,
        }
    }

    pub(super) fn summary(&self) -> String {
        let earlier = match self.plan.loads.loaded_messages() {
            0 => String::new(),
            messages => format!(" ({messages} loaded by an earlier attempt)"),
        };
        format!(
            "{}{earlier} into {}; definitions: {}",
            messages(self.source.messages()),
            count(self.source.queues.len(), "queue"),
            import_summary(&self.plan.definitions)
        )
    }

    /// Returns the lines that describe a restore before it begins.
    pub(super) fn preview(&self, appends: bool) -> String {
        let interrupted = self.plan.loads.iter().filter(|(queue, target)| {
            target.state == RestoreState::Untouched
                && (!appends || matches!(queue.info.kind, QueueKind::Stream(_)))
        });
        let interrupted = interrupted.map(|(queue, _)| describe_queue(&queue.info));
        format!(
            "{}{}{}{}{}{}{} would expire immediately\n{} would remain\n",
            format_without_effect(&self.plan.definitions),
            self.changed_objects(),
            self.added_routes("would add to existing exchanges"),
            list(
                "would refuse publishes until all queues are loaded",
                interrupted
            ),
            self.skipped("would skip"),
            self.removed("would leave their queues at once"),
            messages(self.sum(|queue| queue.expired)),
            messages(self.remaining()),
        )
    }

    pub(super) fn result(&self) -> String {
        let mut text = format!("restored {}\n{}", self.summary(), self.skipped("skipped"));
        text += &self.changed_objects();
        text += &self.added_routes("added to existing exchanges");
        if self.source.is_copy {
            text +=
                "the copy is inert: it has no bindings, policies, limits, TTLs or dead-lettering\n";
        }
        if !self.departures.is_empty() {
            text += &self.removed("left their queues at once");
            text += &format!(
                "remaining in their queues: {}\n",
                messages(self.remaining())
            );
        }
        text
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "queues": self.source.queues.len(),
            "messages": self.source.messages(),
            "messages_loaded_earlier": self.plan.loads.loaded_messages(),
            "messages_expired": self.sum(|queue| queue.expired),
            "messages_overflowed": self.sum(|queue| queue.overflowed),
            "messages_dead_lettering": self.sum(|queue| queue.dead_lettering),
            "messages_truncated": self.sum(|queue| queue.truncated),
            "messages_remaining": self.remaining(),
            "messages_skipped": self.source.skipped.iter().map(|skip| skip.messages).sum::<u64>(),
            "removed": self.departures,
            "skipped": self.source.skipped,
            "added_bindings": self.plan.added_routes,
            "definitions": self.plan.definitions,
        })
    }

    /// Lists the existing objects that change, and the new policies, which can affect live queues.
    fn changed_objects(&self) -> String {
        let Some(effects) = &self.plan.definitions.preview else {
            return String::new();
        };
        let changed = effects
            .objects
            .iter()
            .filter(|object| !object.before.is_null() || object.kind.ends_with("policy"));
        let listed = Vec::from_iter(changed.take(LINES_MAX).cloned());
        let listed_changes = listed
            .iter()
            .filter(|object| !object.before.is_null())
            .count();
        let more = (effects.changed + effects.removed).saturating_sub(listed_changes as u64);
        preview::describe_objects(&listed, more)
            + &preview::describe_settings(&effects.settings, effects.more_settings)
            + &preview::describe_warnings(&effects.warnings)
    }

    fn added_routes(&self, heading: &str) -> String {
        let routes = &self.plan.added_routes;
        // The unnamed ones are beyond the last line, and are only counted.
        let unnamed = std::iter::repeat_n(String::new(), routes.more);
        list(heading, routes.named.iter().cloned().chain(unnamed))
    }

    fn skipped(&self, heading: &str) -> String {
        // Conflicts were found last, and matter more than temporary queues.
        let lines = self
            .source
            .skipped
            .iter()
            .rev()
            .map(|skip| match skip.messages {
                0 => format!("{}: {}", skip.object, skip.reason),
                number => format!(
                    "{}, with {} of the backup: {}",
                    skip.object,
                    messages(number),
                    skip.reason
                ),
            });
        list(heading, lines)
    }

    fn removed(&self, heading: &str) -> String {
        let heading = format!("{} {heading}", messages(self.sum(RestoredQueue::total)));
        list(&heading, self.departures.iter().map(describe))
    }

    fn remaining(&self) -> u64 {
        self.source.messages() - self.sum(RestoredQueue::total)
    }

    fn sum(&self, cause: fn(&RestoredQueue) -> u64) -> u64 {
        self.departures
            .iter()
            .map(|queue| cause(queue.losses))
            .sum()
    }
}

fn describe(departures: &Departures<'_>) -> String {
    let queue = departures.losses;
    let causes = [
        (queue.expired, "expired"),
        (queue.overflowed, "over the length limit"),
        (queue.dead_lettering, "dead-lettered before the backup"),
        (queue.truncated, "truncated before the backup"),
    ];
    let causes = causes.iter().filter(|(number, _)| *number > 0);
    let causes = Vec::from_iter(causes.map(|(number, cause)| format!("{number} {cause}")));
    let target = queue
        .dead_letter_exchange
        .as_ref()
        .map(|exchange| format!(" (to dead-letter exchange {exchange:?})"));
    format!(
        "{} keeps {}{} of {}: {}{}",
        departures.object,
        if queue.is_estimate { "about " } else { "" },
        departures.messages - queue.total(),
        departures.messages,
        causes.join(", "),
        target.unwrap_or_default()
    )
}

/// Returns nothing for an empty list.
fn list(heading: &str, mut lines: impl Iterator<Item = String>) -> String {
    let shown: String = lines
        .by_ref()
        .take(LINES_MAX)
        .map(|line| format!("  {line}\n"))
        .collect();
    match lines.count() {
        0 if shown.is_empty() => shown,
        0 => format!("{heading}:\n{shown}"),
        more => format!("{heading}:\n{shown}  and {more} more\n"),
    }
}

fn messages(number: u64) -> String {
    count(number as usize, "message")
}
