//! A parsed command line: its command and its options.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::ArgMatches;
use clap::error::ErrorKind;
use corelog::TopicConfig;
use corelog::internal::OnDivergence;
use corelog_cli::{completions, manual};
use corelog_cluster::Action;

use super::options::OPTIONS;
use super::subcommands::Subcommand;
use super::{ConfigError, Settings, address, clap_command};
use crate::credentials::Hasher;
use crate::{LossOptions, PASSWORD_VARIABLE, RootPassword, TierDecision};

pub(super) struct CommandLine {
    command: &'static Subcommand,
    /// The parsed arguments of the program, followed by those of each nested subcommand.
    matches_by_depth: Vec<ArgMatches>,
}

impl CommandLine {
    /// # Errors
    /// The command line is invalid, or requests the help, the version or a document.
    pub(super) fn parse(
        args: impl IntoIterator<Item = OsString>,
    ) -> Result<CommandLine, ConfigError> {
        let args = add_explicit_switch_values(args);
        let mut program = clap_command::parser().try_get_matches_from(args)?;
        let mut subcommand = program.remove_subcommand();
        let mut path = Vec::new();
        let mut levels = vec![program];
        while let Some((name, mut matches)) = subcommand {
            subcommand = matches.remove_subcommand();
            path.push(name);
            levels.push(matches);
        }
        let command = Subcommand::find(&path.join(" "));
        let flags = CommandLine { command, matches_by_depth: levels };
        if let Some(why) = flags.describe_unused_flags() {
            let why =
                format!("{why}; see `{} {} --help`\n", clap_command::PROGRAM, command.full_name);
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, why).into());
        }
        flags
            .render_completions_or_man_page()?
            .map_or(Ok(flags), |text| Err(ConfigError::Document(text)))
    }

    /// Describes the flags that the subcommand would ignore. Options from the environment and the
    /// configuration file are not checked, because those sources also configure the server.
    fn describe_unused_flags(&self) -> Option<String> {
        let keys = ["config"].into_iter().chain(OPTIONS.iter().map(|option| option.key));
        let given =
            keys.filter(|key| self.matches_by_depth.iter().any(|level| level.contains_id(key)));
        let unused = given.filter(|key| !self.command.uses_option(key));
        let unused = unused.map(|key| format!("--{}", key.replace('_', "-")));
        let unused = unused.collect::<Vec<_>>().join(", ");
        (!unused.is_empty())
            .then(|| format!("this command does not use {unused}, so leave that out"))
    }

    /// Returns the output of the `completions` or `man` subcommand, or `None` for any other
    /// command.
    fn render_completions_or_man_page(&self) -> Result<Option<String>, clap::Error> {
        let matches = self.command_matches();
        let tree = clap_command::documented_tree;
        match self.command.full_name {
            "completions" => {
                Ok(matches.get_one("shell").map(|it| completions::script(tree(), *it)))
            }
            "man" => {
                let words: Vec<String> =
                    matches.get_many("command").into_iter().flatten().cloned().collect();
                let unknown =
                    |why: String| clap::Error::raw(ErrorKind::InvalidSubcommand, why + "\n");
                manual::page(tree(), &words).map(Some).map_err(unknown)
            }
            _ => Ok(None),
        }
    }

    /// The arguments of the innermost subcommand.
    fn command_matches(&self) -> &ArgMatches {
        self.matches_by_depth.last().expect("the program is the first level")
    }

    fn has_switch(&self, switch: &str) -> bool {
        self.command_matches().get_flag(switch)
    }

    fn required_argument(&self, argument: &str) -> &str {
        self.command_matches().get_one::<String>(argument).expect("clap requires it").trim()
    }

    /// The last value of an option, before or after the command.
    pub(super) fn option_value(&self, key: &str) -> Option<&String> {
        self.matches_by_depth.iter().rev().find_map(|level| level.get_one(key))
    }

    pub(super) fn config_path(&self) -> Option<&PathBuf> {
        self.matches_by_depth.iter().rev().find_map(|level| level.get_one("config"))
    }

    pub(super) fn command(&self) -> &'static Subcommand {
        self.command
    }

    pub(super) fn needs_password(&self) -> bool {
        self.command.uses_option("root_password_file")
    }

    /// Stores the selected command in `settings`. Cluster commands are handled by
    /// [`CommandLine::cluster_action`] instead.
    pub(super) fn store_command_in(&self, settings: &mut Settings) {
        settings.runs_server = self.command.full_name.is_empty();
        match self.command.full_name {
            "print-config" => settings.print = true,
            "backup" => {
                settings.backup = self.command_matches().get_one("destination").cloned();
                settings.backup_options.link = self.has_switch("link");
                settings.backup_options.refer_to_bucket = self.has_switch("refer-to-bucket");
            }
            "scrub" => settings.scrub = true,
            "losses" => {
                let ids = self.command_matches().get_many::<String>("accept").into_iter().flatten();
                let accept = ids.map(|id| id.trim().to_ascii_lowercase()).collect();
                let timeout = self.command_matches().get_one("timeout").copied();
                settings.losses =
                    Some(LossOptions { full: self.has_switch("full"), accept, timeout });
                settings.yes = self.has_switch("yes");
            }
            "rebuild-catalog" => {
                let enforce_fsync =
                    self.required_argument("durability").eq_ignore_ascii_case("persisted");
                settings.rebuild = Some(TopicConfig { enforce_fsync, ..TopicConfig::default() });
            }
            "tier restore" => {
                (settings.restore, settings.read_only) = (true, self.has_switch("read-only"))
            }
            "tier take-over" if self.has_switch("keep-local") => {
                settings.take_over = Some(OnDivergence::KeepLocal);
            }
            "tier take-over" => settings.take_over = Some(OnDivergence::Refuse),
            "tier hand-over" => settings.hand_over = true,
            "tier confirm" => settings.tier_decision = Some(TierDecision::Confirm),
            "tier claim" => settings.tier_decision = Some(TierDecision::Claim),
            "tier discard" => {
                settings.tier_decision = Some(TierDecision::Discard);
                settings.yes = self.has_switch("yes");
            }
            _ => {}
        }
    }

    pub(super) fn cluster_action(
        &self,
        password: Option<&RootPassword>,
    ) -> Result<Option<Action>, ConfigError> {
        let node = || self.required_argument("node").to_owned();
        let address = || address::parse_advertised(self.required_argument("address"));
        let action = match self.command.full_name {
            "cluster status" => Ok(Action::Status),
            "cluster init" => Ok(Action::Init),
            "cluster force-init" => Ok(Action::ForceInit),
            "cluster upgrade" => Ok(Action::Upgrade),
            "cluster reset-password" => password
                .ok_or_else(|| {
                    format!(
                        "it needs the new password in {PASSWORD_VARIABLE} or --root-password-file"
                    )
                })
                .and_then(|new| Hasher::default().hash(new.bytes()).map_err(|it| it.to_string()))
                .map(|hash| Action::Amend(hash.into_bytes())),
            "cluster add" => address().map(Action::Add),
            "cluster remove" => Ok(Action::Remove(node())),
            "cluster replace" => address().map(|new| Action::Replace(node(), new)),
            _ => return Ok(None),
        };
        let name = self.command.full_name.to_owned();
        action.map(Some).map_err(|why| ConfigError::Value { name, why })
    }
}

/// Turns `--journal backup` into `--journal=true backup`, because clap would take the command as the value.
fn add_explicit_switch_values(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args: Vec<_> = args.into_iter().collect();
    let switches = OPTIONS.iter().filter(|option| option.value_name == "BOOL");
    let switches: Vec<OsString> = switches.map(|it| format!("--{}", it.flag()).into()).collect();
    let is_command =
        |word: &OsString| Subcommand::find("").children().any(|it| word == it.full_name);
    for next in 1..args.len() {
        if switches.contains(&args[next - 1]) && is_command(&args[next]) {
            args[next - 1].push("=true");
        }
    }
    args
}
