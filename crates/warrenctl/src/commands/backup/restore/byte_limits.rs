//! Applies the `max-bytes` of the cluster's virtual hosts to a restore.
//!
//! A restore must fit beside the messages that a virtual host has, and its loads wait while that is blocked.
//! A virtual host without messages is exempt, so that a disaster recovery completes. Its queues are
//! claimed under an id of their own, so a repeated command finds the exemption in their progress.

use std::collections::{BTreeMap, BTreeSet};

use warren_api_types::restore::{RestoreTarget, VhostBytes};
use warren_backup::StoredQueue;

use super::api::RestoreApi;
use super::claims::{Claims, is_claimed};
use super::source::{Skip, Source};
use crate::failure::Failure;
use crate::output::{cell_of, format_size, write_status};

/// Exempts the limited virtual hosts that had no messages when the restore first began.
pub(super) fn exempt_empty_vhosts(
    source: &Source,
    api: &mut RestoreApi<'_>,
) -> Result<(), Failure> {
    let check = |api: &RestoreApi<'_>, queues: &[StoredQueue]| {
        let targets = api.check_all(queues)?.queues;
        Ok::<_, Failure>(Claims::from_iter(queues.iter().cloned().zip(targets)))
    };
    let all = check(api, &source.queues)?;
    let limited = claimed_vhosts(&all);
    let undecided = all.filter(|queue, _| !limited.contains(&queue.info.vhost));
    let empty = additions(undecided.iter())
        .into_iter()
        .filter(|(_, (usage, _))| usage.bytes == 0);
    let mut exempt = BTreeSet::from_iter(empty.map(|(vhost, _)| vhost.to_owned()));
    // The claims of an earlier attempt with the exemption look like those of another restore.
    let foreign = undecided
        .filter(|_, target| target.is_claimed_by_other)
        .queues;
    if !foreign.is_empty() {
        api.exempt(
            source,
            foreign
                .iter()
                .map(|queue| queue.info.vhost.clone())
                .collect(),
        );
        exempt.extend(claimed_vhosts(&check(api, &foreign)?));
    }
    api.exempt(source, exempt);
    Ok(())
}

fn claimed_vhosts(claims: &Claims) -> BTreeSet<String> {
    let claimed = claims.iter().filter(|(_, target)| is_claimed(target));
    claimed.map(|(queue, _)| queue.info.vhost.clone()).collect()
}

/// Returns the queues of the virtual hosts in which a new restore does not fit. Warns of those that are exempt.
pub(super) fn conflicts(api: &RestoreApi<'_>, loads: &Claims) -> Vec<Skip> {
    // An earlier attempt has admitted these. It may have skipped the others because they did not fit.
    let admitted = claimed_vhosts(loads);
    let loads = loads.filter(|_, target| target.conflict.is_none());
    let mut reasons = BTreeMap::new();
    for (vhost, (VhostBytes { bytes, limit }, added)) in additions(loads.iter()) {
        if admitted.contains(vhost) || bytes.saturating_add(added) < limit {
            continue;
        }
        let [held, added, limit] = [bytes, added, limit].map(format_size);
        if bytes == 0 && api.is_exempt(vhost) {
            write_status(&format!(
                "warning: vhost '{}' gets {added}, so its max-bytes of {limit} will block its publishers",
                cell_of(&vhost)
            ));
        } else {
            let reason = format!(
                "its vhost holds {held} and would get {added}, but has a max-bytes of {limit}; raise that limit"
            );
            reasons.insert(vhost, reason);
        }
    }
    let skip = |(queue, _): (&StoredQueue, _)| {
        let reason = reasons.get(queue.info.vhost.as_str())?;
        Some(Skip::of_queue(&queue.info, reason))
    };
    loads.iter().filter_map(skip).collect()
}

/// Returns the usage of each limited virtual host that gets messages, and their size.
fn additions<'a>(
    queues: impl Iterator<Item = (&'a StoredQueue, &'a RestoreTarget)>,
) -> BTreeMap<&'a str, (VhostBytes, u64)> {
    let mut vhosts = BTreeMap::new();
    for (queue, target) in queues.filter(|(queue, _)| queue.bytes > 0) {
        if let Some(usage) = target.vhost_bytes {
            vhosts.entry(&*queue.info.vhost).or_insert((usage, 0)).1 += queue.bytes;
        }
    }
    vhosts
}
