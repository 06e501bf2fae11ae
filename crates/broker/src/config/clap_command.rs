//! Builds clap's command tree from the options and the subcommands, for parsing, the help,
//! completions and manual pages.

use clap::builder::{PossibleValuesParser, ValueParser};
use clap::{Arg, Command, Subcommand, ValueHint};

use super::options::{HELP_HEADINGS, OPTIONS};
use super::subcommands::{ALL_OPTIONS, lists_option, option_lists, uses_option};

pub(super) const PROGRAM: &str = "corelog-broker";

const SERVER_SUMMARY: &str = "A broker for Apache Iggy clients, on the Corelog storage engine";

const SERVER_EXAMPLES: &str = "\
CORELOG_ROOT_PASSWORD=iggy corelog-broker --data data
corelog-broker --data data --tls-cert cert.pem --tls-key key.pem
corelog-broker backup --data data monday";

const SERVER_LONG_HELP: &str = "\
The root user is \"iggy\". Set its password with CORELOG_ROOT_PASSWORD or --root-password-file; a hash \
is stored in the data directory. After a client has changed the password, only a new value replaces \
it. If no password is set or stored, one is generated and printed once \
to standard error. Manage other users, permissions and tokens with an Iggy client, such as \
`iggy user create`.

Options can be set by flag (--log-level), environment variable (CORELOG_LOG_LEVEL) or key in the \
--config file (log_level). Flags override the environment, which overrides the file. A command takes \
the options that it uses from the same places, and refuses other flags.

SIGTERM or SIGINT starts a graceful shutdown. A second signal stops waiting for connections. SIGHUP \
reloads the TLS certificate and key.

Exit status: 0 on success; 1 if a limit is out of range, or startup, shutdown or a command failed; 2 \
for unknown or malformed options.";

const TUNING_NOTE: &str = "\
When this command opens the directory, it also uses the server's engine options, such as --shards, \
--memory-limit and --direct-io. Pass the broker's --config, or see `corelog-broker --help`.";

/// The options that `-h` lists, each with a summary that fits its line at 80 columns. A subcommand
/// shows the summary in `--help` too, because the full text describes what the server does.
const SHORT_HELP_OPTIONS: [(&str, &str); 11] = [
    ("data", "Data directory"),
    ("listen", "Address for clients [default: 127.0.0.1:8090]"),
    ("metrics", "Address for /metrics and the probes"),
    ("shards", "Number of shards (threads)"),
    ("log_level", "off, error, warn, info, debug or trace"),
    ("root_password_file", "File with the root user's password"),
    ("tls_cert", "PEM certificate chain for TLS"),
    ("tls_key", "PEM private key for TLS"),
    ("tier", "Bucket: s3://BUCKET/PREFIX, or a directory"),
    ("cluster_listen", "The node's address for its peers"),
    ("cluster_secret_file", "File with the cluster's secret"),
];

/// Builds the parser. The program and every subcommand accept every option, so that options can
/// appear before or after a subcommand, and so that an option without effect gets a better error
/// than "unexpected argument".
pub(super) fn parser() -> Command {
    command_tree(true)
}

/// The tree for completions and manual pages, in which a command has only what its help lists,
/// and each option has its possible values.
pub(super) fn documented_tree() -> Command {
    command_tree(false)
}

fn command_tree(is_parser: bool) -> Command {
    let server = super::Command::augment_subcommands(Command::new(PROGRAM))
        .about(SERVER_SUMMARY)
        .long_about(format!("{SERVER_SUMMARY}\n\nWithout a command, the broker serves clients."))
        .after_help(SERVER_EXAMPLES);
    with_options_and_notes(server, "", is_parser)
        .version(corelog_cli::VERSION)
        .long_about(format!("{SERVER_SUMMARY}.\n\n{SERVER_LONG_HELP}"))
        .max_term_width(100)
        // The last occurrence of a flag wins, so that a script can override the flags of another
        // script.
        .args_override_self(true)
}

/// Adds the options to the command `name` and to those below it, and moves their details after the
/// options.
fn with_options_and_notes(command: Command, name: &str, is_parser: bool) -> Command {
    let options = option_args(name, is_parser);
    let examples = command.get_after_help().expect("a command has examples").to_string();
    let examples = format!("Examples:\n  {}", examples.replace('\n', "\n  "));
    let more = match options.iter().any(|arg| !arg.is_hide_set() && arg.is_hide_short_help_set()) {
        true => "--help lists all options, with their defaults and environment variables.\n\n",
        false => "",
    };
    let is_unlisted = |arg: &Arg| arg.is_hide_set() && uses_option(name, arg.get_id().as_str());
    let tuning = options.iter().any(is_unlisted).then_some(TUNING_NOTE);
    let about = command.get_long_about().map(ToString::to_string).unwrap_or_default();
    let paragraphs = about.split("\n\n").skip(1).chain(tuning);
    let details: String = paragraphs.map(|text| format!("{text}\n\n")).collect();
    command
        .long_about(None)
        .after_help(format!("{details}{more}{examples}"))
        .after_long_help(format!("{details}{examples}"))
        .args(options.into_iter().filter(|arg| is_parser || !arg.is_hide_set()))
        .mut_subcommands(|child| {
            let name = format!("{name} {}", child.get_name());
            with_options_and_notes(child, name.trim_start(), is_parser)
        })
}

/// Returns all options. Those that the help of the command `name` does not list are hidden.
fn option_args(name: &str, is_parser: bool) -> Vec<Arg> {
    let lists_all = option_lists(name) == [ALL_OPTIONS];
    let mut options: Vec<_> = OPTIONS.iter().collect();
    options.sort_by_key(|option| option.help_heading_index());
    let options = options.into_iter().map(|option| {
        let arg = Arg::new(&option.key).long(option.flag()).value_name(&option.value_name);
        let arg = match &*option.value_name {
            "BOOL" => arg.num_args(0..=1).default_missing_value("true"),
            "DIR" => arg.value_hint(ValueHint::DirPath),
            "FILE" => arg.value_hint(ValueHint::FilePath),
            "URL" => arg.value_hint(ValueHint::AnyPath),
            _ => arg.value_hint(ValueHint::Other),
        };
        // The parser takes any text, which is then checked like that of a variable or a key.
        let arg = if is_parser || option.words.is_empty() {
            arg.value_parser(ValueParser::os_string())
        } else {
            let words =
                option.words.iter().cloned().chain(option.unset_keyword.iter().map(Into::into));
            arg.value_parser(PossibleValuesParser::new(words)).hide_possible_values(true)
        };
        let short = SHORT_HELP_OPTIONS.iter().find(|(key, _)| *key == option.key).map(|it| it.1);
        let long = short.filter(|_| !lists_all).unwrap_or(&option.help);
        let (heading, _) = HELP_HEADINGS[option.help_heading_index()];
        arg.help(short.unwrap_or(&option.help).to_owned())
            .long_help(option.with_default_and_variable(long))
            .hide_short_help(short.is_none())
            .help_heading((lists_all && option.help_heading_index() > 0).then_some(heading))
    });
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_hint(ValueHint::FilePath)
        .value_parser(ValueParser::os_string())
        .help("TOML file with options")
        .long_help("Read options from this TOML file [env: CORELOG_CONFIG]");
    let hide_unlisted = |arg: Arg| {
        let is_listed = lists_option(name, arg.get_id().as_str());
        arg.hide(!is_listed)
    };
    [config].into_iter().chain(options).map(hide_unlisted).collect()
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
