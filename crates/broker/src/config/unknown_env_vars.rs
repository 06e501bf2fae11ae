//! Finds the `CORELOG_*` variables that set no option.

use std::ffi::OsString;
use std::fmt;

use super::options::{OPTIONS, OptionSpec};
use crate::PASSWORD_VARIABLE;
use crate::log::EventLogger;

const PREFIX: &str = "CORELOG_";

/// The variables of Corelog's own scripts and tests, without the `CORELOG_` prefix. A broker
/// inherits them, so they are not reported. Names that end in `_` are prefixes.
const DEV_TOOL_VARIABLES: &str = "BIN BROKER CANARY COMMIT FAULTS_ IGGY_CLI MATRIX MATRIX_ OLD_ POWERCUT_ \
                        PYTHON SEEDS SIM TEST_ UPDATE";

/// An environment variable that looks like an option and has no effect.
#[derive(Debug, Clone)]
pub struct UnknownVariable {
    name: String,
    suggestion: Option<String>,
}

impl UnknownVariable {
    /// Finds the unknown variables among the `names` of an environment. The variables that
    /// Kubernetes injects for a service, such as `CORELOG_SERVICE_HOST`, are not reported.
    pub fn among(names: impl IntoIterator<Item = OsString>) -> Vec<UnknownVariable> {
        let names: Vec<_> = names.into_iter().map(|it| it.to_string_lossy().into_owned()).collect();
        let others = [PASSWORD_VARIABLE, "CORELOG_CONFIG"].map(str::to_owned);
        let known: Vec<_> = OPTIONS.iter().map(OptionSpec::env_var).chain(others).collect();
        let services: Vec<_> =
            names.iter().filter_map(|it| it.strip_suffix("SERVICE_HOST")).collect();
        let is_link = |name: &str| {
            let mut rests = services.iter().filter_map(|service| name.strip_prefix(service));
            rests.any(|rest| rest.starts_with("SERVICE_") || rest.starts_with("PORT"))
        };
        let unknown = names.iter().filter_map(|name| {
            let upper = name.to_ascii_uppercase();
            let key = upper.strip_prefix(PREFIX)?;
            (!known.contains(name) && !is_dev_tool_variable(key) && !is_link(name)).then(|| {
                UnknownVariable { name: name.clone(), suggestion: closest_variable(key, &known) }
            })
        });
        unknown.collect()
    }

    /// Logs the event `variable_unknown`.
    pub fn log(&self) {
        EventLogger::default().log_unknown_env_var(&self.name, self.suggestion.as_deref());
    }
}

impl fmt::Display for UnknownVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown variable {} is ignored; ", self.name.escape_debug())?;
        match &self.suggestion {
            Some(known) => write!(f, "did you mean {known}?"),
            None => f.write_str("see corelog-broker --help"),
        }
    }
}

fn is_dev_tool_variable(key: &str) -> bool {
    DEV_TOOL_VARIABLES
        .split(' ')
        .any(|own| key == own || (own.ends_with('_') && key.starts_with(own)))
}

fn closest_variable(key: &str, known: &[String]) -> Option<String> {
    let key = if matches!(key, "PORT" | "HOST" | "ADDRESS") { "LISTEN" } else { key };
    let scores = known.iter().map(|name| {
        let full = &name[PREFIX.len()..];
        let short = full.trim_start_matches("ENGINE_").trim_start_matches("ROOT_");
        (strsim::jaro_winkler(key, full).max(strsim::jaro_winkler(key, short)), name)
    });
    let best = scores.filter(|(score, _)| *score > 0.8).max_by(|a, b| a.0.total_cmp(&b.0));
    best.map(|(_, name)| name.clone())
}
