//! `warrenctl config from-rabbitmq`: converts `rabbitmq.conf` to a Warren configuration.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::failure::Failure;
use crate::output;
use warren_rabbitmq_conf::{
    Conversion, EnvFile, Error, Plugins, Settings, advanced_file, classic_file, conf_files,
};

/// Options of `warrenctl config from-rabbitmq`.
#[derive(Debug, Args)]
pub struct Options {
    /// rabbitmq.conf, a directory of .conf files, or - for standard input. Later files override
    /// earlier ones. The advanced.config, rabbitmq.config, rabbitmq-env.conf and enabled_plugins
    /// beside the first one are read too.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

/// Prints the converted configuration, and lists what it lacks on standard error.
pub fn run(options: &Options) -> Result<(), Failure> {
    let conversion = convert(&options.files).map_err(|error| match error {
        Error::Read { .. } => Failure::Input(error.to_string()),
        Error::Invalid { .. } => Failure::Data(error.to_string()),
    })?;
    output::write(&conversion.to_toml())?;
    for line in conversion.report() {
        output::write_status(&line);
    }
    Ok(())
}

fn convert(paths: &[PathBuf]) -> Result<Conversion, Error> {
    let is_stdin = |path: &Path| path == Path::new("-");
    let mut settings = Settings::default();
    for path in paths {
        let unreadable = |source| Error::Read {
            path: path.clone(),
            source,
        };
        if is_stdin(path) {
            settings.add_text(path, &warren_text::read_stdin().map_err(unreadable)?)?;
        } else if path.is_dir() {
            let files = conf_files(path)?;
            if files.is_empty() && paths.len() == 1 {
                return Err(unreadable(std::io::Error::other(
                    "the directory has no .conf file",
                )));
            }
            files.iter().try_for_each(|file| settings.add_file(file))?;
        } else {
            settings.add_file(path)?;
        }
    }
    let process = |name: &str| std::env::var(name).ok();
    let dir = paths
        .first()
        .filter(|path| !is_stdin(path))
        .and_then(|path| path.parent());
    let env_file = EnvFile::find(dir, &process)?;
    let variables = |name: &str| env_file.variable(name, &process);
    for warning in env_file.warnings() {
        output::write_status(&warning);
    }
    let classic = dir.and_then(|dir| classic_file(&dir.join("rabbitmq")));
    let others = advanced_file(dir, &variables)?.into_iter().chain(classic);
    for path in others.filter(|path| !paths.contains(path)) {
        settings.add_file(&path)?;
    }
    settings.add_env_file(&env_file);
    Conversion::of(settings, Plugins::find(dir, &variables)?, &variables)
}
