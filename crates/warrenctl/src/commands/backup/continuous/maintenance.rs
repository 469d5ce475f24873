//! The follower's slow work, which runs on a second thread so that it delays no instant: checking
//! the current chain, deleting expired ones, and beginning the next.

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use warren_backup::repository::{Catalog, ChainId, Store as _};
use warren_backup::{MissingQueue, needed_holders};

use super::chain::{LiveChain, Settings};
use super::{log, time};
use crate::failure::Failure;

const INTERVAL_MAX: Duration = Duration::from_secs(10 * 60);
/// A successor takes over after this many increments, if they are slow but succeed.
const CATCH_UP_ROUNDS_MAX: u32 = 10;

/// One round of maintenance, with the state of the current chain at its start.
pub(super) struct Maintenance {
    settings: Arc<Settings>,
    chain: ChainId,
    instants: usize,
    missing: Vec<MissingQueue>,
    /// Everything from this time on must stay restorable.
    cutoff_ms: u64,
    needs_successor: bool,
}

impl Maintenance {
    /// Returns the pause between two rounds.
    pub(super) fn interval(settings: &Settings) -> Duration {
        INTERVAL_MAX.min(settings.keep / 10)
    }

    /// Prepares a round. `current` must have just stored an instant.
    pub(super) fn new(settings: &Arc<Settings>, current: &LiveChain) -> Option<Self> {
        let (writer, last) = current.last()?;
        Some(Self {
            settings: settings.clone(),
            chain: writer.id().clone(),
            instants: writer.instants(),
            missing: last.missing.clone(),
            // One clock that runs ahead must not expire anything.
            cutoff_ms: time::before(last.time_ms.min(time::now_ms()), settings.keep),
            needs_successor: current.needs_successor(),
        })
    }

    /// Returns the chain that replaces the current one, if any.
    pub(super) fn run(self) -> Option<LiveChain> {
        match self.settings.store.list().map(Catalog::new) {
            Ok(catalog) if !self.is_intact(&catalog) => {
                log::write(&format!(
                    "warning: the chain {} has lost a file; starting a new chain",
                    self.chain
                ));
                return Some(LiveChain::new(&self.settings, Some(self.chain.cluster())));
            }
            Ok(catalog) => self.expire(&catalog),
            Err(error) => log::write(&format!("warning: {error}")),
        }
        let successor = self.needs_successor.then(|| self.begin_successor())?;
        let warn = |failure: &Failure| {
            log::write(&format!(
                "warning: failed to start a new chain, so the current one continues: {failure}"
            ));
        };
        successor.inspect_err(warn).ok()
    }

    fn is_intact(&self, catalog: &Catalog) -> bool {
        let mut chains = catalog.chains().iter();
        chains.any(|chain| *chain.id() == self.chain && chain.usable() >= self.instants)
    }

    fn expire(&self, catalog: &Catalog) {
        let store = &self.settings.store;
        let mut expired = catalog.expired(&self.chain, self.cutoff_ms);
        let holders = self.settings.holders.lock();
        let mut holders = holders.unwrap_or_else(PoisonError::into_inner);
        // The search reads whole chains, so it is repeated only when another chain has expired.
        if expired.iter().any(|path| !holders.contains(&path.chain)) {
            match needed_holders(store, catalog, &self.chain, self.cutoff_ms) {
                Ok(needed) => *holders = needed,
                Err(error) => {
                    return log::write(&format!("warning: no chain expires: {error}"));
                }
            }
            // A holder that expires later must cause a search.
            let chains = BTreeSet::from_iter(expired.iter().map(|path| &path.chain));
            holders.retain(|holder| chains.contains(holder));
        }
        expired.retain(|path| !holders.contains(&path.chain));
        for files in expired.chunk_by(|a, b| a.chain == b.chain) {
            // Stopping at the first failure leaves a valid prefix of the chain.
            if let Err(error) = files.iter().try_for_each(|path| store.delete(path)) {
                log::write(&format!("warning: an expired chain remains: {error}"));
            }
        }
    }

    /// Stores a full backup, and then the changes that have accumulated meanwhile.
    fn begin_successor(&self) -> Result<LiveChain, Failure> {
        let mut successor = LiveChain::successor(&self.settings, &self.chain, &self.missing);
        let (interval, mut began) = (self.settings.interval, Instant::now());
        successor.advance()?;
        let mut last_round = Ok(());
        for _ in 0..CATCH_UP_ROUNDS_MAX {
            match last_round {
                Ok(()) if began.elapsed() <= interval => break,
                Ok(()) => std::thread::sleep(successor.pause_min()),
                Err(_) => std::thread::sleep(successor.pause_min().max(interval)),
            }
            began = Instant::now();
            last_round = successor.advance();
        }
        // A large increment may keep failing where the current chain's small ones succeed.
        last_round.map(|()| successor)
    }
}
