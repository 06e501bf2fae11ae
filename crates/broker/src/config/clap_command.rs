//! Builds clap's command tree from the tables of options and subcommands, and generates the help,
//! completions and manual pages from it.

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, Command, ValueHint};
use clap_complete::Shell;

use super::legacy_flags;
use super::options::{HELP_HEADINGS, OPTIONS, defaults};
use super::subcommands::Subcommand;

pub(super) const PROGRAM: &str = "corelog-broker";

const SERVER_LONG_HELP: &str = "\
The root user is \"iggy\". Set its password with CORELOG_ROOT_PASSWORD or --root-password-file; a hash \
is stored in the data directory. If no password is set or stored, one is generated and printed once \
to standard error. Manage other users, permissions and tokens with an Iggy client, such as \
`iggy user create`.

Options can be set by flag (--log-level), environment variable (CORELOG_LOG_LEVEL) or key in the \
--config file (log_level). Flags override the environment, which overrides the file. A command takes \
the options that it uses from the same places, and refuses other flags.

SIGTERM or SIGINT starts a graceful shutdown. A second signal stops waiting for connections. SIGHUP \
reloads the TLS certificate and key.

Exit status: 0 on success; 1 if a limit is out of range, or startup, shutdown or a command failed; 2 \
for unknown or malformed options.";

/// The options that `-h` lists, each with a summary that fits its line at 80 columns.
const SHORT_HELP_OPTIONS: [(&str, &str); 11] = [
    ("data", "Data directory"),
    ("listen", "Address for clients [default: 127.0.0.1:8090]"),
    ("metrics", "Address for /metrics and the probes"),
    ("shards", "Number of shards (threads)"),
    ("log_level", "off, error, warn, info, debug or trace"),
    ("root_password_file", "File with the root user's password"),
    ("tls_cert", "PEM certificate chain for TLS"),
    ("tls_key", "PEM private key for TLS"),
    ("tier", "s3://BUCKET/PREFIX, or a directory"),
    ("cluster_listen", "The node's address for its peers"),
    ("cluster_secret_file", "File with the cluster's secret"),
];

/// Builds the parser. The program and every subcommand accept every option, so that options can
/// appear before or after a subcommand, and so that an option without effect gets a better error
/// than "unexpected argument".
pub(super) fn parser() -> Command {
    legacy_flags::add_hidden_flags_to(command_tree(true))
}

/// The completion script for `shell`.
pub(super) fn completions(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command_tree(false), PROGRAM, &mut script);
    String::from_utf8_lossy(&script).into_owned()
}

/// The manual page of the command that `words` select.
pub(super) fn manual_page<'a>(
    words: impl Iterator<Item = &'a String>,
) -> Result<String, clap::Error> {
    let mut command = command_tree(false);
    command.build();
    for word in words {
        let Some(found) = command.find_subcommand(word) else {
            let why = format!("there is no command {word:?}");
            return Err(command.error(ErrorKind::InvalidSubcommand, why));
        };
        command = found.clone();
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command).render(&mut page)?;
    Ok(String::from_utf8_lossy(&page).into_owned())
}

fn command_tree(accepts_all_options: bool) -> Command {
    let server = Subcommand::find("");
    build_command(server, &option_args(), accepts_all_options)
        .name(PROGRAM)
        .version(env!("CORELOG_VERSION"))
        .long_about(format!("{}.\n\n{SERVER_LONG_HELP}", server.summary))
        .max_term_width(100)
        // The last occurrence of a flag wins, so that a script can override the flags of another
        // script.
        .args_override_self(true)
}

fn build_command(
    subcommand: &'static Subcommand,
    options: &[Arg],
    accepts_all_options: bool,
) -> Command {
    let Subcommand { summary, details, examples, .. } = subcommand;
    let is_used = |arg: &Arg| subcommand.uses_option(arg.get_id().as_str());
    let is_group = !subcommand.full_name.is_empty() && subcommand.children().next().is_some();
    let examples: Vec<_> = examples.lines().map(|line| format!("  {line}")).collect();
    let examples = format!("Examples:\n{}", examples.join("\n"));
    let more = match options.iter().any(|arg| is_used(arg) && arg.is_hide_short_help_set()) {
        true => "--help lists all options, with their defaults and environment variables.\n\n",
        false => "",
    };
    let details = if details.is_empty() { String::new() } else { format!("{details}\n\n") };
    let accepted = options.iter().filter(|arg| accepts_all_options || is_used(arg));
    Command::new(subcommand.name())
        .about(summary)
        .after_help(format!("{details}{more}{examples}"))
        .after_long_help(format!("{details}{examples}"))
        .args((subcommand.args)())
        .args(accepted.map(|arg| arg.clone().hide(!is_used(arg))))
        .subcommands(
            subcommand.children().map(|child| build_command(child, options, accepts_all_options)),
        )
        .subcommand_required(is_group)
        .arg_required_else_help(is_group)
}

fn option_args() -> Vec<Arg> {
    let defaults = defaults();
    let mut options: Vec<_> = OPTIONS.iter().collect();
    options.sort_by_key(|option| option.help_heading_index());
    let options = options.into_iter().map(|option| {
        let arg = Arg::new(option.key).long(option.flag()).value_name(option.value_name);
        let arg = match option.value_name {
            "BOOL" => arg.num_args(0..=1).default_missing_value("true"),
            "DIR" => arg.value_hint(ValueHint::DirPath),
            "FILE" => arg.value_hint(ValueHint::FilePath),
            _ => arg,
        };
        let help = option.long_help(&defaults);
        let arg = match SHORT_HELP_OPTIONS.iter().find(|(key, _)| *key == option.key) {
            Some((_, summary)) => arg.help(summary).long_help(help),
            None => arg.help(help).hide_short_help(true),
        };
        let (heading, _) = HELP_HEADINGS[option.help_heading_index()];
        arg.help_heading((option.help_heading_index() > 0).then_some(heading))
    });
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help("TOML file with options")
        .long_help("Read options from this TOML file [env: CORELOG_CONFIG]");
    [config].into_iter().chain(options).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clap_command_tree_is_consistent() {
        parser().debug_assert();
        assert!(SERVER_LONG_HELP.contains(crate::PASSWORD_VARIABLE));
        assert!(SHORT_HELP_OPTIONS.iter().all(|(key, _)| OPTIONS.iter().any(|it| it.key == *key)));
    }
}
