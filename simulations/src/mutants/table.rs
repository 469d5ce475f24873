//! [`MutantTable`]: the contents of `mutants.txt`, which says where to search for each mutant and
//! which seed has last detected it.

use crate::batch::may_cover;
use crate::spec::{RunSpec, Script};
use anyhow::{Context as _, bail};
use warren_model::mutant::Mutant;
use warren_simulations::coverage::Subject;
use warren_simulations::options::Scenario;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/mutants.txt");
/// Stands for all seeds of the generator.
const ANY: &str = "any";

/// The lines of the file, and the entries among them.
pub(super) struct MutantTable {
    lines: Vec<String>,
    pub(super) entries: Vec<Entry>,
}

/// The line of one mutant.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) mutant: Mutant,
    /// The runs that may detect it, or `None` if only other tests do.
    pub(super) source: Option<Source>,
    pub(super) seed: Option<u64>,
    line: usize,
}

/// The runs of a scenario, or those of the generator whose options include all of `subjects`.
#[derive(Clone, Default)]
pub(super) struct Source {
    scenario: Option<&'static Scenario>,
    subjects: Vec<Subject>,
}

impl MutantTable {
    pub(super) fn read() -> anyhow::Result<Self> {
        let text =
            std::fs::read_to_string(PATH).with_context(|| format!("failed to read {PATH}"))?;
        Self::parse(&text).context("invalid mutants.txt")
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        let mut entries = Vec::new();
        for (index, line) in lines.iter().enumerate() {
            let entry = Entry::parse(line, index).with_context(|| format!("line {}", index + 1));
            entries.extend(entry?);
        }
        for mutant in Mutant::ALL {
            if entries.iter().filter(|e| e.mutant == *mutant).count() != 1 {
                bail!("mutant '{}' needs exactly one line", mutant.name());
            }
        }
        Ok(Self { lines, entries })
    }

    pub(super) fn set_seed(&mut self, entry: &Entry, seed: u64) {
        let line = &mut self.lines[entry.line];
        let source = line.split_whitespace().nth(1).unwrap_or(ANY);
        *line = format!("{} {source} {seed}", entry.mutant.name());
    }

    pub(super) fn write(&self) -> anyhow::Result<()> {
        std::fs::write(PATH, self.lines.join("\n") + "\n")
            .with_context(|| format!("failed to write {PATH}"))
    }
}

impl Entry {
    /// Returns `None` for a comment or an empty line.
    fn parse(text: &str, line: usize) -> anyhow::Result<Option<Self>> {
        let mut words = text.split_whitespace();
        let Some(name) = words.next().filter(|word| !word.starts_with('#')) else {
            return Ok(None);
        };
        let mutant = Mutant::ALL.iter().find(|mutant| mutant.name() == name);
        Ok(Some(Self {
            mutant: *mutant.with_context(|| format!("unknown mutant '{name}'"))?,
            source: words.next().map(Source::parse).transpose()?,
            seed: words
                .next()
                .map(str::parse)
                .transpose()
                .context("invalid seed")?,
            line,
        }))
    }
}

impl Source {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let mut source = Self::default();
        for part in text.split('+').filter(|part| *part != ANY) {
            match (Scenario::named(part), Subject::parse(part)) {
                (Some(scenario), _) => source.scenario = Some(scenario),
                (None, Some(subject)) => source.subjects.push(subject),
                (None, None) => {
                    bail!("'{part}' is no scenario, workload, fault, operation or rule")
                }
            }
        }
        Ok(source)
    }

    pub(super) fn with_seed(&self, seed: u64) -> RunSpec {
        Script::of(self.scenario).with_seed(seed)
    }

    pub(super) fn includes(&self, spec: RunSpec) -> bool {
        self.subjects
            .iter()
            .all(|subject| may_cover(spec, *subject))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_simulated_mutant_has_a_seed() -> anyhow::Result<()> {
        for entry in MutantTable::read()?.entries {
            if let Some(source) = entry.source {
                let spec = entry.seed.map(|seed| source.with_seed(seed));
                assert!(spec.is_some(), "{} has no seed", entry.mutant.name());
            }
        }
        Ok(())
    }

    #[test]
    fn seed_of_a_mutant_without_a_source_is_read_back() -> anyhow::Result<()> {
        let names: Vec<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        let mut table = MutantTable::parse(&names.join("\n"))?;
        table.set_seed(&table.entries[0].clone(), 7);
        let table = MutantTable::parse(&table.lines.join("\n"))?;
        assert_eq!(table.entries[0].seed, Some(7));
        Ok(())
    }

    #[test]
    fn invalid_line_is_named() {
        let error = |text| format!("{:#}", MutantTable::parse(text).err().unwrap());
        assert_eq!(error("# a\n\nnone any 1"), "line 3: unknown mutant 'none'");
        assert!(error("gap-accepted fault:none").contains("'fault:none' is no scenario"));
        assert!(error("gap-accepted any 1").contains("needs exactly one line"));
    }
}
