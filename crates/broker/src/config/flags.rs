//! The command line.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};
use corelog::TopicConfig;
use corelog::tier::OnDivergence;
use corelog_cluster::Action;

use super::options::{HEADINGS, OPTIONS, defaults};
use super::{ConfigError, address};
use crate::credentials::Hasher;
use crate::{LossOptions, PASSWORD_VARIABLE, RootPassword, TierDecision};

const ABOUT: &str = "A broker for Apache Iggy clients, on the Corelog storage engine";

const LONG_ABOUT: &str = "\
A broker for Apache Iggy clients, on the Corelog storage engine.

The root user is \"iggy\". Set its password with CORELOG_ROOT_PASSWORD or --root-password-file; a hash
is stored in the data directory. If no password is set or stored, one is generated and printed once
to standard error. Manage other users, permissions and tokens with an Iggy client, such as
`iggy user create`.

Options can be set by flag (--log-level), environment variable (CORELOG_LOG_LEVEL) or key in the
--config file (log_level). Flags override the environment, which overrides the file.";

const EXAMPLE: &str = "\
Example: CORELOG_ROOT_PASSWORD=iggy corelog-broker --data /var/lib/corelog
TLS:     corelog-broker --data DIR --listen 0.0.0.0:8090 --tls-cert cert.pem --tls-key key.pem
Backup:  corelog-broker --data /var/lib/corelog --backup /srv/backups/monday
Tiering: AWS_ACCESS_KEY_ID=... AWS_SECRET_ACCESS_KEY=... corelog-broker --data DIR \\
         --tier 's3://BUCKET/PREFIX?region=NAME'  (or ?endpoint=http://HOST:PORT)
Cluster: corelog-broker --config node1.toml --cluster init  (then: add HOST:PORT; see docs/cluster.md)

SIGTERM or SIGINT starts a graceful shutdown. A second signal stops waiting for connections.
SIGHUP reloads the TLS certificate and key.

Exit status: 0 on success; 1 if a limit is out of range, or startup, shutdown or a command failed;
2 for unknown or malformed options.";

/// The flags that do something else than serve.
const COMMANDS: [&str; 11] = [
    "rebuild-catalog",
    "backup",
    "restore",
    "cluster",
    "take-over",
    "hand-over",
    "scrub",
    "losses",
    "tier-claim",
    "tier-confirm",
    "tier-discard",
];

/// What stands on the command line.
pub(super) struct Flags {
    matches: ArgMatches,
}

impl Flags {
    /// # Errors
    /// What is wrong with it; also where it asks for help.
    pub(super) fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Flags, ConfigError> {
        let matches = command().try_get_matches_from(args);
        Ok(Flags { matches: matches.map_err(|error| ConfigError::Flags(Box::new(error)))? })
    }

    pub(super) fn option(&self, key: &str) -> Option<&String> {
        self.matches.get_one::<String>(key)
    }

    pub(super) fn config(&self) -> Option<PathBuf> {
        self.matches.get_one::<PathBuf>("config").cloned()
    }

    pub(super) fn rebuild(&self) -> Option<TopicConfig> {
        let durability = self.matches.get_one::<String>("rebuild-catalog")?;
        let enforce_fsync = durability.eq_ignore_ascii_case("persisted");
        Some(TopicConfig { enforce_fsync, ..TopicConfig::default() })
    }

    pub(super) fn backup(&self) -> Option<&PathBuf> {
        self.matches.get_one::<PathBuf>("backup")
    }

    pub(super) fn has(&self, switch: &str) -> bool {
        self.matches.get_flag(switch)
    }

    pub(super) fn losses(&self) -> Option<LossOptions> {
        let ids = self.matches.get_many::<String>("accept").into_iter().flatten();
        let accept = ids.map(|id| id.trim().to_ascii_lowercase()).collect();
        let timeout = self.matches.get_one("timeout").copied();
        self.has("losses").then(|| LossOptions { full: self.has("full"), accept, timeout })
    }

    pub(super) fn tier_decision(&self) -> Option<TierDecision> {
        TierDecision::ALL.into_iter().find(|decision| self.has(decision.name()))
    }

    pub(super) fn take_over(&self) -> Option<OnDivergence> {
        let choice =
            if self.has("keep-local") { OnDivergence::KeepLocal } else { OnDivergence::Refuse };
        self.has("take-over").then_some(choice)
    }

    pub(super) fn cluster(
        &self,
        password: Option<&RootPassword>,
    ) -> Result<Option<Action>, ConfigError> {
        let Some(words) = self.matches.get_many::<String>("cluster") else { return Ok(None) };
        let action = match words.map(|word| word.trim()).collect::<Vec<_>>()[..] {
            ["status"] => Ok(Action::Status),
            ["init"] => Ok(Action::Init),
            ["force-init"] => Ok(Action::ForceInit),
            ["upgrade"] => Ok(Action::Upgrade),
            ["reset-password"] => password
                .ok_or_else(|| format!("reset-password needs the new password in {PASSWORD_VARIABLE} or --root-password-file"))
                .and_then(|new| Hasher::default().hash(new.bytes()).map_err(|it| it.to_string()))
                .map(|hash| Action::Amend(hash.into_bytes())),
            ["add", new] => address::dialled(new).map(Action::Add),
            ["remove", old] => Ok(Action::Remove(old.to_owned())),
            ["replace", old, new] => {
                address::dialled(new).map(|new| Action::Replace(old.to_owned(), new))
            }
            _ => Err("expected status, init, add HOST:PORT, remove NODE, replace NODE HOST:PORT, upgrade, \
                      reset-password or force-init"
                .to_owned()),
        };
        action.map(Some).map_err(|why| ConfigError::Value { name: "--cluster".to_owned(), why })
    }

    /// False for a command that makes no use of the root password.
    pub(super) fn needs_password(&self) -> bool {
        let is_given = |flag| self.matches.value_source(flag) == Some(ValueSource::CommandLine);
        let action = self.option("cluster").map(|word| word.trim());
        action == Some("reset-password") || !COMMANDS.into_iter().any(is_given)
    }

    pub(super) fn print(&self) -> bool {
        self.matches.get_flag("print-config")
    }
}

fn command() -> Command {
    let defaults = defaults();
    let mut options: Vec<_> = OPTIONS.iter().collect();
    options.sort_by_key(|option| option.heading());
    let options = options.into_iter().map(|option| {
        let arg = Arg::new(option.key).long(option.flag()).value_name(option.value);
        let arg = match option.value {
            "BOOL" => arg.num_args(0..=1).default_missing_value("true"),
            _ => arg,
        };
        let (heading, _) = HEADINGS[option.heading()];
        arg.help(option.long_help(&defaults))
            .help_heading((option.heading() > 0).then_some(heading))
            .hide_short_help(heading.starts_with("Tuning"))
    });
    let config = Arg::new("config")
        .long("config")
        .value_name("FILE")
        .value_parser(clap::value_parser!(PathBuf))
        .help("Read options from this TOML file [env: CORELOG_CONFIG]");
    let print = Arg::new("print-config")
        .long("print-config")
        .action(ArgAction::SetTrue)
        .help("Check the options, print them and their sources as TOML, then exit");
    debug_assert!(LONG_ABOUT.contains(PASSWORD_VARIABLE));
    Command::new("corelog-broker")
        .version(env!("CORELOG_VERSION"))
        .about(ABOUT)
        .long_about(LONG_ABOUT)
        .after_help(EXAMPLE)
        .max_term_width(100)
        // The last one holds, so that a script can add to what another one says.
        .args_override_self(true)
        .arg(config)
        .args(options)
        .next_help_heading("One-off commands")
        .arg(print)
        .args(commands())
        .next_help_heading("One-off commands for tiered storage")
        .args(tier_commands())
        .group(ArgGroup::new("confirmed").args(["accept", "tier-discard"]))
}

/// A command, or a flag that modifies the command `of`.
fn flag(name: &'static str, of: &'static str, help: &'static str) -> Arg {
    // clap waives a requirement that conflicts with a given command, so each names its conflicts too.
    let others = COMMANDS.into_iter().filter(|command| *command != of);
    let arg = Arg::new(name).long(name).conflicts_with_all(others).help(help);
    if name == of { arg } else { arg.requires(of) }
}

fn switch(name: &'static str, of: &'static str, help: &'static str) -> Arg {
    flag(name, of, help).action(ArgAction::SetTrue)
}

#[rustfmt::skip]
fn commands() -> [Arg; 10] {
    [
        flag("backup", "backup",
            "Write a consistent copy of the data directory to this new or empty directory. A running broker keeps \
             serving. To restore, start a broker on a copy of it; with --tier, first run --take-over there")
            .value_name("DEST").value_parser(clap::value_parser!(PathBuf)),
        switch("self-contained", "backup",
            "With --backup: also download the evicted segments, so that the backup needs no bucket"),
        switch("scrub", "scrub",
            "Have the running broker verify all stored data now and repair what it can. Fails if damage remains"),
        switch("losses", "losses",
            "List the messages that no copy holds, on a running or stopped broker. Fails if there are any"),
        switch("full", "losses",
            "With --losses: verify every message, including the evicted ones, not only known damage"),
        flag("accept", "losses", "With --losses: give up these losses, or `all`, after a confirmation")
            .value_name("ID").num_args(1..).value_delimiter(',').action(ArgAction::Append),
        flag("timeout", "losses", "With --losses: stop after this long (1min if omitted, or no limit with --full)")
            .value_name("DURATION").value_parser(<std::time::Duration as super::kinds::Kind>::parse),
        Arg::new("yes").long("yes").action(ArgAction::SetTrue).requires("confirmed")
            .help("With --accept or --tier-discard: confirm without a prompt"),
        flag("rebuild-catalog", "rebuild-catalog",
            "Add every partition directory to the catalog. Use this for a lost or outdated catalog, or to import an \
             Iggy server's data. Adopted topics get this durability (persisted if omitted)")
            .value_name("DURABILITY").value_parser(["persisted", "replicated"]).ignore_case(true)
            .num_args(0..=1).default_missing_value("persisted"),
        flag("cluster", "cluster",
            "Send a command to the running node at --cluster-listen, and print the cluster's status: status, init, \
             add HOST:PORT, remove NODE, replace NODE HOST:PORT, upgrade, reset-password or force-init. A NODE is \
             an id or a peer address")
            .value_name("COMMAND").num_args(1..=3).conflicts_with("print-config"),
    ]
}

#[rustfmt::skip]
fn tier_commands() -> [Arg; 8] {
    [
        switch("restore", "restore",
            "Rebuild a lost node from --tier into a new or empty data directory, and print where each log ends. \
             The former node can no longer write to the bucket"),
        switch("read-only", "restore",
            "With --restore: a drill. Neither the restore nor a broker on the new directory writes to the bucket"),
        switch("take-over", "take-over",
            "Make this stopped data directory, such as a backup or a fenced one, the owner of --tier, and adopt \
             what only the bucket has. Changes nothing if the two have diverged"),
        switch("keep-local", "take-over",
            "With --take-over: where the two have diverged, continue with the local messages. The bucket's are kept \
             there, but not served"),
        switch("hand-over", "hand-over",
            "Upload all messages, consumer offsets and users of this stopped data directory to --tier, and verify \
             them there. Follow it with --restore on the new machine"),
        switch("tier-confirm", "tier-confirm", "Confirm that this copied or moved data directory replaces the original"),
        switch("tier-claim", "tier-claim", "Continue in a bucket that is empty or has lost its catalog"),
        switch("tier-discard", "tier-discard",
            "Keep the local catalog although the bucket's is newer, and DELETE what only the bucket has"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_is_sound() {
        command().debug_assert();
    }

    #[test]
    fn only_the_long_help_has_tuning_and_commands_stand_apart() {
        let [short, long] =
            [command().render_help(), command().render_long_help()].map(|it| it.to_string());
        assert!(OPTIONS.iter().all(|option| long.contains(&format!("  --{} ", option.flag()))));
        assert!(!short.contains("--engine-") && !short.contains("Tuning"), "{short}");
        let (options, commands) = short.split_once("One-off commands:").unwrap();
        assert!(options.contains("Tiered storage:\n      --tier <URL>"), "{options}");
        assert!(COMMANDS.iter().all(|name| commands.contains(&format!("  --{name}"))));
    }
}
