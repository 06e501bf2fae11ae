//! Merges the command line, the environment and the file.

use std::ffi::{OsStr, OsString};
use std::fmt::Write;

use super::flags::CommandLine;
use super::options::{OPTIONS, OptionSpec, default_of, from_texts, option_index_of};
use super::subcommands::uses_option;
use super::{
    Command, ConfigError, OptionSource, OptionValue, Settings, bucket_overlap, file,
    ignored_options, password, path, values,
};
use crate::PASSWORD_VARIABLE;
use crate::log::events;

/// Reads the command line, the environment, and the file that one of them names. `variable` looks up
/// a variable of the environment.
///
/// # Errors
/// See [`ConfigError`].
pub fn read(
    args: impl IntoIterator<Item = OsString>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<Settings, ConfigError> {
    let flags = CommandLine::parse(args)?;
    let expand = |name: &str, text: &OsStr| {
        path::expand_home_prefix(text, variable("HOME"))
            .map_err(|why| ConfigError::value(name, why))
    };
    let default = |option: &OptionSpec| OptionValue {
        text: option.default.clone(),
        source: OptionSource::Default,
    };
    let mut values = Vec::from_iter(OPTIONS.iter().map(default));
    let mut set = |index: usize, source, text: &OsStr| {
        values[index] =
            OptionValue { text: canonical(&OPTIONS[index], text, variable("HOME"))?, source };
        Ok::<_, String>(())
    };
    let named = match flags.value("config") {
        Some(path) => Some(expand("--config", path)),
        None => variable("CORELOG_CONFIG").map(|text| expand("CORELOG_CONFIG", &text)),
    };
    if let Some(path) = named.transpose()? {
        for file::FileEntry { option_index: index, line, value_text: text } in file::read(&path)? {
            set(index, OptionSource::File { line }, text.as_ref()).map_err(|why| {
                let why = format!("{}: {why}", OPTIONS[index].key);
                ConfigError::File { path: path.clone(), line: Some(line), why }
            })?;
        }
    }
    for (index, option) in OPTIONS.iter().enumerate() {
        for (source, text) in [
            (OptionSource::Environment, variable(&option.env_var())),
            (OptionSource::CommandLine, flags.value(&option.key).cloned()),
        ] {
            let Some(text) = text else { continue };
            set(index, source, &text)
                .map_err(|why| ConfigError::value(&source.name_of(option), why))?;
        }
    }
    let mut settings: Settings = from_texts(|arg| {
        let value = &values[option_index_of(arg.get_id().as_str())?];
        if value.source == OptionSource::Default { default_of(arg) } else { value.text.clone() }
    })?;
    let given = OPTIONS.iter().zip(&values).filter(|(_, it)| it.source != OptionSource::Default);
    let broker = &mut settings.broker;
    broker.explicitly_set_options = given.map(|(option, _)| &*option.key).collect();
    broker.grow_cache = !broker.explicitly_set_options.contains(&"engine_cache_bytes");
    settings.values = values;
    let name = &flags.command_name;
    let needs_password = uses_option(name, "root_password_file");
    password::load_from_env_or_file(&mut settings, variable(PASSWORD_VARIABLE), needs_password)?;
    settings.command = flags.command;
    if let Some(Command::Backup { destination, .. }) = &mut settings.command {
        *destination = expand("backup", destination.as_os_str())?;
    }
    if settings.broker.data.as_os_str().is_empty() && uses_option(name, "data") {
        let why = "no data directory: set --data, CORELOG_DATA, or `data` in the --config file";
        return Err(ConfigError::Invalid(why.to_owned()));
    }
    if let Some(why) = bucket_overlap::output_inside_bucket_error(&settings) {
        return Err(ConfigError::Invalid(why));
    }
    settings.warnings = ignored_options::warnings(name, &settings);
    Ok(settings)
}

/// Returns the canonical spelling of `text`. A path is expanded, and any other value is trimmed.
fn canonical(
    option: &OptionSpec,
    text: &OsStr,
    home: Option<OsString>,
) -> Result<Option<String>, String> {
    let is_path = matches!(&*option.value_name, "DIR" | "FILE" | "URL");
    let text = if is_path { path::expand_home_prefix(text, home)? } else { text.into() };
    let text = text.to_str().ok_or("the value is not valid UTF-8")?;
    values::canonical(option, if is_path { text } else { text.trim() })
}

impl OptionSource {
    /// The name that `option` has in this source.
    pub(super) fn name_of(self, option: &OptionSpec) -> String {
        match self {
            OptionSource::CommandLine => format!("--{}", option.flag()),
            OptionSource::Environment => option.env_var(),
            OptionSource::File { .. } | OptionSource::Default => option.key.clone(),
        }
    }
}

impl Settings {
    /// Logs the event `option_ignored` for each of the [warnings](Settings::warnings).
    pub fn log_warnings(&self) {
        self.warnings.iter().for_each(|why| events::log_option_ignored(why));
    }

    /// The effective options and their sources, as a TOML file. The password is omitted.
    pub fn printed(&self) -> String {
        let mut out = String::from(
            "# Effective configuration. Each comment names the source of the value.\n",
        );
        for (option, OptionValue { text, source }) in OPTIONS.iter().zip(&self.values) {
            let from = match source {
                OptionSource::Default => "default".to_owned(),
                OptionSource::File { line } => format!("config file, line {line}"),
                _ => source.name_of(option),
            };
            // Omit the default cache size. If this output is used as a configuration file, an
            // explicit size would keep the cache from being sized from the available memory.
            let grows = option.key == "engine_cache_bytes" && self.broker.grow_cache;
            // Print `off` explicitly where an omitted key would be read back as its default.
            let off = option.default.as_ref().and(option.unset_keyword.as_ref());
            let text = text.as_ref().or(off).filter(|_| !grows);
            let written = match text.map(|text| values::to_toml(option, text)) {
                // Comment the line out. If this output is used as a configuration file, the value
                // would otherwise count as explicit and would not be scaled to the machine.
                Some(value)
                    if option.default_scales_with_machine() && *source == OptionSource::Default =>
                {
                    writeln!(out, "# {} = {value} # default, scaled to the machine", option.key)
                }
                Some(value) => writeln!(out, "{} = {value} # {from}", option.key),
                None => writeln!(out, "# {} is not set. {}", option.key, option.help),
            };
            written.expect("writing to a String cannot fail");
        }
        let password = match self.broker.password {
            _ if self.root_password_file.is_some() => "from root_password_file, not shown",
            Some(_) => "from CORELOG_ROOT_PASSWORD, not shown",
            None => "as stored, or generated on first start",
        };
        out.push_str(&format!("# Password for user iggy: {password}.\n"));
        out
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn read_settings(args: &[&str], env: &[(&str, &str)]) -> Result<Settings, ConfigError> {
        let args = ["corelog-broker"].iter().chain(args).map(OsString::from);
        let find = |name: &str| env.iter().find(|(key, _)| *key == name);
        read(args, |name| find(name).map(|(_, value)| OsString::from(value)))
    }

    fn error_message(args: &[&str], env: &[(&str, &str)]) -> String {
        read_settings(args, env).expect_err("the configuration is invalid").to_string()
    }

    #[test]
    fn the_read_cache_is_sized_automatically_unless_engine_cache_bytes_is_set() {
        let unset = read_settings(&["--data", "d"], &[]).unwrap();
        assert!(unset.broker.grow_cache && unset.printed().contains("# engine_cache_bytes is not"));
        let given = read_settings(&["--data", "d", "--engine-cache-bytes", "32MiB"], &[]).unwrap();
        assert!(!given.broker.grow_cache);
    }

    #[test]
    fn flags_override_the_environment_which_overrides_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("broker.toml");
        let file = "data = \"/file\"\nidle_timeout = \"1s\"\nlogin_timeout = \"1s\"\n\
            frame_timeout = \"1s\"\n";
        std::fs::write(&path, file).unwrap();
        let path = path.to_str().unwrap();
        let env = [
            ("CORELOG_IDLE_TIMEOUT", "2s"),
            ("CORELOG_LOGIN_TIMEOUT", "2s"),
            ("CORELOG_CONFIG", path),
        ];
        let settings = read_settings(&["--login-timeout", "3s"], &env).unwrap();
        let clients = &settings.broker.clients;
        let secs = Duration::from_secs;
        assert_eq!((clients.login_timeout, clients.idle_timeout), (secs(3), secs(2)));
        assert_eq!((clients.frame_timeout, clients.reply_timeout), (secs(1), secs(30)));
        let printed = settings.printed();
        for line in [
            "data = \"/file\" # config file, line 1",
            "login_timeout = \"3s\" # --login-timeout",
            "idle_timeout = \"2s\" # CORELOG_IDLE_TIMEOUT",
            "frame_timeout = \"1s\" # config file, line 4",
            "reply_timeout = \"30s\" # default",
            "frame_bytes = \"64MiB\" # default",
        ] {
            assert!(printed.lines().any(|found| found == line), "{line}\n{printed}");
        }
        // `--config` overrides `CORELOG_CONFIG`.
        std::fs::write(dir.path().join("other.toml"), "data = \"/other\"\n").unwrap();
        let other = dir.path().join("other.toml");
        let settings = read_settings(&["--config", other.to_str().unwrap()], &env).unwrap();
        assert_eq!(settings.broker.data.to_str(), Some("/other"));
    }

    #[test]
    fn the_printed_configuration_round_trips_and_omits_the_password() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("printed.toml");
        let env = [("CORELOG_ROOT_PASSWORD", "top-secret"), ("CORELOG_DATA", "/d")];
        let printed =
            read_settings(&["--frame-bytes", "100000", "--cpus", "0-2"], &env).unwrap().printed();
        assert!(!printed.contains("top-secret") && printed.contains("not shown"));
        std::fs::write(&path, &printed).unwrap();
        let again = read_settings(&["--config", path.to_str().unwrap()], &[]).unwrap();
        let values = |text: &str| -> Vec<String> {
            let lines = text.lines().filter(|line| !line.starts_with('#'));
            lines.map(|line| line.split(" # ").next().unwrap().to_owned()).collect()
        };
        assert_eq!(values(&again.printed()), values(&printed));
        assert_eq!(again.broker.clients.frame_bytes, 100_000);
    }

    #[test]
    fn a_configuration_error_names_its_flag_variable_or_line() {
        assert!(error_message(&[], &[]).contains("--data"));
        assert!(
            error_message(&["--data", "/d", "--listen", "here"], &[]).starts_with("--listen: ")
        );
        let text = error_message(&["--data", "/d"], &[("CORELOG_SHARDS", "many")]);
        assert_eq!(text, "CORELOG_SHARDS: \"many\": expected a non-negative integer");
        let text = error_message(&["--data", "/d"], &[("CORELOG_ROOT_PASSWORD", "ab")]);
        assert_eq!(text, "CORELOG_ROOT_PASSWORD: the password must be 3 to 100 bytes long, got 2");
        assert!(error_message(&["--root-password", "x"], &[]).contains("unexpected argument"));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.toml");
        let config = ["--config", path.to_str().unwrap()];
        assert!(error_message(&config, &[]).contains("x.toml: No such file"));
        std::fs::write(&path, "data = \"/d\"\nsharts = 2\n").unwrap();
        let text = error_message(&config, &[]);
        assert!(text.contains("x.toml:2: unknown key \"sharts\""), "{text}");
        std::fs::write(&path, "data = \"/d\"\n\nlog_level = \"loud\"\n").unwrap();
        assert!(
            error_message(&config, &[]).contains("x.toml:3: log_level: \"loud\": expected one of")
        );
    }
}
