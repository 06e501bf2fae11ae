//! The options of a broker, and the engine that they configure.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use corelog::consumers::OnGap;
use corelog::machine::{DirectIo, Resources, Runtime};
use corelog::repair::ScrubOptions;
use corelog::{Ack, Engine, EngineBuilder, Pinning};

use super::engine_options::EngineOptions;
use super::values::{one_of, size, time, time_text};
use crate::net::tls::Certificate;
use crate::{ClientsMay, ClusterOptions, RootPassword, TierOptions};

const PINNINGS: [(&str, Pinning); 3] =
    [("auto", Pinning::Auto), ("always", Pinning::Always), ("never", Pinning::Never)];
const DIRECT_IO_MODES: [(&str, DirectIo); 2] =
    [("required", DirectIo::Required), ("preferred", DirectIo::Preferred)];
const RUNTIMES: [(&str, Runtime); 3] =
    [("ring", Runtime::Ring), ("glommio", Runtime::Glommio), ("epoll", Runtime::Epoll)];
const ACKS: [(&str, Ack); 3] =
    [("appended", Ack::Appended), ("written", Ack::Written), ("durable", Ack::Durable)];

/// The configuration of a broker.
#[derive(Debug, Clone, clap::Args)]
#[non_exhaustive]
pub struct Config {
    /// Data directory, created if missing.
    #[arg(value_name = "DIR", value_parser = PathBuf::from_str, default_value = "")]
    pub data: PathBuf,
    /// IP address or host name, and port, to listen on for clients.
    #[arg(value_name = "ADDRESS", default_value = "127.0.0.1:8090")]
    pub listen: SocketAddr,
    /// PEM certificate chain; with --tls-key, clients must use TLS. Both reload when they change.
    #[arg(value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// PEM private key of --tls-cert, unencrypted.
    #[arg(value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Listen beyond loopback without TLS, so that passwords and messages cross the network
    /// unencrypted.
    #[arg(value_name = "BOOL", default_value = "false")]
    pub allow_plaintext: bool,
    /// Address to serve /metrics, /health and the other probes on over HTTP; disabled if unset.
    #[arg(value_name = "ADDRESS|off")]
    pub metrics: Option<SocketAddr>,
    /// Number of the largest and of the busiest topics that get their own series in /metrics.
    #[arg(value_name = "N", default_value = "1000")]
    pub metrics_topics: usize,
    /// Number of shards; by default one per CPU, within the cgroup's limits.
    #[arg(value_name = "N|auto")]
    pub shards: Option<usize>,
    /// CPUs that shards may run on, such as 0,2-5; by default, the inherited affinity.
    #[arg(value_name = "LIST|all", value_delimiter = ',')]
    pub cpus: Option<Vec<usize>>,
    /// Pin each shard to a CPU: always (needs a CPU per shard), never, or auto (if the shards cover
    /// all CPUs or --cpus is set).
    #[arg(value_name = "WORD", value_parser = one_of(&PINNINGS), default_value = "auto")]
    pub pin: Pinning,
    /// Memory to scale the defaults to, if less than the machine's and the cgroup's; at least 32MiB.
    #[arg(value_name = "SIZE|auto", value_parser = size)]
    pub memory_limit: Option<usize>,
    /// Make the buffer pools resident at startup; by default they grow under load.
    #[arg(value_name = "BOOL", default_value = "false")]
    pub prefault: bool,
    /// Without O_DIRECT support: preferred (use the page cache) or required (fail to start).
    #[arg(value_name = "WORD", value_parser = one_of(&DIRECT_IO_MODES), default_value = "preferred")]
    pub direct_io: DirectIo,
    /// I/O runtime: ring, glommio or epoll; by default ring, or epoll without io_uring.
    #[arg(value_name = "NAME|auto", value_parser = one_of(&RUNTIMES))]
    pub runtime: Option<Runtime>,
    /// Acknowledge a send when it is durable, written (a power loss can lose it) or appended (a
    /// crash can); persisted topics are always durable.
    #[arg(value_name = "LEVEL", value_parser = one_of(&ACKS), default_value = "durable")]
    pub acknowledge: Ack,
    /// With a weaker --acknowledge, make every message durable about this long after it was sent; at
    /// least 10ms, or off.
    #[arg(value_name = "TIME|off", value_parser = time)]
    #[arg(default_value = time_text(EngineBuilder::DEFAULT_SYNC_INTERVAL))]
    pub sync_interval: Option<Duration>,
    /// Share one write among small batches: true (allocated at startup), false or auto (created on
    /// demand, the default).
    #[arg(value_name = "BOOL|auto")]
    pub journal: Option<bool>,
    /// Largest journal size per shard, 256KiB to 4GiB, on disk and in memory; up to 256MiB by default.
    #[arg(value_name = "SIZE|auto", value_parser = size)]
    pub journal_bytes: Option<usize>,
    /// Serve at once and open partitions on first use; by default only with --journal=true.
    #[arg(value_name = "BOOL|auto")]
    pub open_lazily: Option<bool>,
    /// Tiered storage. Off by default.
    #[command(flatten)]
    pub tier: TierOptions,
    /// Verify all stored data this often, and repair damage from the bucket or a peer.
    #[arg(value_name = "TIME|off", value_parser = time)]
    #[arg(default_values = ScrubOptions::default().every.map(time_text))]
    pub scrub_every: Option<Duration>,
    /// How fast all scrubs read; auto is 16MiB for scheduled ones, and no limit for `scrub`.
    #[arg(value_name = "SIZE|auto", value_parser = size)]
    pub scrub_bytes_per_second: Option<usize>,
    /// Replication. Off by default.
    #[command(flatten)]
    pub cluster: ClusterOptions,
    /// Let polls skip all damage, present and future. Prefer `corelog-broker losses`, which accepts
    /// chosen losses.
    #[arg(value_name = "BOOL", default_value = "false")]
    pub skip_damage: bool,
    /// Let retention delete messages that consumers have not read.
    #[arg(value_name = "BOOL", default_value = "false")]
    pub retention_ignores_consumers: bool,
    /// The resource limits and timeouts for clients.
    #[command(flatten)]
    pub clients: ClientsMay,
    /// The engine's resource limits.
    #[command(flatten)]
    pub engine: EngineOptions,
    /// The root user's password. It applies at the first start, and whenever this value has changed.
    /// `None`, the default, uses the stored password, or generates one if none is stored.
    #[arg(skip)]
    pub password: Option<RootPassword>,
    /// Whether the broker has the process to itself, as in the `corelog-broker` program. It then
    /// raises the soft limits on open files and locked memory, and calls
    /// [`trim_heap`](corelog::internal::trim_heap) near the memory limit.
    #[arg(skip)]
    pub owns_process: bool,
    /// Size the engine's cache from the available memory: see [`EngineBuilder::grow_cache`]. Default
    /// false; the `corelog-broker` program sets it unless `engine_cache_bytes` is given.
    #[arg(skip)]
    pub grow_cache: bool,
    /// The keys of the options that were set explicitly. These are not scaled to the machine, even
    /// if they equal their defaults.
    #[arg(skip)]
    pub(crate) explicitly_set_options: Vec<&'static str>,
}

impl Config {
    /// Returns the default configuration for the data directory `data`.
    pub fn new(data: impl Into<PathBuf>) -> Config {
        Config { data: data.into(), ..super::defaults() }
    }

    pub(crate) fn load_certificate(&self) -> Result<Option<Certificate>, String> {
        Certificate::load(self.tls_cert.as_deref(), self.tls_key.as_deref())
    }

    /// Fails if other hosts could connect without TLS, although that is not allowed.
    pub(crate) fn check_encryption(&self) -> Result<(), String> {
        let clients = self.tls_cert.is_none().then_some(self.listen);
        let peers = self.cluster.listen.filter(|_| self.cluster.tls_ca.is_none());
        for (address, options) in [(clients, "tls_cert and tls_key"), (peers, "cluster_tls_ca")] {
            if let Some(address) = address.filter(|it| !it.ip().to_canonical().is_loopback())
                && !self.allow_plaintext
            {
                return Err(format!(
                    "listening on {address} without TLS would expose passwords and messages; set \
                     {options}, or on a trusted network allow_plaintext (CORELOG_ALLOW_PLAINTEXT=true)"
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn engine_builder(&self, mut resources: Resources) -> EngineBuilder {
        resources.memory_bytes =
            resources.memory_bytes.min(self.memory_limit.unwrap_or(usize::MAX));
        let explicit =
            self.explicitly_set_options.iter().filter_map(|key| key.strip_prefix("engine_"));
        let builder = Engine::builder(&self.data)
            .resources(explicit.fold(resources, Resources::keeping))
            .limits(self.engine.limits())
            .grow_cache(self.grow_cache)
            .prefault(self.prefault)
            .sync_interval(self.sync_interval)
            .state_machine(self.cluster.listen.is_some() || corelog_cluster::is_member(&self.data))
            .accept_journal_loss(corelog_cluster::is_member(&self.data))
            .open_lazily(self.open_lazily.or(self.journal).unwrap_or(false))
            .pinning(self.pin)
            .direct_io(self.direct_io)
            .on_gap(if self.skip_damage { OnGap::Skip } else { OnGap::SkipRepaired })
            .retention_ignores_consumers(self.retention_ignores_consumers);
        let builder = self.shards.into_iter().fold(builder, EngineBuilder::shards);
        let builder = self.runtime.into_iter().fold(builder, EngineBuilder::runtime);
        let builder = self.journal.into_iter().fold(builder, EngineBuilder::journal);
        let builder = self.journal_bytes.into_iter().fold(builder, EngineBuilder::journal_bytes);
        self.cpus.clone().into_iter().fold(builder, EngineBuilder::cpus)
    }
}
