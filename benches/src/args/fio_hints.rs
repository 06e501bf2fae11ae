//! Hints for fio options that users may try here. They replace clap's suggestions, which are based
//! only on similar spelling.

use std::env;

use clap::error::{ContextKind, ErrorKind};
use clap::{ArgMatches, Command};

/// Parses the command line, or exits with a usage error.
pub(crate) fn parse_with_fio_hints(program: &mut Command) -> ArgMatches {
    let matches = program.try_get_matches_from_mut(env::args_os());
    matches.unwrap_or_else(|error| error_with_fio_hint(&error).unwrap_or(error).exit())
}

fn error_with_fio_hint(error: &clap::Error) -> Option<clap::Error> {
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    let option = argument.strip_prefix("--")?.split([' ', '=']).next()?;
    let problem = match (error.kind(), error.get(ContextKind::InvalidValue)) {
        (ErrorKind::UnknownArgument, _) => format!("unexpected argument '--{option}' found"),
        (_, Some(value))
            if option == "runtime" && value.to_string().starts_with(char::is_numeric) =>
        {
            "'--runtime' selects glommio, ring or epoll".to_owned()
        }
        _ => return None,
    };
    let command = env::args_os().nth(1)?.into_string().ok()?;
    let hint = match command.starts_with('-') {
        true => format!("the 'run' command with {}", equivalent_of_fio_option("run", option)?),
        false => equivalent_of_fio_option(&command, option)?.to_owned(),
    };
    let message = format!(
        "{problem}\n\n  tip: for fio's '--{option}', use {hint}\n\n\
         For more information, try '--help'.\n"
    );
    Some(clap::Error::raw(error.kind(), message))
}

fn equivalent_of_fio_option(command: &str, option: &str) -> Option<&'static str> {
    Some(match (command, option) {
        ("run" | "ceiling", "size" | "filesize" | "io_size") => "'--total'",
        ("crash", "size" | "filesize" | "io_size") => "'--batches'",
        ("run", "bs" | "blocksize") => {
            "'--message-size' and '--batch-messages' ('--ceiling-block' for the baseline)"
        }
        ("crash", "bs" | "blocksize") => "'--message-size' and '--batch-messages'",
        ("ceiling", "bs" | "blocksize") => "'--blocks'",
        ("run", "iodepth") => "'--in-flight' ('--ceiling-depth' for the baseline)",
        ("crash", "iodepth") => "'--in-flight'",
        ("ceiling", "iodepth") => "'--depths'",
        ("run" | "crash", "numjobs") => "'--producers' ('--shards' for the engine's threads)",
        ("ceiling", "numjobs") => "'--rings'",
        ("run", "runtime" | "time_based") => "'--duration'",
        ("run" | "ceiling", "loops") => "'--rounds'",
        ("run" | "crash", "ioengine") => "'--runtime'",
        ("run" | "crash", "fsync" | "fdatasync" | "sync") => "'--ack durable'",
        ("run", "rw" | "readwrite") => "a preset, such as 'mixed'",
        ("run" | "ceiling" | "crash", "direct") => "no option: I/O is always direct",
        ("run" | "ceiling" | "crash" | "doctor", "directory" | "filename") => "'--dir'",
        _ => return None,
    })
}
