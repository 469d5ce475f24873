//! Asks the node for the settings that queues would have under a backup's definitions.

use std::collections::{BTreeMap, BTreeSet};

use warren_api_types::restore::RestoreTarget;
use warren_backup::{List, Row, StoredQueue};

use super::api::{PAGE_QUEUES, RestoreApi, Step};
use super::definitions::{Document, RowsByVhost};
use super::object::Object;
use crate::failure::Failure;

pub(super) struct CheckedQueue {
    pub(super) queue: StoredQueue,
    pub(super) target: RestoreTarget,
    /// The cluster's time at the check.
    pub(super) now_ms: u64,
    /// The definitions of the queues with the same page fit into one request.
    pub(super) page: usize,
}

/// Checks those of `queues` that have messages. `read` makes one pass over their definitions, and
/// `settings` has their virtual hosts and policies.
pub(super) fn check(
    api: &RestoreApi<'_>,
    queues: &[StoredQueue],
    settings: &RowsByVhost,
    read: impl FnOnce(&mut dyn FnMut(List, Row) -> Result<(), Failure>) -> Result<(), Failure>,
) -> Result<Vec<CheckedQueue>, Failure> {
    let queues = queues.iter().filter(|queue| queue.messages > 0);
    let mut queues =
        BTreeMap::from_iter(queues.map(|queue| (Object::of_queue(&queue.info), queue)));
    let (mut unsent, mut document, mut checked) = (Vec::new(), Document::default(), Vec::new());
    read(&mut |list, row| {
        let object = Object::of_row(list, &row).filter(|_| list != List::Parameters);
        let Some(queue) = object.and_then(|object| queues.remove(&object)) else {
            return Ok(());
        };
        unsent.push(StoredQueue::clone(queue));
        document.push(list, &row);
        if unsent.len() == PAGE_QUEUES || document.is_full() || queues.is_empty() {
            for vhost in BTreeSet::from_iter(unsent.iter().map(|queue| &queue.info.vhost)) {
                document.push_settings(vhost, settings);
            }
            let text = std::mem::take(&mut document).to_json();
            let targets = api.targets(Step::Check, &unsent, Some(&text))?;
            let (now_ms, page) = (targets.now_ms, checked.len());
            for (queue, target) in unsent.drain(..).zip(targets.queues) {
                checked.push(CheckedQueue {
                    queue,
                    target,
                    now_ms,
                    page,
                });
            }
        }
        Ok(())
    })?;
    Ok(checked)
}
