//! Plans and applies the change that gives a virtual host the topology of a definitions file.
//!
//! [`plan_topology`] runs on the proposing node. It locks the table for one chunk of objects at a
//! time, so the table may change meanwhile. The command therefore carries the objects as the planner
//! saw them, and every node compares them again when it applies the entry.
//!
//! # Invariants
//!
//! - A plan applies to the table that it was made from. Once its pruned queues are deleted, the
//!   next plan for the same file is empty.
//! - A plan does not depend on the order of the file's entries or arguments, nor on the node.
//!
//! Cost: planning sorts the file and scans the table's bindings. Applying is proportional to the
//! change.

mod additions;
mod apply;
mod clients;
mod forecast;
mod objects;
mod references;
mod removals;

pub use apply::STALE_PLAN;
pub use clients::{QueueLifetime, dependent_exchanges, is_subscription_queue};
pub use forecast::{KeyDestinations, RoutingForecast};
pub use references::Reference;
pub use removals::{KeepReason, Prune, Purpose};

use crate::changes::{Change, LogLimits};
use crate::policy::CompiledPolicy;
use crate::{BindingFilter, BindingScan, Table};
use objects::{comparable_key, to_record};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Deref;
use warren_model::topology::TopologyChange;
use warren_model::{Definition, Refusal};

/// Maximum number of objects that are read under one lock of the table.
const CHUNK_SIZE: usize = 512;
/// Maximum size of a change's records. Routing waits while an entry is applied.
const CHANGE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of policies in a change. Each may be matched against all queues.
pub const POLICIES_MAX: usize = 1000;
/// An upper bound for the bytes that the history adds to the key and the values of a record.
const RECORD_OVERHEAD: usize = 13;

/// The difference between a file and a virtual host.
#[derive(Clone, Debug)]
pub struct TopologyPlan {
    /// The command. The caller assigns the locations of new queues.
    pub change: TopologyChange,
    /// A hash of the change, and of the present state of the objects that it concerns.
    pub id: String,
    /// The objects that the file lacks and pruning keeps, other than built-in ones.
    pub kept: Vec<(Definition, KeepReason)>,
    /// For each pruned exchange that a remaining object names, one such reference.
    pub dangling: Vec<Reference>,
    /// Whether the change is small enough for the history to keep its objects.
    pub is_reversible: bool,
}

/// The reason why there is no plan.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// Definitions cannot be applied. Each refusal comes with the definition's index in the file.
    #[error("{} definitions cannot be applied", .0.len())]
    Refused(Vec<(usize, Refusal)>),
    /// The change does not fit in one log entry.
    #[error(
        "the change has more than {} MiB of definitions or {POLICIES_MAX} policies; make it in several steps",
        CHANGE_BYTES_MAX >> 20
    )]
    TooLarge,
}

/// The distinct definitions of a file and their indexes in it, by [`comparable_key`]. That order
/// puts exchanges and queues before bindings.
type Listed<'a> = BTreeMap<Vec<u8>, (usize, &'a Definition)>;

/// Compares `file`, which has exchanges, queues, bindings and policies of `vhost`, with the table.
///
/// # Errors
/// See [`PlanError`].
pub fn plan_topology<T: Deref<Target = Table>>(
    lock_table: impl Fn() -> T,
    vhost: &str,
    file: &[Definition],
    prune: Option<&Prune>,
) -> Result<TopologyPlan, PlanError> {
    let mut listed = index_file(file)?;
    let unlisted_bindings = take_existing_bindings(&lock_table, vhost, &mut listed, file.len());
    let mut change = additions::plan(&lock_table, vhost, &listed)?;
    let (kept, dangling) = prune
        .map(|prune| prune.plan(&lock_table, file, unlisted_bindings, &mut change))
        .unwrap_or_default();
    let is_policy = |definition: &&Definition| matches!(definition, Definition::Policy(_));
    let policies = change.put.iter().chain(&change.remove).filter(is_policy);
    let (id, bytes) = hash_and_size(&change);
    if bytes > CHANGE_BYTES_MAX || policies.count() > POLICIES_MAX {
        return Err(PlanError::TooLarge);
    }
    Ok(TopologyPlan {
        change,
        id,
        kept,
        dangling,
        is_reversible: bytes <= LogLimits::default().change_bytes,
    })
}

/// Returns a predicate that distinguishes the history's record of `change` from those of concurrent changes.
pub fn is_record_of(change: &TopologyChange) -> impl Fn(&Change<'_>) -> bool + Send + use<> {
    let first = change.put.first().or(change.remove.first());
    let (key, _) = first.map(to_record).unwrap_or_default();
    move |recorded| {
        recorded.header.action == TopologyChange::ACTION
            && (recorded.summary.is_some() || recorded.has_object(&key))
    }
}

fn index_file(file: &[Definition]) -> Result<Listed<'_>, PlanError> {
    let (mut listed, mut refused) = (Listed::new(), Vec::new());
    for (index, definition) in file.iter().enumerate() {
        // A pattern is compiled without the table's lock.
        if let Definition::Policy(policy) = definition
            && let Err(refusal) = CompiledPolicy::new(policy.clone())
        {
            refused.push((index, refusal));
        }
        match listed.entry(comparable_key(definition)) {
            Entry::Vacant(entry) => {
                entry.insert((index, definition));
            }
            Entry::Occupied(entry) if objects::is_equivalent(entry.get().1, definition) => {}
            Entry::Occupied(_) => {
                let text = format!("{definition} is defined twice, with different properties");
                refused.push((index, Refusal::precondition_failed(text)));
            }
        }
    }
    match refused.is_empty() {
        true => Ok(listed),
        false => Err(PlanError::Refused(refused)),
    }
}

/// Removes the bindings that exist from `listed`, and returns the virtual host's other bindings.
fn take_existing_bindings<T: Deref<Target = Table>>(
    lock_table: impl Fn() -> T,
    vhost: &str,
    listed: &mut Listed<'_>,
    file_len: usize,
) -> Vec<crate::BindingCopy> {
    let mut scan = BindingScan::new(vhost, BindingFilter::All);
    while lock_table().copy_bindings(&mut scan, CHUNK_SIZE) {}
    let (mut bindings, mut exists) = (scan.into_bindings(), vec![false; file_len]);
    // Several bindings can be equivalent to one entry of the file.
    bindings.retain(|copy| {
        let found = listed.get(&objects::key_of_copy(copy));
        if let Some((index, _)) = found {
            exists[*index] = true;
        }
        found.is_none()
    });
    listed.retain(|_, (index, _)| !exists[*index]);
    bindings
}

/// Returns the id of a plan, and an upper bound for the size of its change in the history.
fn hash_and_size(change: &TopologyChange) -> (String, usize) {
    let (mut hasher, mut bytes) = (blake3::Hasher::new(), 0);
    for list in [&change.put, &change.remove, &change.expected] {
        hasher.update(&(list.len() as u64).to_be_bytes());
        for definition in list {
            let (key, value) = to_record(definition);
            // The history has up to two values for a key.
            bytes += key.len() + 2 * value.len() + RECORD_OVERHEAD;
            for part in [key, value] {
                hasher
                    .update(&(part.len() as u64).to_be_bytes())
                    .update(&part);
            }
        }
    }
    for id in &change.pruned_queues {
        hasher.update(&id.0.to_be_bytes());
    }
    (hasher.finalize().to_hex()[..16].to_owned(), bytes)
}
