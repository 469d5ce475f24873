//! Finds and converts RabbitMQ's configuration files, whose values rank below Warren's own.
//!
//! They are read only if `rabbitmq.config_dir` or one of RabbitMQ's variables asks for it, because
//! during a migration they belong to a RabbitMQ node on the same machine.

use super::{ConfigError, Environment};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use warren_rabbitmq_conf::{Conversion, Error, Plugins, Settings, conf_files};

/// Files that RabbitMQ reads and Warren cannot, each with the variable that gives another path.
const UNSUPPORTED_FILES: [(&str, &str); 2] = [
    ("advanced.config", "RABBITMQ_ADVANCED_CONFIG_FILE"),
    ("rabbitmq-env.conf", "RABBITMQ_CONF_ENV_FILE"),
];

/// `[rabbitmq]`
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RabbitmqSection {
    /// The directory with `rabbitmq.conf`, `conf.d` and `enabled_plugins`, relative to the
    /// configuration file.
    pub config_dir: Option<PathBuf>,
}

/// RabbitMQ's configuration in Warren's terms.
pub(super) struct RabbitmqFiles {
    pub(super) conversion: Conversion,
    /// The main file and the additional ones, as far as they exist.
    pub(super) paths: Vec<PathBuf>,
}

impl RabbitmqFiles {
    /// Returns `None` if there is no `config_dir`, and no variable names an existing file.
    pub(super) fn read(
        config_dir: Option<&Path>,
        environment: &Environment,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Self>, ConfigError> {
        let named = environment.path("RABBITMQ_CONFIG_FILE");
        let dir = config_dir.or(named.as_deref().and_then(Path::parent));
        let locate =
            |name: &str, variable| environment.path(variable).or_else(|| Some(dir?.join(name)));
        let main = named.clone().or_else(|| Some(dir?.join("rabbitmq")));
        let main = main.as_deref().map(find_main_file).transpose()?.flatten();
        if let (Some(named), None) = (&named, &main) {
            warnings.push(format!(
                "ignoring RABBITMQ_CONFIG_FILE: there is no file {}",
                named.display()
            ));
        }
        let mut paths = Vec::from_iter(main);
        if let Some(additional) = locate("conf.d", "RABBITMQ_CONFIG_FILES") {
            paths.extend(conf_files(&additional)?);
        }
        let Some(dir_in_use) = config_dir.or_else(|| dir.or(paths.first()?.parent())) else {
            return Ok(None);
        };
        let variables = |name: &str| environment.text(name);
        let plugins = Plugins::find(dir_in_use, &variables)?;
        if config_dir.is_none() && paths.is_empty() && plugins.is_none() {
            return Ok(None);
        }
        let mut settings = Settings::default();
        paths.iter().try_for_each(|path| settings.add_file(path))?;
        if config_dir.is_some() && plugins.is_none() {
            // RabbitMQ's image enables this plugin.
            settings.enable_prometheus();
        }
        let conversion = Conversion::of(settings, plugins, &variables)?;
        conversion.check_references()?;
        warnings.extend(conversion.warnings());
        for (name, variable) in UNSUPPORTED_FILES {
            if let Some(path) = locate(name, variable).filter(|path| path.is_file()) {
                warnings.push(format!(
                    "ignoring {}: move its settings to rabbitmq.conf or to Warren's configuration",
                    path.display()
                ));
            }
        }
        Ok(Some(Self { conversion, paths }))
    }
}

/// Returns the file that `name` stands for. RabbitMQ lets its extension be left out.
fn find_main_file(name: &Path) -> Result<Option<PathBuf>, Error> {
    for extension in ["", "conf", "config"] {
        let path = name.with_added_extension(extension);
        match path.try_exists() {
            Ok(true) if extension.is_empty() && path.is_dir() => {}
            Ok(true) => return Ok(Some(path)),
            Ok(false) => {}
            Err(source) => return Err(Error::Read { path, source }),
        }
    }
    Ok(None)
}
