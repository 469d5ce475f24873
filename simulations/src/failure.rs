//! [`Failure`]: a failed run of a batch. Its events go to a file, and the batch prints one line for it.

use crate::processes::SeedResult;
use crate::spec::RunSpec;
use std::path::PathBuf;
use std::{fmt, fs, io};

/// A violation can list many messages or queues. The file has its whole description.
const DESCRIPTION_CHARS_MAX: usize = 240;

/// A failed run, and the file with its last events.
pub(crate) struct Failure {
    spec: RunSpec,
    description: String,
    /// An error does not end the batch, because the replay command shows the events too.
    file: io::Result<PathBuf>,
}

impl Failure {
    /// Writes the run's output to the directory `failures` beside this executable.
    pub(crate) fn save(spec: RunSpec, result: &SeedResult) -> Self {
        let first_line = result.details.lines().next().unwrap_or_default();
        Self {
            spec,
            description: first_line.chars().take(DESCRIPTION_CHARS_MAX).collect(),
            file: write_file(spec, result),
        }
    }
}

fn write_file(spec: RunSpec, result: &SeedResult) -> io::Result<PathBuf> {
    let directory = std::env::current_exe()?.with_file_name("failures");
    fs::create_dir_all(&directory)?;
    let file = directory.join(format!("{}.log", spec.to_string().replace(' ', "-")));
    let (summary, command) = (&result.summary, spec.replay_command());
    fs::write(&file, format!("{summary}\n{command}\n{}", result.details))?;
    Ok(file)
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; ", self.description)?;
        match &self.file {
            Ok(file) => write!(f, "events in {}", file.display())?,
            Err(error) => write!(f, "failed to save the events: {error}")?,
        }
        write!(f, "; reproduce with: {}", self.spec.replay_command())
    }
}
