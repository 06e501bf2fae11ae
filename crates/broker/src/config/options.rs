//! The table of all options. Flags, variables, the file, `print-config` and `--help` are derived
//! from it.

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use corelog::machine::{DirectIo, Resources, Runtime};
use corelog::{Ack, Pinning};
use corelog_tier::Location;

use super::Settings;
use super::values::{OptionValue, OptionalLimit, SizeInBytes, ViaFromStr};
use crate::{Config, LogFormat, LogLevel};

/// The definition of an option.
pub(super) struct OptionSpec {
    /// The key in the configuration file. The flag and the variable are derived from it.
    pub(super) key: &'static str,
    /// The placeholder for the value in the help, such as `SIZE`.
    pub(super) value_name: &'static str,
    pub(super) help: &'static str,
    pub(super) set: fn(&mut Settings, &str) -> Result<(), String>,
    /// Formats the value for the configuration file. Returns `None` if it is expressed by omitting
    /// the key.
    pub(super) to_toml: fn(&Settings) -> Option<String>,
}

impl OptionSpec {
    /// The flag without its leading dashes, such as `log-level`.
    pub(super) fn flag(&self) -> String {
        self.key.replace('_', "-")
    }

    /// The environment variable, such as `CORELOG_LOG_LEVEL`.
    pub(super) fn env_var(&self) -> String {
        format!("CORELOG_{}", self.key.to_ascii_uppercase())
    }

    /// Whether the option's default is scaled to the machine at startup.
    pub(super) fn default_scales_with_machine(&self) -> bool {
        ["frame_memory", "reply_memory", "engine_poll_bytes"].contains(&self.key)
            || self.key.strip_prefix("engine_").is_some_and(|it| Resources::SCALED.contains(&it))
    }

    /// The index of the option's heading in [`HELP_HEADINGS`].
    pub(super) fn help_heading_index(&self) -> usize {
        let has =
            |(_, prefixes): &(&str, &str)| prefixes.split(' ').any(|it| self.key.starts_with(it));
        HELP_HEADINGS.iter().rposition(has).unwrap_or(0)
    }

    /// Returns `text`, followed by the option's default and its environment variable.
    pub(super) fn with_default_and_variable(&self, text: &str, defaults: &Settings) -> String {
        let mut help = text.to_owned();
        // `data` has no default; its empty path is only a placeholder.
        if let Some(default) = (self.to_toml)(defaults).filter(|_| self.key != "data") {
            let _ = write!(help, " [default: {}]", default.trim_matches('"'));
        }
        help + " [env: " + &self.env_var() + "]"
    }
}

/// The headings of the help, each with the key prefixes of its options. An option is listed under
/// the last heading that matches.
pub(super) const HELP_HEADINGS: [(&str, &str); 9] = [
    ("Options", ""),
    ("Security", "root_ tls_ allow_"),
    ("Storage", "acknowledge sync_ journal scrub_ retention_"),
    ("Tiered storage", "tier"),
    ("Cluster", "cluster_"),
    (
        "Tuning: CPUs and disks",
        "cpus pin direct_io runtime journal_ open_ scrub_bytes skip_ tier_cache",
    ),
    ("Tuning: cluster", "cluster_election cluster_checkpoint"),
    ("Tuning: clients", "connections frame_ reply_ failed_ login_ idle_ stop_ tier_poll"),
    ("Tuning: engine", "engine_ prefault"),
];

/// Returns the index of the option with this key.
pub(super) fn option_index_of(key: &str) -> Option<usize> {
    OPTIONS.iter().position(|option| option.key == key)
}

/// Returns the settings with every option at its default.
pub(super) fn defaults() -> Settings {
    Settings {
        broker: Config::new(""),
        log_level: LogLevel::default(),
        log_format: LogFormat::default(),
        stop_timeout: Duration::from_secs(10),
        option_sources: vec![super::OptionSource::Default; OPTIONS.len()],
        password_file: None,
        runs_server: true,
        warnings: Vec::new(),
        print: false,
        rebuild: None,
        backup: None,
        backup_options: Default::default(),
        restore: false,
        read_only: false,
        take_over: None,
        hand_over: false,
        scrub: false,
        losses: None,
        yes: false,
        tier_decision: None,
        cluster: None,
    }
}

/// Defines an option. Its field either implements `OptionValue`, or is parsed through the wrapper
/// type after `in`. The keyword after `or` sets the field to `None`.
macro_rules! option {
    (
        $key:literal, $value:literal or $none:literal, in $wrap:ident, $($field:ident).+,
        $help:literal
    ) => {
        OptionSpec {
            key: $key, value_name: $value, help: $help,
            set: |settings, text| {
                settings.$($field).+ = match text.eq_ignore_ascii_case($none) {
                    true => None,
                    false => Some($wrap::parse(text)?.0),
                };
                Ok(())
            },
            to_toml: |settings| settings.$($field).+.map($wrap).to_toml(),
        }
    };
    ($key:literal, $value:literal or $none:literal, $kind:ty, $($field:ident).+, $help:literal) => {
        OptionSpec {
            key: $key, value_name: $value, help: $help,
            set: |settings, text| {
                settings.$($field).+ = match text.eq_ignore_ascii_case($none) {
                    true => None,
                    false => <$kind as OptionValue>::parse(text)?,
                };
                Ok(())
            },
            // If the field is `None` but its default is not, write the keyword, such as "off". An
            // omitted key would be read back as the default.
            to_toml: |settings| {
                let none = || defaults().$($field).+.map(|_| format!("{:?}", $none));
                settings.$($field).+.to_toml().or_else(none)
            },
        }
    };
    ($key:literal, $value:literal, in $wrap:ident, $($field:ident).+, $help:literal) => {
        OptionSpec {
            key: $key, value_name: $value, help: $help,
            set: |settings, text| {
                settings.$($field).+ = $wrap::parse(text)?.0;
                Ok(())
            },
            to_toml: |settings| $wrap(settings.$($field).+).to_toml(),
        }
    };
    ($key:literal, $value:literal, $kind:ty, $($field:ident).+, $help:literal) => {
        OptionSpec {
            key: $key, value_name: $value, help: $help,
            set: |settings, text| {
                settings.$($field).+ = <$kind as OptionValue>::parse(text)?;
                Ok(())
            },
            to_toml: |settings| settings.$($field).+.to_toml(),
        }
    };
}

#[rustfmt::skip]
pub(super) const OPTIONS: &[OptionSpec] = &[
    option!("data", "DIR", PathBuf, broker.data,
        "Data directory, created if missing"),
    option!("listen", "ADDRESS", SocketAddr, broker.listen,
        "IP address or host name, and port, to listen on for clients"),
    option!("root_password_file", "FILE", Option<PathBuf>, password_file,
        "File with the root user's password, instead of CORELOG_ROOT_PASSWORD"),
    option!("tls_cert", "FILE", Option<PathBuf>, broker.tls_cert,
        "PEM certificate chain; with --tls-key, clients must use TLS. Both reload when they change"),
    option!("tls_key", "FILE", Option<PathBuf>, broker.tls_key,
        "PEM private key of --tls-cert, unencrypted"),
    option!("allow_plaintext", "BOOL", bool, broker.allow_plaintext,
        "Listen beyond loopback without TLS, so that passwords and messages cross the network unencrypted"),
    option!("metrics", "ADDRESS" or "off", Option<SocketAddr>, broker.metrics,
        "Address to serve /metrics, /health and the other probes on over HTTP; disabled if unset"),
    option!("metrics_topics", "N", usize, broker.metrics_topics,
        "Number of the largest and of the busiest topics that get their own series in /metrics"),
    option!("shards", "N" or "auto", Option<usize>, broker.shards,
        "Number of shards; by default one per CPU, within the cgroup's limits"),
    option!("cpus", "LIST" or "all", Option<Vec<usize>>, broker.cpus,
        "CPUs that shards may run on, such as 0,2-5; by default, the inherited affinity"),
    option!("pin", "WORD", Pinning, broker.pin,
        "Pin each shard to a CPU: always (needs a CPU per shard), never, or auto (if the shards \
         cover all CPUs or --cpus is set)"),
    option!("memory_limit", "SIZE" or "auto", in SizeInBytes, broker.memory_limit,
        "Memory to scale the defaults to, if less than the machine's and the cgroup's; at least 32MiB"),
    option!("prefault", "BOOL", bool, broker.prefault,
        "Make the buffer pools resident at startup; by default they grow under load"),
    option!("direct_io", "WORD", DirectIo, broker.direct_io,
        "Without O_DIRECT support: preferred (use the page cache) or required (fail to start)"),
    option!("runtime", "NAME" or "auto", Option<Runtime>, broker.runtime,
        "I/O runtime: ring, glommio or epoll; by default ring, or epoll without io_uring"),
    option!("acknowledge", "LEVEL", Ack, broker.acknowledge,
        "Acknowledge a send when it is durable, written (a power loss can lose it) or appended (a \
         crash can); persisted topics are always durable"),
    option!("sync_interval", "TIME" or "off", Option<Duration>, broker.sync_interval,
        "With a weaker --acknowledge, make every message durable about this long after it was sent; \
         at least 10ms, or off"),
    option!("journal", "BOOL" or "auto", Option<bool>, broker.journal,
        "Share one write among small batches: true (allocated at startup), false or auto (created \
         on demand, the default)"),
    option!("journal_bytes", "SIZE" or "auto", in SizeInBytes, broker.journal_bytes,
        "Largest journal size per shard, 256KiB to 4GiB, on disk and in memory; up to 256MiB by default"),
    option!("open_lazily", "BOOL" or "auto", Option<bool>, broker.open_lazily,
        "Serve at once and open partitions on first use; by default only with --journal=true"),
    option!("tier", "URL" or "off", Option<Location>, broker.tier.location,
        "Upload sealed segments to s3://BUCKET/PREFIX or to a directory, and free the disk"),
    option!("tier_local_bytes", "SIZE", in SizeInBytes, broker.tier.local_bytes,
        "Sealed bytes that each partition keeps on disk once they are uploaded"),
    option!("tier_local_age", "TIME" or "off", Option<Duration>, broker.tier.local_age,
        "Also remove an uploaded segment from the disk at this age"),
    option!("tier_seal_after", "TIME" or "off", Option<Duration>, broker.tier.seal_after,
        "Seal and upload a segment at this age even if it is not full"),
    option!("tier_delete_after", "TIME", Duration, broker.tier.delete_after,
        "Keep objects this long after retention, a purge or a deletion, for backups that refer to them"),
    option!("tier_cache_bytes", "SIZE" or "auto", in SizeInBytes, broker.tier.cache_bytes,
        "Memory for reads from the object store, per shard; up to 128MiB by default"),
    option!("scrub_every", "TIME" or "off", Option<Duration>, broker.scrub_every,
        "Verify all stored data this often, and repair damage from the bucket or a peer"),
    option!("scrub_bytes_per_second", "SIZE" or "auto", in SizeInBytes, broker.scrub_bytes_per_second,
        "How fast all scrubs read; auto is 16MiB for scheduled ones, and no limit for `scrub`"),
    option!("cluster_listen", "ADDRESS" or "off", Option<SocketAddr>, broker.cluster.listen,
        "Be a node of a cluster, and listen here for other nodes and for `corelog-broker cluster`"),
    option!("cluster_secret_file", "FILE", Option<PathBuf>, broker.cluster.secret_file,
        "File with a secret of at least 16 bytes that all nodes of the cluster share"),
    option!("cluster_second_secret_file", "FILE", Option<PathBuf>, broker.cluster.second_secret_file,
        "File with another secret that this node accepts, while the cluster changes its secret"),
    option!("cluster_election_timeout", "TIME", Duration, broker.cluster.election_timeout,
        "Followers replace a leader that is silent for about twice this; at least 15 round trips"),
    option!("cluster_advertise", "HOST:PORT", Option<String>, broker.cluster.peer_address,
        "Address that other nodes dial; by default --cluster-listen"),
    option!("advertise", "HOST:PORT", Option<String>, broker.cluster.client_address,
        "Address that clients are sent to; by default the one they reached, or --listen in a cluster"),
    option!("cluster_tls_ca", "FILE", Option<PathBuf>, broker.cluster.tls_ca,
        "PEM authorities of the nodes' --tls-cert; with it, nodes talk to each other over TLS"),
    option!("cluster_checkpoint", "TIME", Duration, broker.cluster.checkpoint_every,
        "Longest time between checkpoints; a node that lags more catches up from a snapshot"),
    option!("skip_damage", "BOOL", bool, broker.skip_damage,
        "Let polls skip all damage, present and future. Prefer `corelog-broker losses`, which accepts chosen losses"),
    option!("retention_ignores_consumers", "BOOL", bool, broker.retention_ignores_consumers,
        "Let retention delete messages that consumers have not read"),
    option!("log_level", "LEVEL", in ViaFromStr, log_level,
        "Log level: off, error, warn, info, debug or trace"),
    option!("log_format", "FORMAT", in ViaFromStr, log_format,
        "Log format: text or json; one line per event, on standard error"),
    option!("stop_timeout", "TIME", Duration, stop_timeout,
        "Time that connections get to finish their requests during shutdown"),
    option!("connections", "N", usize, broker.clients.connections,
        "Maximum number of connections, capped at half of the open file limit"),
    option!("connections_per_shard", "N", in OptionalLimit, broker.clients.connections_per_shard,
        "Maximum number of connections per shard; no separate limit by default"),
    option!("frame_bytes", "SIZE", in SizeInBytes, broker.clients.frame_bytes,
        "Maximum request frame size, up to 64 MiB"),
    option!("frame_memory", "SIZE", in SizeInBytes, broker.clients.frame_memory,
        "Total memory for requests over 4 KiB; when it is exhausted, socket reads pause. The default \
         grows with the number of shards"),
    option!("reply_memory", "SIZE", in SizeInBytes, broker.clients.reply_memory,
        "Total memory for unsent replies; the default grows with the number of shards"),
    option!("failed_logins", "N", in ViaFromStr, broker.clients.failed_logins,
        "Failed logins allowed per address per minute; further attempts are rejected"),
    option!("login_timeout", "TIME", Duration, broker.clients.login_timeout,
        "Close a connection that has not logged in within this time"),
    option!("idle_timeout", "TIME", Duration, broker.clients.idle_timeout,
        "Close a connection that sends no request for this long"),
    option!("frame_timeout", "TIME", Duration, broker.clients.frame_timeout,
        "Close a connection that takes longer than this to send one frame"),
    option!("reply_timeout", "TIME", Duration, broker.clients.reply_timeout,
        "Close a connection that takes longer than this to read a reply"),
    option!("tier_poll_timeout", "TIME", Duration, broker.tier_poll_timeout,
        "Fail a poll that waits longer than this for the object store"),
    option!("engine_registered_bytes", "SIZE", in SizeInBytes, broker.engine.registered_bytes,
        "Buffers registered with io_uring, per shard; counts as locked memory"),
    option!("engine_write_bytes", "SIZE", in SizeInBytes, broker.engine.write_bytes,
        "Memory for pending writes and recently written data, per shard"),
    option!("engine_read_bytes", "SIZE", in SizeInBytes, broker.engine.read_bytes,
        "Memory for disk reads, per shard"),
    option!("engine_cache_bytes", "SIZE", in SizeInBytes, broker.engine.cache_bytes,
        "Read cache per shard; 96MiB if no buffer size is set and memory is 2GiB per shard"),
    option!("engine_lease_bytes", "SIZE", in SizeInBytes, broker.engine.lease_bytes,
        "Memory lent to zero-copy replies, per shard; further replies are copied"),
    option!("engine_append_bytes_in_flight", "SIZE", in SizeInBytes, broker.engine.append_bytes_in_flight,
        "Maximum unacknowledged append bytes per shard; further appends get a retryable error"),
    option!("engine_appends_in_flight", "N", usize, broker.engine.appends_in_flight,
        "Maximum number of unacknowledged appends per shard"),
    option!("engine_polls_in_flight", "N", usize, broker.engine.polls_in_flight,
        "Maximum number of polls in flight per shard"),
    option!("engine_poll_bytes", "SIZE", in SizeInBytes, broker.engine.poll_bytes,
        "Maximum bytes returned by one poll; a single batch may exceed it"),
    option!("engine_mailbox_requests", "N", usize, broker.engine.mailbox_requests,
        "Maximum number of queued cross-shard requests per shard"),
    option!("engine_open_files", "N", usize, broker.engine.open_files,
        "Maximum number of files open for reading, per shard"),
    option!("engine_active_files", "N", usize, broker.engine.active_files,
        "Maximum number of files open for appending, per shard"),
    option!("engine_group_members", "N", usize, broker.engine.group_members,
        "Maximum number of consumer group memberships in the broker"),
    option!("engine_group_patience", "TIME", Duration, broker.engine.group_patience,
        "Time that a group member may keep a partition after a rebalance reassigns it"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_formatted_option_parses_back_to_the_same_value() {
        let mut settings = defaults();
        settings.broker.data = "/data".into();
        settings.broker.metrics = Some(SocketAddr::from(([127, 0, 0, 1], 1)));
        settings.broker.cpus = Some(vec![1, 3]);
        settings.broker.shards = Some(2);
        settings.broker.journal_bytes = Some(1 << 20);
        settings.broker.open_lazily = Some(false);
        for option in OPTIONS {
            let Some(shown) = (option.to_toml)(&settings) else { continue };
            let mut again = settings.clone();
            (option.set)(&mut again, shown.trim_matches('"')).unwrap();
            assert_eq!((option.to_toml)(&again), Some(shown), "{}", option.key);
        }
    }

    #[test]
    fn option_keys_are_unique_and_determine_the_flag_and_environment_variable_names() {
        let names: std::collections::HashSet<_> = OPTIONS.iter().map(|option| option.key).collect();
        assert_eq!(names.len(), OPTIONS.len());
        let level = &OPTIONS[option_index_of("log_level").unwrap()];
        let names = (level.flag(), level.env_var());
        assert_eq!(names, ("log-level".to_owned(), "CORELOG_LOG_LEVEL".to_owned()));
        let help = level.with_default_and_variable(level.help, &defaults());
        assert!(help.ends_with("[default: info] [env: CORELOG_LOG_LEVEL]"), "{help}");
    }
}
