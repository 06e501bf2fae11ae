//! The table of subcommands: their arguments, their help, and the options that each one uses.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, ArgAction, value_parser};
use corelog_cli::completions::Shell;
use corelog_cli::ignored_options::is_listed;

use super::values::OptionValue;

/// A subcommand, a group of subcommands, or the server itself.
pub(super) struct Subcommand {
    /// The words that select the subcommand, such as `tier restore`. Empty for the server.
    pub(super) full_name: &'static str,
    /// The one-line description in the list of commands.
    pub(super) summary: &'static str,
    pub(super) details: &'static str,
    /// Example command lines for the help. Each must fit in 80 columns.
    pub(super) examples: &'static str,
    /// The keys of the options that the command uses, as space-separated lists. A key that ends in
    /// `*` is a prefix.
    applicable_option_key_patterns: &'static [&'static str],
    pub(super) args: fn() -> Vec<Arg>,
}

impl Subcommand {
    pub(super) fn find(path: &str) -> &'static Subcommand {
        SUBCOMMANDS
            .iter()
            .find(|it| it.full_name == path)
            .expect("clap's tree is built from this table")
    }

    /// The last word of the full name, such as `restore` for `tier restore`.
    pub(super) fn name(&self) -> &'static str {
        self.full_name.rsplit_once(' ').map_or(self.full_name, |(_, name)| name)
    }

    pub(super) fn children(&self) -> impl Iterator<Item = &'static Subcommand> {
        let parent = |path: &'static str| path.rsplit_once(' ').map_or("", |(parent, _)| parent);
        SUBCOMMANDS
            .iter()
            .filter(move |it| !it.full_name.is_empty() && parent(it.full_name) == self.full_name)
    }

    /// True if the option with this key can change what the command does.
    pub(super) fn uses_option(&self, key: &str) -> bool {
        self.applicable_option_key_patterns.iter().any(|list| is_listed(list, key))
    }

    /// True if the command's help lists the option with this key.
    pub(super) fn lists_option(&self, key: &str) -> bool {
        let mut lists = self.applicable_option_key_patterns.iter();
        lists.any(|list| !TUNING_LISTS.contains(list) && is_listed(list, key))
    }

    /// True for the server, and for a command that takes all of its options.
    pub(super) fn lists_all_options(&self) -> bool {
        self.applicable_option_key_patterns == [ALL_OPTIONS]
    }
}

const ALL_OPTIONS: &str = "*";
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

fn boolean_flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn node_arg() -> Arg {
    Arg::new("node").value_name("NODE").required(true).help("A member's id or peer address")
}

fn address_arg() -> Arg {
    Arg::new("address").value_name("HOST:PORT").required(true).help("The new node's peer address")
}

const DURABILITIES: [&str; 2] = ["persisted", "replicated"];

#[rustfmt::skip]
pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    Subcommand {
        full_name: "",
        summary: "A broker for Apache Iggy clients, on the Corelog storage engine",
        details: "Without a command, the broker serves clients.",
        examples: "CORELOG_ROOT_PASSWORD=iggy corelog-broker --data data\n\
                   corelog-broker --data data --tls-cert cert.pem --tls-key key.pem\n\
                   corelog-broker backup --data data monday",
        applicable_option_key_patterns: &[ALL_OPTIONS],
        args: Vec::new,
    },
    Subcommand {
        full_name: "backup",
        summary: "Write a consistent, verified copy of the data directory",
        details: "A running broker writes the copy with its own options, and keeps serving. \
                  Otherwise this command opens the directory. To restore, start a broker on a copy \
                  of the backup. With tiering, first run `corelog-broker tier take-over` there.",
        examples: "corelog-broker backup --data data monday\n\
                   corelog-broker backup --config broker.toml --link monday",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS, "tier", ENGINE_OPTIONS, LOG_OPTIONS],
        args: || vec![
            Arg::new("destination").value_name("DEST").required(true)
                .value_parser(value_parser!(PathBuf)).help("A new or empty directory"),
            boolean_flag("link", "Hard-link the sealed segments instead of copying them. The backup then shares their damage"),
            boolean_flag("refer-to-bucket", "Do not download the evicted segments. The backup loses them when the bucket does"),
            boolean_flag("self-contained", "The default").hide(true).conflicts_with("refer-to-bucket"),
        ],
    },
    Subcommand {
        full_name: "scrub",
        summary: "Have the running broker verify and repair all data",
        details: "The command waits for the result, and fails if damage remains. To check a \
                  stopped directory, use `corelog-dump verify`.",
        examples: "corelog-broker scrub --data data",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS],
        args: Vec::new,
    },
    Subcommand {
        full_name: "losses",
        summary: "List or accept the loss of messages that no copy holds",
        details: "The command fails if a loss remains. A running broker does the work with its own \
                  options. Otherwise this command opens the directory.",
        examples: "corelog-broker losses --data data --full\n\
                   corelog-broker losses --data data --accept all",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS, "tier", ENGINE_OPTIONS, TIER_READ_OPTIONS],
        args: || vec![
            boolean_flag("full", "Verify every message, including the evicted ones, not only known damage"),
            Arg::new("accept").long("accept").value_name("ID").num_args(1..).value_delimiter(',')
                .action(ArgAction::Append).help("Give up these losses, or `all`, after a confirmation"),
            boolean_flag("yes", "Accept without a prompt").requires("accept"),
            Arg::new("timeout").long("timeout").value_name("TIME").value_parser(<Duration as OptionValue>::parse)
                .help("Stop after this long; by default 1min, or never with --full"),
        ],
    },
    Subcommand {
        full_name: "rebuild-catalog",
        summary: "Add every partition directory to the catalog",
        details: "Use this on a stopped directory whose catalog is lost or outdated, or to import \
                  an Iggy server's data.",
        examples: "corelog-broker rebuild-catalog --data data",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS],
        args: || vec![
            Arg::new("durability").value_name("DURABILITY").value_parser(DURABILITIES).ignore_case(true)
                .default_value("persisted").help("The durability of the adopted topics"),
        ],
    },
    Subcommand {
        full_name: "cluster",
        summary: "Show, create or change a cluster",
        details: "Each command goes to one running node, and prints the cluster's status. Name the \
                  node with its --config, or with --cluster-listen and --cluster-secret-file.",
        examples: "corelog-broker cluster init --config node1.toml\n\
                   corelog-broker cluster add node2.example:8100 --config node1.toml",
        applicable_option_key_patterns: &[],
        args: Vec::new,
    },
    Subcommand {
        full_name: "cluster status",
        summary: "Print the members, the leader and each node's progress",
        details: "",
        examples: "corelog-broker cluster status --config node1.toml",
        applicable_option_key_patterns: &[CLUSTER_ADMIN_OPTIONS],
        args: Vec::new,
    },
    Subcommand {
        full_name: "cluster init",
        summary: "Create a cluster whose only member is this node",
        details: "The node keeps its data. Run this once, on one node, and then add the others.",
        examples: "corelog-broker cluster init --config node1.toml",
        applicable_option_key_patterns: &[CLUSTER_ADMIN_OPTIONS],
        args: Vec::new,
    },
    Subcommand {
        full_name: "cluster add",
        summary: "Add a running node that has an empty data directory",
        details: "",
        examples: "corelog-broker cluster add node2.example:8100 --config node1.toml",
        applicable_option_key_patterns: &[CLUSTER_ADMIN_OPTIONS],
        args: || vec![address_arg()],
    },
    Subcommand {
        full_name: "cluster remove",
        summary: "Remove a member",
        details: "Stop it afterwards, but keep its directory until `corelog-broker scrub` succeeds \
                  on the other nodes.",
        examples: "corelog-broker cluster remove node3.example:8100 --config node1.toml",
        applicable_option_key_patterns: &[CLUSTER_ADMIN_OPTIONS],
        args: || vec![node_arg()],
    },
    Subcommand {
        full_name: "cluster replace",
        summary: "Replace a member with a running, empty node",
        details: "",
        examples: "corelog-broker cluster replace node3:8100 node4:8100 --config node1.toml",
        applicable_option_key_patterns: &[CLUSTER_ADMIN_OPTIONS],
        args: || vec![node_arg(), address_arg()],
    },
    Subcommand {
        full_name: "cluster upgrade",
        summary: "Raise the cluster to this release's level, once all members support it",
        details: "Afterwards, no node can roll back to a release without that level.",
        examples: "corelog-broker cluster upgrade --config node1.toml",
        applicable_option_key_patterns: &[CLUSTER_ADMIN_OPTIONS],
        args: Vec::new,
    },
    Subcommand {
        full_name: "cluster reset-password",
        summary: "Set the root user's password on all nodes",
        details: "The new password comes from CORELOG_ROOT_PASSWORD or --root-password-file.",
        examples: "corelog-broker cluster reset-password --config node1.toml \\\n    \
                   --root-password-file new-password",
        applicable_option_key_patterns: &[CLUSTER_ADMIN_OPTIONS, "root_password_file"],
        args: Vec::new,
    },
    Subcommand {
        full_name: "cluster force-init",
        summary: "Continue with this node alone after a majority is lost",
        details: "Messages that only the other nodes had are lost. Read docs/cluster.md first.",
        examples: "corelog-broker cluster force-init --config node1.toml",
        applicable_option_key_patterns: &[CLUSTER_ADMIN_OPTIONS],
        args: Vec::new,
    },
    Subcommand {
        full_name: "tier",
        summary: "Restore from a bucket, or change which directory owns it",
        details: "",
        examples: "corelog-broker tier hand-over --data data --tier s3://logs/node1\n\
                   corelog-broker tier restore --data new --tier s3://logs/node1",
        applicable_option_key_patterns: &[],
        args: Vec::new,
    },
    Subcommand {
        full_name: "tier restore",
        summary: "Rebuild a lost node from its bucket",
        details: "The data directory must be new or empty. The command prints where each log ends. \
                  The former node can then no longer write to the bucket.",
        examples: "corelog-broker tier restore --data new --tier s3://logs/node1",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS, "tier"],
        args: || vec![
            boolean_flag("read-only", "Rehearse: neither this command nor a broker on the new directory writes to the bucket"),
        ],
    },
    Subcommand {
        full_name: "tier take-over",
        summary: "Make a stopped directory the owner of a bucket",
        details: "Use this for a backup or a fenced directory. It adopts what only the bucket has, \
                  and changes nothing if the two have diverged.",
        examples: "corelog-broker tier take-over --data data --tier s3://logs/node1",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS, "tier", ENGINE_OPTIONS, TIERING_OPTIONS],
        args: || vec![
            boolean_flag("keep-local", "Where the two have diverged, continue with the local messages. The bucket's are \
                                  kept there, but not served"),
        ],
    },
    Subcommand {
        full_name: "tier hand-over",
        summary: "Upload all of a stopped directory, before a move",
        details: "It uploads and verifies all messages, consumer offsets and users. Follow it with \
                  `corelog-broker tier restore` on the new machine.",
        examples: "corelog-broker tier hand-over --data data --tier s3://logs/node1",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS, "tier", ENGINE_OPTIONS, TIERING_OPTIONS, LOG_OPTIONS],
        args: Vec::new,
    },
    Subcommand {
        full_name: "tier confirm",
        summary: "Confirm that a copied or moved directory replaces the original",
        details: "The broker may keep running. The original must stay stopped.",
        examples: "corelog-broker tier confirm --data data",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS, "tier"],
        args: Vec::new,
    },
    Subcommand {
        full_name: "tier claim",
        summary: "Continue in a bucket that is empty or has lost its catalog",
        details: "Restart the broker afterwards.",
        examples: "corelog-broker tier claim --data data",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS, "tier"],
        args: Vec::new,
    },
    Subcommand {
        full_name: "tier discard",
        summary: "Keep an outdated catalog, and DELETE what only the bucket has",
        details: "This applies only after the broker has logged tier_catalog_outdated.",
        examples: "corelog-broker tier discard --data data",
        applicable_option_key_patterns: &[DATA_DIR_OPTIONS, "tier"],
        args: || vec![boolean_flag("yes", "Delete without a prompt")],
    },
    Subcommand {
        full_name: "print-config",
        summary: "Check the options, and print them as TOML",
        details: "It takes every option of the server. A comment names the source of each value.",
        examples: "corelog-broker print-config --config broker.toml",
        applicable_option_key_patterns: &[ALL_OPTIONS],
        args: Vec::new,
    },
    Subcommand {
        full_name: "completions",
        summary: "Print a completion script for a shell",
        details: "",
        examples: "source <(corelog-broker completions bash)",
        applicable_option_key_patterns: &[],
        args: || vec![
            Arg::new("shell").value_name("SHELL").required(true).value_parser(value_parser!(Shell))
                .help("The shell to generate completions for"),
        ],
    },
    Subcommand {
        full_name: "man",
        summary: "Print the manual page of the program or of a command",
        details: "",
        examples: "corelog-broker man tier restore | man -l -",
        applicable_option_key_patterns: &[],
        args: || vec![
            Arg::new("command").value_name("COMMAND").num_args(1..)
                .help("The command, such as `backup` or `tier restore`"),
        ],
    },
];

#[cfg(test)]
mod tests {
    use super::super::options::OPTIONS;
    use super::*;

    #[test]
    fn every_option_that_a_command_uses_exists() {
        let keys: Vec<_> = OPTIONS.iter().map(|it| it.key).chain(["config"]).collect();
        let lists = SUBCOMMANDS.iter().flat_map(|it| it.applicable_option_key_patterns);
        for pattern in lists.flat_map(|list| list.split(' ')) {
            assert!(keys.iter().any(|key| is_listed(pattern, key)), "{pattern}");
        }
    }
}
