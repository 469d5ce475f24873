//! [`RunSpec`]: everything that identifies a run, as a command line gives it.

use std::fmt;
use std::time::Duration;
use warren_simulations::Options;
use warren_simulations::options::Scenario;

/// Selects the options that a seed draws.
#[derive(Clone, Copy, Default, clap::Args)]
pub(crate) struct Script {
    /// Follow this scenario instead of the generator; `list` shows them.
    #[arg(long, value_name = "NAME", value_parser = parse_scenario)]
    pub(crate) scenario: Option<&'static Scenario>,
    /// Simulated minutes of load and faults [default: derived from each seed].
    #[arg(long)]
    pub(crate) minutes: Option<f64>,
    /// Make the oracle expect a queue that is never declared, to test that violations are
    /// detected and reported.
    #[arg(long, hide = true)]
    sabotage: bool,
}

/// One run.
#[derive(Clone, Copy, clap::Args)]
pub(crate) struct RunSpec {
    /// Seed to run.
    #[arg(long)]
    pub(crate) seed: u64,
    #[command(flatten)]
    pub(crate) script: Script,
}

impl Script {
    pub(crate) fn of(scenario: Option<&'static Scenario>) -> Self {
        Self {
            scenario,
            ..Self::default()
        }
    }

    pub(crate) fn with_seed(self, seed: u64) -> RunSpec {
        RunSpec { seed, script: self }
    }
}

impl RunSpec {
    pub(crate) fn options(self) -> Options {
        let work = self.script.minutes.map(from_minutes);
        let mut options = match self.script.scenario {
            Some(scenario) => scenario.options(self.seed, work),
            None => Options::from_seed(self.seed, work),
        };
        options.sabotage = self.script.sabotage;
        options
    }

    /// Returns the arguments that select this run.
    pub(crate) fn arguments(self) -> Vec<String> {
        let mut arguments = vec!["--seed".to_owned(), self.seed.to_string()];
        if let Some(scenario) = self.script.scenario {
            arguments.extend(["--scenario".to_owned(), scenario.name.to_owned()]);
        }
        if let Some(minutes) = self.script.minutes {
            arguments.extend(["--minutes".to_owned(), minutes.to_string()]);
        }
        arguments.extend(self.script.sabotage.then(|| "--sabotage".to_owned()));
        arguments
    }

    pub(crate) fn replay_command(self) -> String {
        format!("cargo xtask simulate replay {}", self.arguments().join(" "))
    }
}

impl fmt::Display for RunSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}", self.seed)?;
        self.script
            .scenario
            .map_or(Ok(()), |scenario| write!(f, " of {}", scenario.name))
    }
}

pub(crate) fn from_minutes(minutes: f64) -> Duration {
    Duration::try_from_secs_f64(minutes.clamp(0.0, 1e6) * 60.0).unwrap_or_default()
}

fn parse_scenario(name: &str) -> Result<&'static Scenario, &'static str> {
    Scenario::named(name).ok_or("no such scenario; `cargo xtask simulate list` shows them")
}
