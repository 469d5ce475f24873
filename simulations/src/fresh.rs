//! The `fresh` command: runs seeds derived from a commit id.
//!
//! Every commit is tested with different seeds, and a commit's seeds can be reproduced on any
//! machine, even before the commit is pushed.

use crate::processes::{self, SeedBatch};
use anyhow::bail;
use std::process::Command;
use std::time::Duration;
use warren_simulations::options::{
    INSPECTION_SEEDS, LEADER_SEEDS, METADATA_SEEDS, QUEUE_SEEDS, SETTINGS_SEEDS, SHORT_SEEDS,
    UPGRADE_SEEDS, VOTER_SEEDS,
};

/// Width of the seed range for each family of short runs, equal to that of the other families.
const FAMILY_SIZE: u64 = 1_000_000;

/// The revision of the checked-out commit.
pub(crate) const HEAD: &str = "HEAD";

/// Resolves a revision to a full commit id.
pub(crate) fn resolve_commit(revision: &str) -> anyhow::Result<String> {
    let rev_parse = Command::new("git")
        .args(["rev-parse", "--verify", "--quiet", "--end-of-options"])
        .arg(format!("{revision}^{{commit}}"))
        .output();
    let resolved = rev_parse.ok().filter(|output| output.status.success());
    if let Some(output) = resolved {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    let is_id = revision.len() == 40 && revision.bytes().all(|byte| byte.is_ascii_hexdigit());
    if revision == HEAD {
        // Allow testing a source tree without git history.
        eprintln!("no git commit found; the same seeds will be used on every run");
    } else if !is_id {
        bail!(
            "unknown git revision '{revision}'; give a full commit id or run inside the checkout"
        );
    }
    Ok(revision.to_owned())
}

/// A SplitMix64 generator seeded with the FNV-1a hash of a commit id.
pub(crate) struct CommitRng {
    state: u64,
}

impl CommitRng {
    pub(crate) fn new(id: &str) -> Self {
        let hash = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let state = id.bytes().fold(0xcbf2_9ce4_8422_2325, hash);
        Self { state }
    }
}

impl Iterator for CommitRng {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        Some(z ^ (z >> 31))
    }
}

/// Returns an endless sequence of seeds for a commit. It cycles through the seed families: general,
/// queues, metadata, leaders, upgrades, inspections, short, queue settings and five voters.
pub(crate) fn seeds(id: &str) -> impl Iterator<Item = u64> + Send + use<> {
    CommitRng::new(id)
        .enumerate()
        .map(|(position, number)| match position % 9 {
            0 => number % QUEUE_SEEDS,
            1 => QUEUE_SEEDS + number % (METADATA_SEEDS - QUEUE_SEEDS),
            2 => METADATA_SEEDS + number % (LEADER_SEEDS - METADATA_SEEDS),
            3 => LEADER_SEEDS + number % (UPGRADE_SEEDS - LEADER_SEEDS),
            4 => UPGRADE_SEEDS + number % (INSPECTION_SEEDS - UPGRADE_SEEDS),
            5 => INSPECTION_SEEDS + number % (SHORT_SEEDS - INSPECTION_SEEDS),
            6 => SHORT_SEEDS + number % FAMILY_SIZE,
            7 => SETTINGS_SEEDS + number % FAMILY_SIZE,
            _ => VOTER_SEEDS + number % FAMILY_SIZE,
        })
}

/// Runs a commit's seeds until `limit` of wall-clock time has passed or `count` seeds have run.
pub(crate) fn run(
    revision: &str,
    limit: Option<Duration>,
    count: Option<usize>,
    jobs: Option<usize>,
) -> anyhow::Result<bool> {
    let id = resolve_commit(revision)?;
    println!("running the seeds of commit {id}");
    let seeds = seeds(&id).take(count.unwrap_or(usize::MAX));
    let source = SeedBatch {
        seeds: Box::new(seeds),
        minutes: None,
        limit,
    };
    let (passed, count) = processes::run_seeds(source, jobs)?;
    println!("repeat with: cargo xtask simulate fresh --commit {id} --seeds {count}");
    Ok(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_depend_only_on_commit_and_cover_all_families() {
        let of = |id: &str| seeds(id).take(18).collect::<Vec<_>>();
        let one = of("f639f76");
        assert_eq!(one, of("f639f76"));
        assert_ne!(one, of("f639f77"));
        for position in [0, 9] {
            assert!(one[position] < QUEUE_SEEDS);
            assert!((QUEUE_SEEDS..METADATA_SEEDS).contains(&one[position + 1]));
            assert!((METADATA_SEEDS..LEADER_SEEDS).contains(&one[position + 2]));
            assert!((LEADER_SEEDS..UPGRADE_SEEDS).contains(&one[position + 3]));
            assert!((UPGRADE_SEEDS..INSPECTION_SEEDS).contains(&one[position + 4]));
            assert!((INSPECTION_SEEDS..SHORT_SEEDS).contains(&one[position + 5]));
            assert!((SHORT_SEEDS..SHORT_SEEDS + FAMILY_SIZE).contains(&one[position + 6]));
            assert!((SETTINGS_SEEDS..VOTER_SEEDS).contains(&one[position + 7]));
            assert!(one[position + 8] >= VOTER_SEEDS);
        }
        assert_ne!(one[0], one[9]);
    }
}
