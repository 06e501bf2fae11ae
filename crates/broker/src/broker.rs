//! The broker's configuration, and the handle that starts, drains and stops it.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use corelog::consumers::OnGap;
use corelog::error::OpenError;
use corelog::internal::{CloseError, RunError, raise_soft_limits};
use corelog::machine::{DirectIo, Resources, Runtime};
use corelog_cluster::Node;
use futures_lite::future::block_on;

use crate::backup;
use crate::cluster::{self, ClusterError, ClusterOptions, UnstartedNode};
use crate::credentials::{self, Authenticator, Hasher, PasswordFileError};
use crate::data_location;
use crate::health::Supervisor;
use crate::limits::{ClientsMay, HeapTrimmer, MemoryPlan};
use crate::log::EventLogger;
use crate::net::listener;
use crate::net::poller::SocketPoller;
use crate::net::port::BoundPort;
use crate::net::tls::{Certificate, CertificateWatcher, TlsError};
use crate::private_dir;
use crate::root_user::{ROOT_ID, RootPassword};
use crate::scrape::MetricsServer;
use crate::serve::ShardServer;
use crate::shared_state::{SecurityState, SharedState};
use crate::tier::{self, TierOptions};
use crate::users::{self, UserStore, UsersFileError};
use corelog::repair::{ScrubOptions, Scrubber};
use corelog::{Ack, Engine, EngineBuilder, Limits, Pinning, ShardContext};

/// The interval at which a drain checks whether all connections have closed.
const CONNECTION_DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long a stopping leader waits for another node to take over the leadership.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The upper bound on queued logins. Each connection queues at most one.
const QUEUED_LOGINS_MAX: usize = 1 << 16;

/// The configuration of a broker.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Config {
    /// The engine's data directory.
    pub data: PathBuf,
    /// Where clients connect, over TCP. Port 0 lets the kernel choose. Default 127.0.0.1:8090.
    pub listen: SocketAddr,
    /// The root user's password. It applies at the first start, and whenever this value has changed.
    /// `None`, the default, uses the stored password, or generates one if none is stored.
    pub password: Option<RootPassword>,
    /// The number of shards. `None`, the default, means one per CPU.
    pub shards: Option<usize>,
    /// The CPUs that shards may run on, by number; `None` for all, the default.
    pub cpus: Option<Vec<usize>>,
    /// Whether each shard is pinned to a CPU. Default [`Pinning::Auto`].
    pub pin: Pinning,
    /// What to do on a file system that does not support O_DIRECT. By default the broker uses the
    /// page cache there.
    pub direct_io: DirectIo,
    /// The I/O runtime of the shards. `None`, the default, selects [`Runtime::best_available`] at
    /// each start.
    pub runtime: Option<Runtime>,
    /// The memory that defaults are scaled to, in bytes, if it is less than the machine and the cgroup
    /// allow. Default `None`.
    pub memory_limit: Option<usize>,
    /// Make the buffer pools resident at startup: see [`EngineBuilder::prefault`]. Default false.
    pub prefault: bool,
    /// The level at which a single broker acknowledges a send. A topic with `enforce_fsync` raises it
    /// to `Durable`, which is the default.
    pub acknowledge: Ack,
    /// How soon every message becomes durable: see [`EngineBuilder::sync_interval`]. Default 5 s.
    pub sync_interval: Option<Duration>,
    /// The engine's resource limits.
    pub engine: Limits,
    /// The resource limits and timeouts for clients.
    pub clients: ClientsMay,
    /// The address that serves metrics over HTTP. `None`, the default, disables the endpoint.
    pub metrics: Option<SocketAddr>,
    /// How many topics get their own size series, and how many get their own traffic series. All
    /// other topics share one series. Default 1,000.
    pub metrics_topics: usize,
    /// Polls continue after damaged messages without waiting for a repair. Default false.
    pub skip_damage: bool,
    /// Retention also deletes messages that consumers have not read. Default false.
    pub retention_ignores_consumers: bool,
    /// Raise the process's soft limits on open files and locked memory. Default false; the
    /// `corelog-broker` program sets it.
    pub raise_soft_limits: bool,
    /// Call [`trim_heap`](corelog::internal::trim_heap) near the memory limit. Default false; the
    /// `corelog-broker` program sets it.
    pub trim_heap: bool,
    /// Size the engine's cache from the available memory: see [`EngineBuilder::grow_cache`]. Default
    /// false; the `corelog-broker` program sets it unless `engine_cache_bytes` is given.
    pub grow_cache: bool,
    /// Whether each shard has a journal: see [`EngineBuilder::journal`]. `None`, the default, creates
    /// it on demand.
    pub journal: Option<bool>,
    /// The size of each journal. `None`, the default, uses the default of
    /// [`EngineBuilder::journal_bytes`].
    pub journal_bytes: Option<usize>,
    /// Serve before the partitions are opened: see [`EngineBuilder::open_lazily`]. `None`, the default,
    /// follows `journal`.
    pub open_lazily: Option<bool>,
    /// A PEM file with the certificate chain, the broker's own first. With it and `tls_key`, clients must
    /// use TLS. Default `None`.
    pub tls_cert: Option<PathBuf>,
    /// A PEM file with the unencrypted private key. Default `None`.
    pub tls_key: Option<PathBuf>,
    /// Allows `listen` and the cluster's address to be beyond loopback without TLS. Default false.
    pub allow_plaintext: bool,
    /// Tiered storage. Off by default.
    pub tier: TierOptions,
    /// How long a poll waits for the object store before it fails. Default 10 s.
    pub tier_poll_timeout: Duration,
    /// How often all data is verified; `None` for only on command. Default one week.
    pub scrub_every: Option<Duration>,
    /// The read rate of all scrubs. By default, only scheduled ones are limited, to 16 MiB per second.
    pub scrub_bytes_per_second: Option<usize>,
    /// Replication. Off by default.
    pub cluster: ClusterOptions,
    /// The keys of the options that were set explicitly. These are not scaled to the machine, even
    /// if they equal their defaults.
    pub(crate) explicitly_set_options: Vec<&'static str>,
}

impl Config {
    /// Returns the default configuration for the data directory `data`.
    pub fn new(data: impl Into<PathBuf>) -> Config {
        Config {
            data: data.into(),
            listen: SocketAddr::from(([127, 0, 0, 1], 8090)),
            password: None,
            shards: None,
            cpus: None,
            pin: Pinning::default(),
            direct_io: DirectIo::default(),
            runtime: None,
            memory_limit: None,
            prefault: false,
            acknowledge: Ack::Durable,
            sync_interval: Some(EngineBuilder::DEFAULT_SYNC_INTERVAL),
            engine: Limits::default(),
            clients: ClientsMay::default(),
            metrics: None,
            metrics_topics: 1000,
            skip_damage: false,
            retention_ignores_consumers: false,
            raise_soft_limits: false,
            trim_heap: false,
            grow_cache: false,
            journal: None,
            journal_bytes: None,
            open_lazily: None,
            tls_cert: None,
            tls_key: None,
            allow_plaintext: false,
            tier: TierOptions::default(),
            tier_poll_timeout: Duration::from_secs(10),
            scrub_every: ScrubOptions::default().every,
            scrub_bytes_per_second: None,
            cluster: ClusterOptions::default(),
            explicitly_set_options: Vec::new(),
        }
    }

    pub(crate) fn load_certificate(&self) -> Result<Option<Certificate>, TlsError> {
        Certificate::load(self.tls_cert.as_deref(), self.tls_key.as_deref())
    }

    /// Fails if other hosts could connect without TLS, although that is not allowed.
    pub(crate) fn check_encryption(&self) -> Result<(), StartError> {
        let is_exposed = |address: &SocketAddr| {
            !self.allow_plaintext && !address.ip().to_canonical().is_loopback()
        };
        let clients = self.tls_cert.is_none().then_some(self.listen);
        let peers = self.cluster.listen.filter(|_| self.cluster.tls_ca.is_none());
        match (clients.filter(is_exposed), peers.filter(is_exposed)) {
            (Some(address), _) => Err(StartError::Plaintext(address, "tls_cert and tls_key")),
            (_, Some(address)) => Err(StartError::Plaintext(address, "cluster_tls_ca")),
            (None, None) => Ok(()),
        }
    }

    pub(crate) fn engine_builder(&self, mut resources: Resources) -> EngineBuilder {
        resources.memory_bytes =
            resources.memory_bytes.min(self.memory_limit.unwrap_or(usize::MAX));
        let explicit =
            self.explicitly_set_options.iter().filter_map(|key| key.strip_prefix("engine_"));
        let builder = Engine::builder(&self.data)
            .resources(explicit.fold(resources, Resources::keeping))
            .limits(self.engine.clone())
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

/// A running broker. Dropping it stops it without draining connections or reporting errors.
#[must_use = "dropping the broker stops it"]
pub struct Broker {
    supervisor: Supervisor,
    _tls_watcher: Option<CertificateWatcher>,
    _heap_trimmer: Option<HeapTrimmer>,
    scrubber: Arc<Scrubber>,
    /// Declared before the engine, so that it is dropped first.
    control_server: Option<backup::ControlServer>,
    /// Declared before `engine`, so that it is dropped first.
    node: Option<Node>,
    /// Declared before `engine`, so that it is dropped first.
    user_store_guard: users::DataDirWriteGuard,
    engine: Engine,
    shared: Arc<SharedState>,
    metrics_server: Option<MetricsServer>,
    generated_password: Option<RootPassword>,
    /// One sender per shard. Sending makes that shard stop accepting connections.
    listener_stop_senders: Vec<oneshot::Sender<()>>,
}

/// Why a broker failed to start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The engine failed to open.
    #[error("{0}")]
    Engine(#[source] OpenError),
    /// Binding or listening failed.
    #[error("cannot listen on {address}: {error}; choose another address with --{option}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The option that sets the address.
        option: &'static str,
        /// The cause.
        #[source]
        error: io::Error,
    },
    /// A limit is out of range.
    #[error("{name}: {why}")]
    Limit {
        /// The name of the limit's field in [`ClientsMay`].
        name: &'static str,
        /// The given value and the allowed range.
        why: String,
    },
    /// The hash of the root user's password cannot be read or stored.
    #[error("{0}")]
    Password(#[source] PasswordFileError),
    /// The users cannot be read.
    #[error("{0}")]
    Users(#[source] UsersFileError),
    /// The certificate or its key cannot be used.
    #[error("{0}")]
    Tls(#[source] TlsError),
    /// The address for clients or peers is beyond loopback, and neither `allow_plaintext` nor the
    /// named TLS options are set.
    #[error(
        "listening on {0} without TLS would expose passwords and messages; set {1}, or on a \
         trusted network allow_plaintext (CORELOG_ALLOW_PLAINTEXT=true)"
    )]
    Plaintext(SocketAddr, &'static str),
    /// The object store cannot be set up.
    #[error("{0}")]
    Tier(#[source] corelog_tier::OpenError),
    /// The node of a cluster cannot start.
    #[error("{0}")]
    Cluster(#[source] ClusterError),
    /// A shard failed to start its listener.
    #[error("{0}")]
    Shard(#[source] RunError),
    /// A helper thread failed to start.
    #[error("cannot start a thread: {0}; check RLIMIT_NPROC and the cgroup's pids.max")]
    Thread(#[source] io::Error),
}

impl Broker {
    /// Opens the engine and listens on every shard. Clients can connect when this returns.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(config: Config) -> Result<Broker, StartError> {
        let mut client_limits = config.clients.clone();
        client_limits.validate().map_err(|(name, why)| StartError::Limit { name, why })?;
        let tls = config.load_certificate().map_err(StartError::Tls)?.map(Arc::new);
        let credentials =
            cluster::validate_and_load_credentials(&config).map_err(StartError::Cluster)?;
        config.check_encryption()?;
        let tier = config.tier.open().map_err(StartError::Tier)?;
        let mut changes = if config.raise_soft_limits { raise_soft_limits() } else { Vec::new() };
        let mut resources = Resources::detect();
        let plan = MemoryPlan::new(&config, &resources, tier.as_ref());
        resources.memory_bytes = plan.engine_bytes;
        let trimmer = config.trim_heap.then(|| HeapTrimmer::start(plan.heap_trim_threshold_bytes));
        let trimmer = trimmer.transpose().map_err(StartError::Thread)?;
        if tier.is_some() {
            resources.open_files -= tier::RESERVED_DESCRIPTORS.min(resources.open_files / 4);
        }
        if credentials.is_some() {
            resources.open_files -= cluster::RESERVED_DESCRIPTORS.min(resources.open_files / 4);
        }
        changes.extend(client_limits.reserve_descriptors(&mut resources));
        changes.iter().for_each(|change| EventLogger::default().log_limit_adjusted(change));
        let listen_error =
            |address, option| move |error| StartError::Listen { address, option, error };
        let port = BoundPort::bind(config.listen).map_err(listen_error(config.listen, "listen"))?;
        let bind = |address| TcpListener::bind(address).map_err(listen_error(address, "metrics"));
        let metrics = config.metrics.map(bind).transpose()?;
        let metrics_server =
            metrics.map(MetricsServer::start).transpose().map_err(StartError::Thread)?;
        // The restore may wait for a leader, so the metrics server must already respond to
        // `/health`.
        cluster::restore_catalog_from_leader(&config, credentials.clone())
            .map_err(StartError::Cluster)?;
        let bind = |(address, credentials)| {
            let listener =
                TcpListener::bind(address).map_err(listen_error(address, "cluster-listen"))?;
            Ok(UnstartedNode { listener, credentials })
        };
        let pending_node = config.cluster.listen.zip(credentials).map(bind).transpose()?;
        let builder =
            tier.iter().cloned().fold(config.engine_builder(resources), EngineBuilder::tier);
        let builder = metrics_server
            .iter()
            .map(MetricsServer::recovery_progress_callback)
            .fold(builder, EngineBuilder::on_progress);
        let is_new = data_location::is_new_data_dir(&config.data);
        let engine = private_dir::create_and_fill(
            &config.data,
            corelog::internal::durable::DATA_DIR_MODE,
            OpenError::Directory,
            || builder.open(),
        )
        .map_err(StartError::Engine)?;
        metrics_server.iter().for_each(|metrics_server| {
            metrics_server.set_recovery_complete(engine.opened().partitions)
        });
        data_location::warn_if_on_tmpfs_or_nested(&config.data, is_new);
        let is_member = engine.client().catalog().applied().is_some();
        if is_member && pending_node.is_none() {
            return Err(StartError::Cluster(ClusterError::member_without_cluster_options(&config)));
        }
        if is_member {
            cluster::set_aside_damaged_credentials(&config.data);
        }
        let mut hasher = Hasher::default();
        // Load the users first, so that a failed start does not store a generated password that was
        // never shown.
        let mut table = users::file::load(&config.data).map_err(StartError::Users)?;
        // All members of a cluster share one replicated root password, so a member ignores the
        // configured one. If a member's password file is lost, it uses a temporary password until
        // it has recovered the file from the cluster. That is never a superseded one.
        let is_lost = !config.data.join(credentials::FILE_NAME).exists();
        let may_apply = !is_member || is_lost && table.superseded_root_password().is_none();
        let given = config.password.as_ref().filter(|_| may_apply);
        let root_password =
            credentials::resolve_root_password(&config.data, given, &mut table, &mut hasher)
                .map_err(StartError::Password)?;
        let ignored = config.password.as_ref().filter(|_| !root_password.is_configured);
        if ignored.is_some_and(|ignored| !hasher.verify(Some(&root_password.hash), ignored.bytes()))
        {
            EventLogger::default().log_configured_password_ignored();
        }
        let generated_password = root_password.generated.filter(|_| !is_member);
        let is_changed = root_password.replaced_stored_password;
        let table = table.with_root_password(root_password.hash);
        let (users, users_writer) =
            UserStore::start(&config.data, table).map_err(StartError::Thread)?;
        let start = |bound: UnstartedNode| {
            bound.start(
                &config,
                port.address,
                engine.client(),
                tls.clone(),
                users.replicated_record(),
            )
        };
        let node = pending_node.map(start).transpose().map_err(StartError::Cluster)?;
        node.iter().for_each(|node| users.enable_replication(node.cluster()));
        let authenticator = Authenticator::start(
            hasher,
            client_limits.failed_logins,
            client_limits.connections.min(QUEUED_LOGINS_MAX),
        );
        let security =
            SecurityState { authenticator: authenticator.map_err(StartError::Thread)?, users, tls };
        let shards = engine.shards();
        let budgets = plan.compute_budgets(
            &config,
            &mut client_limits,
            &engine.opened().limits,
            shards,
            tier.as_ref(),
        );
        budgets
            .reduced_limit_messages
            .iter()
            .for_each(|change| EventLogger::default().log_limit_adjusted(change));
        budgets
            .shortage
            .iter()
            .for_each(|shortage| EventLogger::default().log_memory_insufficient(shortage));
        let mut shared =
            SharedState::new(port.address, config.data, security, client_limits, budgets, shards);
        shared.acknowledge = config.acknowledge;
        shared.is_tiered = config.tier.location.is_some();
        shared.max_topics_in_metrics = metrics_server.as_ref().map(|_| config.metrics_topics);
        shared.tier = tier;
        shared.tier_poll_timeout = config.tier_poll_timeout;
        shared.advertised_address = config.cluster.client_address;
        shared.cluster = node.as_ref().map(Node::cluster);
        let shared = Arc::new(shared);
        let supervisor =
            Supervisor::start(engine.client(), Arc::clone(&shared)).map_err(StartError::Thread)?;
        let watcher = shared
            .tls
            .clone()
            .map(CertificateWatcher::start)
            .transpose()
            .map_err(StartError::Thread)?;
        let mut scrub = ScrubOptions::default();
        scrub.every = config.scrub_every;
        if let Some(limit) = config.scrub_bytes_per_second {
            scrub.bytes_per_second = limit as u64;
            scrub.limits_requested_passes = true;
        }
        let scrubber =
            Arc::new(Scrubber::start(&engine.client(), scrub).map_err(StartError::Thread)?);
        let control_server =
            backup::ControlServer::start(engine.client(), Arc::clone(&scrubber), &shared);
        let mut broker = Broker {
            supervisor,
            _tls_watcher: watcher,
            _heap_trimmer: trimmer,
            scrubber,
            control_server,
            node,
            user_store_guard: users_writer,
            engine,
            shared,
            metrics_server,
            generated_password,
            listener_stop_senders: Vec::new(),
        };
        if let Some(root) = broker.shared.users.table().get(ROOT_ID).filter(|_| is_changed) {
            broker.shared.events.log_root_password_changed(&root.name, root.tokens.len());
        }
        let sockets = port.listen(shards).map_err(listen_error(config.listen, "listen"))?;
        for (shard, socket) in sockets.into_iter().enumerate() {
            broker.listen_on(shard, socket)?;
        }
        if let Some(metrics_server) = &broker.metrics_server {
            metrics_server.set_started(broker.engine.client(), Arc::clone(&broker.shared));
        }
        match &broker.shared.tls {
            Some(certificate) => certificate.log_loaded(&broker.shared.events),
            None if broker.listen().ip().to_canonical().is_loopback() => {}
            None => broker.shared.events.log_traffic_unencrypted(broker.listen()),
        }
        broker.shared.events.log_broker_listening(broker.listen(), shards);
        Ok(broker)
    }

    /// Reads the certificate and its key again, for new connections, and logs the outcome. Does
    /// nothing without TLS. The broker also does this by itself, about two seconds after the files
    /// change.
    ///
    /// # Errors
    /// The files cannot be used. The previous certificate and key stay in use.
    pub fn reload_tls(&self) -> Result<(), TlsError> {
        let Some(certificate) = &self.shared.tls else { return Ok(()) };
        let events = &self.shared.events;
        certificate.reload(events).inspect_err(|error| events.log_tls_reload_failed(error))
    }

    /// The address that clients connect to.
    pub fn listen(&self) -> SocketAddr {
        self.shared.listen_address
    }

    /// The address that serves metrics, if that is enabled.
    pub fn metrics(&self) -> Option<SocketAddr> {
        self.metrics_server.as_ref().map(MetricsServer::address)
    }

    /// The root password that was generated because none was configured or stored. Only its hash is
    /// kept, so the caller must show it now, or a new password has to be configured.
    pub fn made_password(&self) -> Option<&RootPassword> {
        self.generated_password.as_ref()
    }

    /// Stops accepting connections, and lets each open connection finish its current request. Waits
    /// until all have closed, `grace` has elapsed, or `is_urgent` returns true. The leader of a
    /// cluster hands over its leadership first.
    ///
    /// Returns the number of connections that are still open; [`Broker::stop`] closes them.
    pub fn drain(&mut self, grace: Duration, mut is_urgent: impl FnMut() -> bool) -> usize {
        self.node.iter().for_each(|node| node.resign(grace.min(LEADERSHIP_TRANSFER_TIMEOUT)));
        self.shared.mark_stopping();
        let connections = || self.shared.clients.connection_count();
        self.shared.events.log_draining_connections(connections());
        for stop in self.listener_stop_senders.drain(..) {
            // Sending fails only if the shard has stopped, and then it accepts no connections
            // anyway.
            let _ = stop.send(());
        }
        let began = Instant::now();
        while connections() > 0 && began.elapsed() < grace && !is_urgent() {
            thread::sleep(CONNECTION_DRAIN_POLL_INTERVAL);
        }
        let left = connections();
        self.shared.events.log_broker_stopped(left);
        left
    }

    /// Ends all connections, makes everything durable and closes the engine. A running backup fails.
    ///
    /// # Errors
    /// See [`CloseError`].
    pub fn stop(self) -> Result<(), CloseError> {
        self.scrubber.stop();
        let Broker {
            engine,
            metrics_server,
            supervisor,
            control_server,
            node,
            user_store_guard: users_writer,
            ..
        } = self;
        drop((metrics_server, supervisor, node, users_writer));
        match control_server {
            Some(control_server) => {
                control_server.stop_and_close_engine(|| engine.close_blocking())
            }
            None => engine.close_blocking(),
        }
    }

    fn listen_on(&mut self, shard: usize, socket: OwnedFd) -> Result<(), StartError> {
        let client = self.engine.client();
        let shared = Arc::clone(&self.shared);
        let (stop, stopped) = oneshot::channel();
        self.listener_stop_senders.push(stop);
        let address = shared.listen_address;
        let started = self.engine.run_on_shard(shard, move |shard: ShardContext| async move {
            let poller = SocketPoller::start(&shard)?;
            let server = ShardServer::new(shard, client, poller, shared);
            if server.shard.index() == 0 {
                listener::spawn_group_member_expiry_task(&server);
            }
            listener::spawn_timeout_task(&server);
            listener::spawn_shutdown_task(&server, stopped);
            listener::spawn_migration_receiver(&server)?;
            listener::spawn_accept_loop(&server, socket)
        });
        let started = block_on(started).map_err(StartError::Shard)?;
        started.map_err(|error| StartError::Listen { address, option: "listen", error })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use corelog_testkit::broker::{BrokerHttpClient, Metrics};

    use super::*;

    #[test]
    fn a_scrape_omits_only_the_engine_metrics_while_a_shard_is_stuck() {
        let directory = tempfile::tempdir().unwrap();
        let listen = "127.0.0.1:0".parse().unwrap();
        let broker = Broker::start(Config {
            listen,
            metrics: Some(listen),
            shards: Some(1),
            direct_io: DirectIo::Preferred,
            ..Config::new(directory.path())
        })
        .unwrap();
        let http = BrokerHttpClient(broker.metrics().unwrap());
        let (enter, entered) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let _stuck = broker.engine.run_on_shard(0, move |_| async move {
            enter.send(()).unwrap();
            released.recv().unwrap_err();
        });
        entered.recv().unwrap();
        let (status, text) = http.get("/metrics");
        assert_eq!(status, 200, "{text}");
        let names =
            ["corelog_broker_engine_up", "corelog_broker_stopping", "corelog_append_batches_total"];
        let values = |metrics: Metrics| names.map(|name| metrics.try_sum(name));
        assert_eq!(values(Metrics::parse(&text)), [Some(0.0), Some(0.0), None]);
        drop(release);
        assert_eq!(values(http.metrics()), [Some(1.0), Some(0.0), Some(0.0)]);
    }

    #[test]
    fn the_engine_uses_the_configured_io_runtime_and_defaults_to_the_ring_runtime() {
        let directory = tempfile::tempdir().unwrap();
        let config = Config {
            shards: Some(1),
            direct_io: DirectIo::Preferred,
            ..Config::new(directory.path())
        };
        for (requested, got) in [
            (None, Runtime::Ring),
            (Some(Runtime::Glommio), Runtime::Glommio),
            (Some(Runtime::Ring), Runtime::Ring),
        ] {
            let engine = Config { runtime: requested, ..config.clone() }
                .engine_builder(Resources::detect())
                .open()
                .unwrap();
            assert_eq!(engine.opened().runtime, got, "{requested:?}");
            engine.close_blocking().unwrap();
        }
    }
}
