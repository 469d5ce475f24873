//! `warrenctl config from-rabbitmq`: converts `rabbitmq.conf` to a Warren configuration.
//!
//! `parse` reads the settings. `convert` takes those that it can express, and `reasons` explains the
//! rest, so that no setting is dropped silently. Values appear only in the converted keys, because
//! the others may hold the secrets of plugins.

mod auth;
mod convert;
mod network;
mod parse;
mod reasons;

use std::path::{Path, PathBuf};

use clap::Args;

use crate::failure::Failure;
use crate::{output, text};
use convert::Conversion;
use parse::Settings;

/// Options of `warrenctl config from-rabbitmq`.
#[derive(Debug, Args)]
pub struct Options {
    /// rabbitmq.conf, a directory of .conf files, or - for standard input. Later files override
    /// earlier ones.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

/// Prints the converted configuration, and lists what it lacks on standard error.
pub fn run(options: &Options) -> Result<(), Failure> {
    let mut settings = Settings::default();
    for path in &options.files {
        for file in files_in(path).map_err(|error| unreadable(path, &error))? {
            let text = match file.to_str() {
                Some("-") => text::read_stdin(),
                _ => text::read_file(&file),
            };
            let text = text.map_err(|error| unreadable(&file, &error))?;
            settings.add_file(&file.display().to_string(), &text)?;
        }
    }
    let conversion = Conversion::of(settings)?;
    output::write(&conversion.to_toml())?;
    for line in conversion.report() {
        output::write_status(&line);
    }
    Ok(())
}

/// Returns a directory's `.conf` files in the order in which RabbitMQ reads them, or else `path`.
fn files_in(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let files = std::fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
    let mut files = files.collect::<std::io::Result<Vec<PathBuf>>>()?;
    files.retain(|file| {
        file.extension()
            .is_some_and(|extension| extension == "conf")
    });
    if files.is_empty() {
        return Err(std::io::Error::other("the directory has no .conf file"));
    }
    files.sort();
    Ok(files)
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    Failure::Input(format!("failed to read {}: {error}", path.display()))
}
