//! Refuses the `CORELOG_*` variables that set no option.

use std::ffi::OsString;

use super::ConfigError;
use super::options::{OPTIONS, OptionSpec};
use crate::PASSWORD_VARIABLE;

const PREFIX: &str = "CORELOG_";

/// The variables of Corelog's own build, scripts and tests, without the `CORELOG_` prefix. A broker
/// inherits them, so they are ignored. Names that end in `_` are prefixes.
const DEV_TOOL_VARIABLES: &str = "BIN BROKER CANARY COMMIT CONTAINERS_ FAULTS_ IGGY_CLI MATRIX MATRIX_ OLD_ \
                                  POWERCUT_ PYTHON SEEDS SIM STEPS TEST_ UPDATE VERSION";

/// Checks the `names` of an environment. The variables that Kubernetes injects for a service, such
/// as `CORELOG_SERVICE_HOST`, are ignored.
///
/// # Errors
/// [`ConfigError::Invalid`], with a line for each variable that looks like an option but sets none.
pub fn check_variable_names(names: impl IntoIterator<Item = OsString>) -> Result<(), ConfigError> {
    let names: Vec<_> = names.into_iter().map(|it| it.to_string_lossy().into_owned()).collect();
    let others = [PASSWORD_VARIABLE, "CORELOG_CONFIG"].map(str::to_owned);
    let known: Vec<_> = OPTIONS.iter().map(OptionSpec::env_var).chain(others).collect();
    let services: Vec<_> = names.iter().filter_map(|it| it.strip_suffix("SERVICE_HOST")).collect();
    let is_link = |name: &str| {
        let mut rests = services.iter().filter_map(|service| name.strip_prefix(service));
        rests.any(|rest| rest.starts_with("SERVICE_") || rest.starts_with("PORT"))
    };
    let mut lines = Vec::new();
    for name in names.iter().filter(|name| !known.contains(name) && !is_link(name)) {
        let upper = name.to_ascii_uppercase();
        if let Some(key) = upper.strip_prefix(PREFIX).filter(|key| !is_dev_tool_variable(key)) {
            let advice = match closest_variable(key, &known) {
                Some(known) => format!("did you mean {known}?"),
                None => "see corelog-broker --help".to_owned(),
            };
            lines.push(format!("unknown variable {}; {advice}", name.escape_debug()));
        }
    }
    if lines.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(lines.join("\n"))) }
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
