//! The subcommands: their arguments, their help, and the options that each one uses.
//!
//! The first paragraph of a command's doc comment is its summary. The others follow the options in
//! its help, and then its `after_help`: example command lines, each of which must fit in 80 columns.

use std::path::PathBuf;

use corelog_cli::completions::Shell;
use corelog_cli::ignored_options::is_listed;
use corelog_cluster::Action;

use super::address::parse_advertised;
use crate::credentials::Hasher;
use crate::{LossOptions, PASSWORD_VARIABLE, RootPassword};

/// What the program does instead of serving clients.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum Command {
    /// Write a consistent, verified copy of the data directory.
    ///
    /// A running broker writes the copy with its own options, and keeps serving. Otherwise this
    /// command opens the directory. To restore, start a broker on a copy of the backup. With
    /// tiering, first run `corelog-broker tier take-over` there.
    #[command(after_help = "corelog-broker backup --data data monday\n\
                            corelog-broker backup --config broker.toml --link monday")]
    Backup {
        /// A new or empty directory.
        #[arg(value_name = "DEST")]
        destination: PathBuf,
        /// Hard-link the sealed segments instead of copying them. The backup then shares their damage.
        #[arg(long)]
        link: bool,
        /// Do not download the evicted segments. The backup loses them when the bucket does.
        #[arg(long)]
        refer_to_bucket: bool,
        /// The default.
        #[arg(long, hide = true, conflicts_with = "refer_to_bucket")]
        self_contained: bool,
    },
    /// Have the running broker verify and repair all data.
    ///
    /// The command waits for the result, and fails if damage remains. To check a stopped directory,
    /// use `corelog-dump verify`.
    #[command(after_help = "corelog-broker scrub --data data")]
    Scrub,
    /// List or accept the loss of messages that no copy holds.
    ///
    /// The command fails if a loss remains. A running broker does the work with its own options.
    /// Otherwise this command opens the directory.
    #[command(after_help = "corelog-broker losses --data data --full\n\
                            corelog-broker losses --data data --accept all")]
    Losses(LossOptions),
    /// Add every partition directory to the catalog.
    ///
    /// Use this on a stopped directory whose catalog is lost or outdated, or to import an Iggy
    /// server's data.
    #[command(after_help = "corelog-broker rebuild-catalog --data data")]
    RebuildCatalog {
        /// The durability of the adopted topics.
        #[arg(value_parser = ["persisted", "replicated"], ignore_case = true)]
        #[arg(default_value = "persisted")]
        durability: String,
    },
    /// Show, create or change a cluster.
    ///
    /// Each command goes to one running node, and prints the cluster's status. Name the node with
    /// its --config, or with --cluster-listen and --cluster-secret-file.
    #[command(subcommand)]
    #[command(after_help = "corelog-broker cluster init --config node1.toml\n\
                            corelog-broker cluster add node2.example:8100 --config node1.toml")]
    Cluster(ClusterCommand),
    /// Restore from a bucket, or change which directory owns it.
    #[command(subcommand)]
    #[command(after_help = "corelog-broker tier hand-over --data data --tier s3://logs/node1\n\
                            corelog-broker tier restore --data new --tier s3://logs/node1")]
    Tier(TierCommand),
    /// Check the options, and print them as TOML.
    ///
    /// It takes every option of the server. A comment names the source of each value.
    #[command(after_help = "corelog-broker print-config --config broker.toml")]
    PrintConfig,
    /// Print a completion script for a shell.
    #[command(after_help = "source <(corelog-broker completions bash)")]
    Completions {
        /// The shell to generate completions for.
        shell: Shell,
    },
    /// Print the manual page of the program or of a command.
    #[command(after_help = "corelog-broker man tier restore | man -l -")]
    Man {
        /// The command, such as `backup` or `tier restore`.
        command: Vec<String>,
    },
}

/// A command for a running node of a cluster.
#[derive(Debug, Clone, clap::Subcommand)]
pub enum ClusterCommand {
    /// Print the members, the leader and each node's progress.
    #[command(after_help = "corelog-broker cluster status --config node1.toml")]
    Status,
    /// Create a cluster whose only member is this node.
    ///
    /// The node keeps its data. Run this once, on one node, and then add the others.
    #[command(after_help = "corelog-broker cluster init --config node1.toml")]
    Init,
    /// Add a running node that has an empty data directory.
    #[command(after_help = "corelog-broker cluster add node2.example:8100 --config node1.toml")]
    Add {
        /// The new node's peer address.
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Remove a member.
    ///
    /// Stop it afterwards, but keep its directory until `corelog-broker scrub` succeeds on the other
    /// nodes.
    #[command(after_help = "corelog-broker cluster remove node3.example:8100 --config node1.toml")]
    Remove {
        /// A member's id or peer address.
        node: String,
    },
    /// Replace a member with a running, empty node.
    #[command(
        after_help = "corelog-broker cluster replace node3:8100 node4:8100 --config node1.toml"
    )]
    Replace {
        /// A member's id or peer address.
        node: String,
        /// The new node's peer address.
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Raise the cluster to this release's level, once all members support it.
    ///
    /// Afterwards, no node can roll back to a release without that level.
    #[command(after_help = "corelog-broker cluster upgrade --config node1.toml")]
    Upgrade,
    /// Set the root user's password on all nodes.
    ///
    /// The new password comes from CORELOG_ROOT_PASSWORD or --root-password-file.
    #[command(after_help = "corelog-broker cluster reset-password --config node1.toml \\\n    \
                            --root-password-file new-password")]
    ResetPassword,
    /// Continue with this node alone after a majority is lost.
    ///
    /// Messages that only the other nodes had are lost. Read docs/cluster.md first.
    #[command(after_help = "corelog-broker cluster force-init --config node1.toml")]
    ForceInit,
}

/// A command for a data directory and its bucket.
#[derive(Debug, Clone, Copy, clap::Subcommand)]
pub enum TierCommand {
    /// Rebuild a lost node from its bucket.
    ///
    /// The data directory must be new or empty. The command prints where each log ends. The former
    /// node can then no longer write to the bucket.
    #[command(after_help = "corelog-broker tier restore --data new --tier s3://logs/node1")]
    Restore {
        /// Rehearse: neither this command nor a broker on the new directory writes to the bucket.
        #[arg(long)]
        read_only: bool,
    },
    /// Make a stopped directory the owner of a bucket.
    ///
    /// Use this for a backup or a fenced directory. It adopts what only the bucket has, and changes
    /// nothing if the two have diverged.
    #[command(after_help = "corelog-broker tier take-over --data data --tier s3://logs/node1")]
    TakeOver {
        /// Where the two have diverged, continue with the local messages. The bucket's are kept
        /// there, but not served.
        #[arg(long)]
        keep_local: bool,
    },
    /// Upload all of a stopped directory, before a move.
    ///
    /// It uploads and verifies all messages, consumer offsets and users. Follow it with
    /// `corelog-broker tier restore` on the new machine.
    #[command(after_help = "corelog-broker tier hand-over --data data --tier s3://logs/node1")]
    HandOver,
    /// Confirm that a copied or moved directory replaces the original.
    ///
    /// The broker may keep running. The original must stay stopped.
    #[command(after_help = "corelog-broker tier confirm --data data")]
    Confirm,
    /// Continue in a bucket that is empty or has lost its catalog.
    ///
    /// Restart the broker afterwards.
    #[command(after_help = "corelog-broker tier claim --data data")]
    Claim,
    /// Keep an outdated catalog, and DELETE what only the bucket has.
    ///
    /// This applies only after the broker has logged tier_catalog_outdated.
    #[command(after_help = "corelog-broker tier discard --data data")]
    Discard {
        /// Delete without a prompt.
        #[arg(long)]
        yes: bool,
    },
}

impl ClusterCommand {
    /// Returns the request for the node.
    ///
    /// # Errors
    /// An address is invalid, or the command needs a `password` and has none.
    pub fn action(&self, password: Option<&RootPassword>) -> Result<Action, String> {
        Ok(match self {
            ClusterCommand::Status => Action::Status,
            ClusterCommand::Init => Action::Init,
            ClusterCommand::ForceInit => Action::ForceInit,
            ClusterCommand::Upgrade => Action::Upgrade,
            ClusterCommand::Add { address } => Action::Add(parse_advertised(address.trim())?),
            ClusterCommand::Remove { node } => Action::Remove(node.trim().to_owned()),
            ClusterCommand::Replace { node, address } => {
                Action::Replace(node.trim().to_owned(), parse_advertised(address.trim())?)
            }
            ClusterCommand::ResetPassword => {
                let new = password.ok_or(format!(
                    "cluster reset-password needs the new password in {PASSWORD_VARIABLE} or \
                     --root-password-file"
                ))?;
                let hash = Hasher::default().hash(new.bytes()).map_err(|it| it.to_string())?;
                Action::Amend(hash.into_bytes())
            }
        })
    }
}

pub(super) const ALL_OPTIONS: &str = "*";
const DATA_DIR_OPTIONS: &str = "config data";
const LOG_OPTIONS: &str = "log_*";
/// The options of a command that opens a data directory while no broker runs.
const ENGINE_OPTIONS: &str = "shards cpus pin memory_limit prefault direct_io runtime sync_interval \
                      journal_bytes skip_damage engine_*";
/// The additional options of a command that opens a data directory and writes to its bucket.
const TIERING_OPTIONS: &str =
    "journal tier_local_* tier_seal_after tier_delete_after tier_cache_bytes";
const TIER_READ_OPTIONS: &str = "tier_cache_bytes";
/// The lists whose options are rarely needed, so that a command's help only mentions them.
const TUNING_LISTS: [&str; 4] = [ENGINE_OPTIONS, TIERING_OPTIONS, TIER_READ_OPTIONS, LOG_OPTIONS];
/// The options of a command that connects to a running node.
const CLUSTER_ADMIN_OPTIONS: &str = "config cluster_listen cluster_advertise cluster_secret_file \
                    cluster_second_secret_file cluster_tls_ca";

/// The keys of the options that a command uses, as space-separated lists. A key that ends in `*` is
/// a prefix. `command` has the words that select it, such as `tier restore`, and none for the server.
pub(super) fn option_lists(command: &str) -> &'static [&'static str] {
    match command {
        "" | "print-config" => &[ALL_OPTIONS],
        "backup" => &[DATA_DIR_OPTIONS, "tier", ENGINE_OPTIONS, LOG_OPTIONS],
        "scrub" | "rebuild-catalog" => &[DATA_DIR_OPTIONS],
        "losses" => &[DATA_DIR_OPTIONS, "tier", ENGINE_OPTIONS, TIER_READ_OPTIONS],
        "cluster reset-password" => &[CLUSTER_ADMIN_OPTIONS, "root_password_file"],
        _ if command.starts_with("cluster ") => &[CLUSTER_ADMIN_OPTIONS],
        "tier take-over" => &[DATA_DIR_OPTIONS, "tier", ENGINE_OPTIONS, TIERING_OPTIONS],
        "tier hand-over" => {
            &[DATA_DIR_OPTIONS, "tier", ENGINE_OPTIONS, TIERING_OPTIONS, LOG_OPTIONS]
        }
        _ if command.starts_with("tier ") => &[DATA_DIR_OPTIONS, "tier"],
        _ => &[],
    }
}

/// True if the option with this key can change what `command` does.
pub(super) fn uses_option(command: &str, key: &str) -> bool {
    option_lists(command).iter().any(|list| is_listed(list, key))
}

/// True if the help of `command` lists the option with this key.
pub(super) fn lists_option(command: &str, key: &str) -> bool {
    option_lists(command).iter().any(|list| !TUNING_LISTS.contains(list) && is_listed(list, key))
}

#[cfg(test)]
mod tests {
    use super::super::options::OPTIONS;
    use super::*;

    #[test]
    fn every_option_that_a_command_uses_exists() {
        let keys: Vec<_> = OPTIONS.iter().map(|it| &*it.key).chain(["config"]).collect();
        let lists = ["losses", "tier hand-over", "cluster reset-password"].map(option_lists);
        for pattern in lists.concat().into_iter().flat_map(|list| list.split(' ')) {
            assert!(keys.iter().any(|key| is_listed(pattern, key)), "{pattern}");
        }
    }
}
