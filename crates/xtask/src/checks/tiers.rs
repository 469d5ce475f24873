//! The steps of each tier, their order, and which of them run concurrently.
//!
//! Unit tests check that the full tier runs every step once, and that the manual lists each step with
//! its tier.

use super::steps::Step;

/// Steps that start together. The next stage starts when all of them have finished.
#[derive(Debug, Clone, Copy)]
pub struct Stage {
    /// These run in sequence. Beside background steps, they are tests that mostly wait.
    pub foreground: &'static [Step],
    /// These run in sequence in a second process, and use only idle CPU time.
    pub background: &'static [Step],
}

const BUILD: Stage = Stage::serial(&[Step::Build]);

/// The unit tests are in the foreground, because they could miss their timeouts at idle priority.
const BASIC_TESTS: Stage = Stage {
    foreground: &[Step::Released, Step::BlackboxCore, Step::Unit],
    background: &[Step::Compile, Step::Simulate],
};

/// The lints that compile nothing.
const SOURCE_LINTS: Stage =
    Stage::serial(&[Step::Fmt, Step::Rules, Step::Docs, Step::Python, Step::Web]);

const EXTENDED_TESTS: Stage = Stage {
    foreground: &[Step::BlackboxRest, Step::Cluster, Step::CrashShort],
    background: &[Step::Clippy, Step::Rustdoc],
};

const QUICK_TESTS: Stage = Stage::serial(&[Step::Clippy, Step::Rustdoc, Step::Pure]);

/// These steps run one at a time, because even idle-priority work triples the latencies that some of
/// them check.
const FULL_TESTS: Stage = Stage::serial(&[
    Step::Deny,
    Step::Workflows,
    Step::Doc,
    Step::Scenarios,
    Step::Programs,
    Step::Clients,
    Step::Frameworks,
    Step::Tools,
    Step::Rabbitmq,
    Step::Bench,
    Step::Browser,
    Step::Providers,
    Step::Packages,
    Step::Kubernetes,
    Step::Upgrades,
    Step::Install,
    Step::PlainCargo,
    Step::Crash,
    Step::CrashLong,
    Step::CrashFinds,
    Step::Pinned,
    Step::Fresh,
    Step::Mutants,
    Step::Soak,
    Step::Timed,
]);

impl Stage {
    const fn serial(foreground: &'static [Step]) -> Self {
        Self {
            foreground,
            background: &[],
        }
    }
}

const TIERS: [(Step, &[Stage]); 5] = [
    (Step::Basic, &[BUILD, BASIC_TESTS]),
    (Step::Extended, &[SOURCE_LINTS, BUILD, EXTENDED_TESTS]),
    (
        Step::Standard,
        &[SOURCE_LINTS, BUILD, BASIC_TESTS, EXTENDED_TESTS],
    ),
    (
        Step::Full,
        &[SOURCE_LINTS, BUILD, BASIC_TESTS, EXTENDED_TESTS, FULL_TESTS],
    ),
    (Step::Quick, &[SOURCE_LINTS, QUICK_TESTS]),
];

/// Returns the stages of a tier, or `None` for a single step.
pub fn stages(name: Step) -> Option<&'static [Stage]> {
    let (_, stages) = TIERS.iter().find(|(tier, _)| *tier == name)?;
    Some(stages)
}

/// Returns the number of steps that print a heading when `name` runs.
pub fn foreground_count(name: Step) -> usize {
    stages(name).map_or(1, |stages| {
        stages.iter().map(|stage| stage.foreground.len()).sum()
    })
}

#[cfg(test)]
mod tests {
    use anyhow::Result;
    use clap::ValueEnum as _;

    use super::*;
    use crate::repository::Repository;

    fn steps_of(tier: Step) -> Vec<Step> {
        let stages = stages(tier).into_iter().flatten();
        let steps = stages.flat_map(|stage| [stage.foreground, stage.background].concat());
        steps.collect()
    }

    #[test]
    fn full_tier_runs_every_step_once() {
        let full = steps_of(Step::Full);
        for step in Step::value_variants() {
            // Other steps run the same tests as these two.
            let is_alias = [Step::Pure, Step::Blackbox].contains(step);
            let expected = usize::from(!is_alias && stages(*step).is_none());
            let count = full.iter().filter(|other| *other == step).count();
            assert_eq!(count, expected, "{step:?}");
        }
    }

    #[test]
    fn basic_and_extended_share_only_the_build_and_make_up_the_standard_tier() {
        let names = |steps: Vec<Step>| {
            let mut names = Vec::from_iter(steps.into_iter().map(Step::name));
            names.sort();
            names
        };
        let both = [steps_of(Step::Basic), steps_of(Step::Extended)].concat();
        let standard = [steps_of(Step::Standard), vec![Step::Build]].concat();
        assert_eq!(names(both), names(standard));
    }

    #[test]
    fn manual_lists_each_step_with_its_tier() -> Result<()> {
        let root = Repository::find()?.root;
        let page = std::fs::read_to_string(root.join("tests/README.md"))?;
        for step in steps_of(Step::Full) {
            let tiers = [Step::Basic, Step::Extended];
            let tier = tiers
                .into_iter()
                .find(|tier| steps_of(*tier).contains(&step));
            let row = format!(
                "| `{}` | {} |",
                step.name(),
                tier.unwrap_or(Step::Full).name()
            );
            assert!(page.contains(&row), "missing row: {row}");
        }
        Ok(())
    }
}
