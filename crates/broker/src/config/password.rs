//! Reads the root password from a variable or a file. Error messages never contain the password.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use super::options::option_index_of;
use super::{ConfigError, OptionSource, Settings};
use crate::{PASSWORD_VARIABLE, RootPassword};

const PASSWORD_FILE_OPTION: &str = "root_password_file";
const FILE_BYTES_MAX: u64 = 4096;

/// Sets the password from `variable` or from the file, whichever has the higher precedence. The file is
/// read only if `is_needed`: the user of a command such as `backup` may have no access to it.
pub(super) fn load_from_env_or_file(
    settings: &mut Settings,
    variable: Option<OsString>,
    is_needed: bool,
) -> Result<(), ConfigError> {
    let source = option_index_of(PASSWORD_FILE_OPTION).map(|option| settings.values[option].source);
    if let Some(text) = variable.filter(|_| source != Some(OptionSource::CommandLine)) {
        let password = match text.to_str() {
            _ if source == Some(OptionSource::Environment) => {
                Err(format!("{PASSWORD_VARIABLE}_FILE is set too; unset one of them"))
            }
            Some(text) => RootPassword::new(text),
            None => Err("the value is not valid UTF-8".to_owned()),
        };
        settings.broker.password =
            Some(password.map_err(|why| ConfigError::value(PASSWORD_VARIABLE, why))?);
        settings.root_password_file = None;
    } else if let Some(path) = settings.root_password_file.as_ref().filter(|_| is_needed) {
        let unusable = |error| {
            ConfigError::value(
                PASSWORD_FILE_OPTION,
                format!("cannot use {}: {error}", path.display()),
            )
        };
        settings.broker.password = Some(read(path).map_err(unusable)?);
    }
    Ok(())
}

fn read(path: &Path) -> io::Result<RootPassword> {
    let malformed =
        || io::Error::other("expected a regular file with only the password, on one line");
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(malformed());
    }
    let text = io::read_to_string(File::open(path)?.take(FILE_BYTES_MAX))?;
    let line = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if line.contains('\n') {
        return Err(malformed());
    }
    RootPassword::new(line).map_err(io::Error::other)
}
