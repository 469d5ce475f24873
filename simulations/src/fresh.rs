//! The `fresh` command: runs seeds derived from a commit id.
//!
//! Every commit is tested with different seeds, and a commit's seeds can be reproduced on any
//! machine, even before the commit is pushed.

use crate::processes::{self, SeedBatch};
use anyhow::bail;
use std::process::Command;
use std::time::Duration;
use warren_simulations::options::{EXPLORATION_SEEDS, SCRIPTED_FAMILIES};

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

/// Returns an endless sequence of seeds for a commit. Two in three belong to the main family, and
/// the others cycle through the scripted ones.
pub(crate) fn seeds(id: &str) -> impl Iterator<Item = u64> + Send + use<> {
    let scripted = SCRIPTED_FAMILIES.into_iter().cycle();
    CommitRng::new(id)
        .zip(scripted.flat_map(|family| [EXPLORATION_SEEDS, EXPLORATION_SEEDS, family]))
        .map(|(number, family)| family.start + number % (family.end - family.start))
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
        let of = |id: &str| seeds(id).take(78).collect::<Vec<_>>();
        let one = of("f639f76");
        assert_eq!(one, of("f639f76"));
        assert_ne!(one, of("f639f77"));
        for round in one.chunks(39) {
            let millions: Vec<u64> = round.iter().map(|seed| seed / 1_000_000).collect();
            let scripted = [2, 3, 4, 7, 8, 11, 12, 13, 14, 16, 16, 18, 19];
            assert_eq!(millions, scripted.map(|family| [20, 20, family]).concat());
        }
        assert_ne!(one[0], one[39]);
    }
}
