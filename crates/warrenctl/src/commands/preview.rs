//! Prints the node's preview of a change, in dry runs, before prompts and as warnings.
//!
//! A preview never adds a prompt to a command, because a script may run in a terminal too.

use warren_api_types::changes::ChangedObject;
use warren_api_types::preview::{Preview, QueueLoss};

use super::routing::changed_objects;
use super::users::lost_rights;
use crate::output;

/// Maximum queues that are listed as text.
const LISTED_QUEUES_MAX: usize = 50;

/// Returns the text of a dry run.
pub(super) fn describe(preview: &Preview) -> String {
    let losses = match preview.queues.is_empty() {
        true => "no queue loses messages\n".to_owned(),
        false => describe_losses(&preview.queues),
    };
    describe_objects(&preview.objects, preview.more_objects()) + &losses
}

pub(super) fn describe_objects(objects: &[ChangedObject], more: u64) -> String {
    let mut text = changed_objects::describe(objects);
    text.extend((more > 0).then(|| format!("and {more} more\n")));
    text
}

pub(super) fn describe_losses(queues: &[QueueLoss]) -> String {
    let (listed, others) = queues.split_at(queues.len().min(LISTED_QUEUES_MAX));
    let lines = listed
        .iter()
        .map(|loss| output::cell_of(&loss.to_string()) + "\n");
    let mut text: String = lines.collect();
    if !others.is_empty() {
        let messages: u64 = others.iter().map(QueueLoss::total).sum();
        text += &format!("and {messages} messages in {} more queues\n", others.len());
    }
    text
}

/// Reports lost rights and messages on standard error, even with `--quiet`.
pub(super) fn warn(objects: &[ChangedObject], queues: &[QueueLoss]) {
    objects.iter().for_each(lost_rights::warn_about_object);
    for line in describe_losses(queues).lines() {
        output::write_status(&format!("warning: {line}"));
    }
}
