//! Predicts the loss of dead letters that a change leaves without a target queue.
//!
//! A queue holds its dead letters while their target is full. If a change removes their route, the queue
//! parks them, and drops those beyond its limit on parked messages. If the queue's leader has not responded,
//! their number is unknown, and so is the loss: in this queue, or in a target that drops its oldest messages.
//!
//! [`super::waiting`] finds these queues. [`super::displacement`] counts the losses in their targets.

use super::ChangeSet;
use super::proposal::Proposal;
use super::reach::Reach;
use super::settings::SettingsReport;
use super::waiting::Released;
use std::collections::BTreeMap;
use warren_api_types::preview::{Accuracy, QueueLoss};
use warren_model::command::Destination;
use warren_node::Node;

/// Returns a row for each queue that may lose dead letters, and warns of each queue that will park some.
pub(super) async fn forecast(
    node: &Node,
    proposal: &Proposal,
    changes: ChangeSet<'_>,
    released: &Released,
    report: &mut SettingsReport,
) -> Vec<QueueLoss> {
    let mut rows = Vec::new();
    if released.sources.is_empty() {
        return rows;
    }
    let mut reach = Reach::after(node, &proposal.vhost, changes).await;
    for waiting in &released.sources {
        tokio::task::consume_budget().await;
        let route = reach.of(&waiting.target).await;
        let exchange = String::from_utf8_lossy(&waiting.target.exchange).into_owned();
        let mut queues = route.queues.iter().cloned().map(Destination::Queue);
        let has_route = proposal.will_have_exchange(node, exchange)
            && queues.any(|queue| proposal.will_have(node, &queue));
        let is_unroutable = waiting.keeps_dead_letters && !has_route;
        let may_displace = !route.queues.is_disjoint(&released.dropping_queues);
        let row = QueueLoss {
            vhost: proposal.vhost.clone(),
            name: waiting.queue.clone(),
            ..QueueLoss::default()
        };
        match &waiting.counts {
            None if is_unroutable || may_displace => {
                rows.push(QueueLoss {
                    accuracy: Accuracy::Unknown,
                    ..row
                });
            }
            Some(counts) if is_unroutable => {
                let outcome = match counts.unparkable {
                    0 => "parks them",
                    _ => "drops those that it cannot park",
                };
                let effect =
                    format!("has waiting dead letters that will reach no queue, so it {outcome}");
                report.warn_of_queue(&proposal.vhost, &waiting.queue, effect);
                rows.extend((counts.unparkable > 0).then_some(QueueLoss {
                    messages: counts.messages,
                    deleted: counts.unparkable,
                    accuracy: Accuracy::Estimated,
                    ..row
                }));
            }
            Some(_) | None => {}
        }
    }
    rows
}

/// Adds the rows of [`forecast`] to the other `rows`, so that each queue has one. An unknown loss
/// replaces a counted one.
pub(super) fn merge(rows: &mut Vec<QueueLoss>, forecast: Vec<QueueLoss>) {
    if forecast.is_empty() {
        return;
    }
    let key = |row: &QueueLoss| (row.vhost.clone(), row.name.clone());
    let mut indexes = BTreeMap::from_iter(rows.iter().map(key).zip(0..));
    for added in forecast {
        let index = *indexes.entry(key(&added)).or_insert(rows.len());
        match rows.get_mut(index) {
            None => rows.push(added),
            Some(row) if row.accuracy == Accuracy::Unknown => {}
            Some(row) if added.accuracy == Accuracy::Unknown => *row = added,
            Some(row) => {
                row.deleted += added.deleted;
                row.accuracy = added.accuracy;
            }
        }
    }
}
