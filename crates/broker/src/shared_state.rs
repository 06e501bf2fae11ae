//! The state that all shards of a broker share.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use corelog::Ack;
use corelog::tier::Tier;
use corelog_cluster::Cluster;

use crate::clients::ClientRegistry;
use crate::credentials::Authenticator;
use crate::health::{ConsumerNames, Health};
use crate::limits::{ClientsMay, OversizedBatchBudget};
use crate::net::migration::{MigrationQueue, MigrationQuotas};
use crate::net::tls::Certificate;
use crate::process_stats;
use crate::scrape::ShardCounters;
use crate::users::UserStore;
use crate::wire::response::ServerStats;

pub(crate) struct SharedState {
    pub(crate) listen_address: SocketAddr,
    /// The `HOST:PORT` that clients are told to connect to, if it is configured.
    pub(crate) advertised_address: Option<String>,
    pub(crate) data_dir: PathBuf,
    pub(crate) authenticator: Authenticator,
    pub(crate) users: UserStore,
    pub(crate) tls: Option<Arc<Certificate>>,
    pub(crate) clients: Arc<ClientRegistry>,
    pub(crate) client_limits: ClientsMay,
    /// The maximum number of bytes that a poll returns, unless its first batch is longer.
    pub(crate) max_poll_bytes: usize,
    pub(crate) oversized_batch_budget: OversizedBatchBudget,
    pub(crate) started_at: SystemTime,
    /// The counters of each shard.
    pub(crate) counters: Box<[ShardCounters]>,
    /// The number of topics that `/metrics` lists. `None` if metrics are disabled; traffic is then
    /// not counted.
    pub(crate) max_topics_in_metrics: Option<usize>,
    /// Each shard's queue of incoming migrated connections. It is set when the shard starts
    /// serving.
    pub(crate) migration_queues: Box<[OnceLock<MigrationQueue>]>,
    pub(crate) migration_quotas: Arc<MigrationQuotas>,
    pub(crate) health: Health,
    pub(crate) consumer_names: ConsumerNames,
    /// The level at which a single broker acknowledges a send.
    pub(crate) acknowledge: Ack,
    /// Whether tiering is enabled, so that a poll may have to wait for the object store.
    pub(crate) is_tiered: bool,
    pub(crate) tier_poll_timeout: Duration,
    /// The tier from which a backup downloads evicted segments.
    pub(crate) tier: Option<Tier>,
    /// The handle of the cluster, or `None` on a single node.
    pub(crate) cluster: Option<Cluster>,
    /// When a connection was last closed to move its client to another node.
    pub(crate) last_failover_disconnect_at: Mutex<Option<Instant>>,
    pub(crate) is_stopping: AtomicBool,
}

impl SharedState {
    /// Whether this broker serves clients. In a cluster, only the leader does.
    pub(crate) fn is_standalone_or_serving_leader(&self) -> bool {
        self.cluster.as_ref().is_none_or(Cluster::serves)
    }

    /// Whether shutdown has begun.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub(crate) fn mark_stopping(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    /// The process statistics that GET_STATS reports.
    pub(crate) fn process_stats(&self) -> ServerStats {
        process_stats::collect_server_stats(&self.data_dir, self.started_at)
    }
}
