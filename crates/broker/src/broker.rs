//! The handle that starts, drains and stops a broker.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use corelog::error::OpenError;
use corelog::internal::{CloseError, raise_soft_limits};
use corelog::machine::Resources;
use corelog_cluster::Node;
use futures_lite::future::block_on;

use crate::backup;
use crate::cluster::{self, UnstartedNode};
use crate::credentials::{self, Authenticator, Hasher};
use crate::data_location;
use crate::health::start_supervisor;
use crate::limits::{MemoryPlan, start_heap_trimmer};
use crate::log::events;
use crate::net::listener;
use crate::net::poller::SocketPoller;
use crate::net::port::BoundPort;
use crate::net::tls::watch_certificate;
use crate::periodic_thread::PeriodicThread;
use crate::private_dir;
use crate::root_user::{ROOT_ID, RootPassword};
use crate::scrape::MetricsServer;
use crate::serve::ShardServer;
use crate::shared_state::SharedState;
use crate::users::{self, UserStore};
use crate::{Config, Error, tier};
use corelog::repair::{ScrubOptions, Scrubber};
use corelog::{Engine, EngineBuilder, ShardContext};

/// The interval at which a drain checks whether all connections have closed.
const CONNECTION_DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long a stopping leader waits for another node to take over the leadership.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The upper bound on queued logins. Each connection queues at most one.
const QUEUED_LOGINS_MAX: usize = 1 << 16;

/// A running broker. Dropping it stops it without draining connections or reporting errors.
#[must_use = "dropping the broker stops it"]
pub struct Broker {
    supervisor: PeriodicThread,
    _tls_watcher: Option<PeriodicThread>,
    _heap_trimmer: Option<PeriodicThread>,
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

/// The error for a helper thread that failed to start.
fn thread_error(error: io::Error) -> String {
    format!("cannot start a thread: {error}; check RLIMIT_NPROC and the cgroup's pids.max")
}

/// The error for an `address`, from this `option`, on which binding or listening failed.
fn listen_error(address: SocketAddr, option: &str) -> impl FnOnce(io::Error) -> String {
    move |error| {
        format!("cannot listen on {address}: {error}; choose another address with --{option}")
    }
}

impl Broker {
    /// Opens the engine and listens on every shard. Clients can connect when this returns.
    ///
    /// # Errors
    /// The broker did not start. Nothing is left running.
    pub fn start(config: Config) -> Result<Broker, Error> {
        let mut client_limits = config.clients.clone();
        client_limits.validate().map_err(|(name, why)| format!("{name}: {why}"))?;
        let tls = config.load_certificate()?.map(Arc::new);
        let credentials = cluster::validate_and_load_credentials(&config)?;
        config.check_encryption()?;
        let tier = config.tier.open()?;
        let mut changes = if config.owns_process { raise_soft_limits() } else { Vec::new() };
        let mut resources = Resources::detect();
        let plan = MemoryPlan::new(&config, &resources, tier.as_ref());
        resources.memory_bytes = plan.engine_bytes;
        let trimmer =
            config.owns_process.then(|| start_heap_trimmer(plan.heap_trim_threshold_bytes));
        let trimmer = trimmer.transpose().map_err(thread_error)?;
        if tier.is_some() {
            resources.open_files -= tier::RESERVED_DESCRIPTORS.min(resources.open_files / 4);
        }
        if credentials.is_some() {
            resources.open_files -= cluster::RESERVED_DESCRIPTORS.min(resources.open_files / 4);
        }
        changes.extend(client_limits.reserve_descriptors(&mut resources));
        changes.iter().for_each(|change| events::log_limit_adjusted(change));
        let port = BoundPort::bind(config.listen).map_err(listen_error(config.listen, "listen"))?;
        let bind = |address| TcpListener::bind(address).map_err(listen_error(address, "metrics"));
        let metrics = config.metrics.map(bind).transpose()?;
        let metrics_server = metrics.map(MetricsServer::start).transpose().map_err(thread_error)?;
        // The restore may wait for a leader, so the metrics server must already respond to
        // `/health`.
        cluster::restore_catalog_from_leader(&config, credentials.clone())?;
        let bind = |(address, credentials)| {
            let listener =
                TcpListener::bind(address).map_err(listen_error(address, "cluster-listen"))?;
            Ok::<_, String>(UnstartedNode { listener, credentials })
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
        )?;
        metrics_server.iter().for_each(|metrics_server| {
            metrics_server.set_recovery_complete(engine.opened().partitions)
        });
        data_location::warn_if_on_tmpfs_or_nested(&config.data, is_new);
        let is_member = engine.client().catalog().applied().is_some();
        if is_member && pending_node.is_none() {
            return Err(cluster::member_without_cluster_options(&config));
        }
        if is_member {
            cluster::set_aside_damaged_credentials(&config.data);
        }
        let mut hasher = Hasher::default();
        // Load the users first, so that a failed start does not store a generated password that was
        // never shown.
        let mut table = users::file::load(&config.data)?;
        // All members of a cluster share one replicated root password, so a member ignores the
        // configured one. If a member's password file is lost, it uses a temporary password until
        // it has recovered the file from the cluster. That is never a superseded one.
        let is_lost = !config.data.join(credentials::FILE_NAME).exists();
        let may_apply = !is_member || is_lost && table.superseded_root_password().is_none();
        let given = config.password.as_ref().filter(|_| may_apply);
        let root_password =
            credentials::resolve_root_password(&config.data, given, &mut table, &mut hasher)?;
        let ignored = config.password.as_ref().filter(|_| !root_password.is_configured);
        if ignored.is_some_and(|ignored| !hasher.verify(Some(&root_password.hash), ignored.bytes()))
        {
            events::log_configured_password_ignored();
        }
        let generated_password = root_password.generated.filter(|_| !is_member);
        let is_changed = root_password.replaced_stored_password;
        let table = table.with_root_password(root_password.hash);
        let (users, users_writer) = UserStore::start(&config.data, table).map_err(thread_error)?;
        let start = |bound: UnstartedNode| {
            bound.start(
                &config,
                port.address,
                engine.client(),
                tls.clone(),
                users.replicated_record(),
            )
        };
        let node = pending_node.map(start).transpose()?;
        node.iter().for_each(|node| users.enable_replication(node.cluster()));
        let authenticator = Authenticator::start(
            hasher,
            client_limits.failed_logins,
            client_limits.connections.min(QUEUED_LOGINS_MAX),
        );
        let authenticator = authenticator.map_err(thread_error)?;
        let shards = engine.shards();
        let budgets = plan.compute_budgets(
            &config,
            &mut client_limits,
            &engine.opened().limits,
            shards,
            tier.as_ref(),
        );
        budgets.reduced_limit_messages.iter().for_each(|change| events::log_limit_adjusted(change));
        budgets.shortage.iter().for_each(events::log_memory_insufficient);
        let shared = Arc::new(SharedState {
            listen_address: port.address,
            advertised_address: config.cluster.client_address,
            data_dir: config.data,
            authenticator,
            users,
            tls,
            clients: Arc::default(),
            client_limits,
            max_poll_bytes: budgets.max_poll_bytes,
            oversized_batch_budget: budgets.oversized_batch_budget,
            started_at: SystemTime::now(),
            counters: (0..shards).map(|_| Default::default()).collect(),
            max_topics_in_metrics: metrics_server.as_ref().map(|_| config.metrics_topics),
            migration_queues: (0..shards).map(|_| Default::default()).collect(),
            migration_quotas: Arc::default(),
            health: Default::default(),
            consumer_names: Default::default(),
            acknowledge: config.acknowledge,
            is_tiered: tier.is_some(),
            tier_poll_timeout: config.tier.poll_timeout,
            tier,
            cluster: node.as_ref().map(Node::cluster),
            last_failover_disconnect_at: Default::default(),
            is_stopping: false.into(),
        });
        let supervisor =
            start_supervisor(engine.client(), Arc::clone(&shared)).map_err(thread_error)?;
        let watcher =
            shared.tls.clone().map(watch_certificate).transpose().map_err(thread_error)?;
        let mut scrub = ScrubOptions::default();
        scrub.every = config.scrub_every;
        if let Some(limit) = config.scrub_bytes_per_second {
            scrub.bytes_per_second = limit as u64;
            scrub.limits_requested_passes = true;
        }
        let scrubber = Arc::new(Scrubber::start(&engine.client(), scrub).map_err(thread_error)?);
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
            events::log_root_password_changed(&root.name, root.tokens.len());
        }
        let sockets = port.listen(shards).map_err(listen_error(config.listen, "listen"))?;
        for (shard, socket) in sockets.into_iter().enumerate() {
            broker.listen_on(shard, socket)?;
        }
        if let Some(metrics_server) = &broker.metrics_server {
            metrics_server.set_started(broker.engine.client(), Arc::clone(&broker.shared));
        }
        match &broker.shared.tls {
            Some(certificate) => certificate.log_loaded(),
            None if broker.listen().ip().to_canonical().is_loopback() => {}
            None => events::log_traffic_unencrypted(broker.listen()),
        }
        events::log_broker_listening(broker.listen(), shards);
        Ok(broker)
    }

    /// Reads the certificate and its key again, for new connections, and logs the outcome. Does
    /// nothing without TLS. The broker also does this by itself, about two seconds after the files
    /// change.
    ///
    /// # Errors
    /// The files cannot be used. The previous certificate and key stay in use.
    pub fn reload_tls(&self) -> Result<(), String> {
        let Some(certificate) = &self.shared.tls else { return Ok(()) };
        certificate.reload().inspect_err(|error| events::log_tls_reload_failed(error))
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
        events::log_draining_connections(connections());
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
        events::log_broker_stopped(left);
        left
    }

    /// Ends all connections, makes everything durable and closes the engine. A running backup fails.
    ///
    /// # Errors
    /// See [`CloseError`].
    pub fn stop(self) -> Result<(), CloseError> {
        self.scrubber.stop();
        let Broker { engine, control_server, .. } = self;
        drop((self.metrics_server, self.supervisor, self.node, self.user_store_guard));
        match control_server {
            Some(control_server) => {
                control_server.stop_and_close_engine(|| engine.close_blocking())
            }
            None => engine.close_blocking(),
        }
    }

    fn listen_on(&mut self, shard: usize, socket: OwnedFd) -> Result<(), Error> {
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
        let started = block_on(started)?;
        Ok(started.map_err(listen_error(address, "listen"))?)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use corelog::machine::{DirectIo, Runtime};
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
