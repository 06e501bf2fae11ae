//! What all shards of a broker share.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use corelog::tier::Tier;
use corelog_cluster::Cluster;

use crate::clients::Clients;
use crate::credentials::Gate;
use crate::health::{Health, Names};
use crate::limits::{Budgets, ClientsMay, Oversized};
use crate::log::Events;
use crate::net::migration::{Arrivals, Followers};
use crate::net::tls::Certificate;
use crate::process;
use crate::scrape::Counters;
use crate::users::Users;
use crate::wire::answer::Stats;

pub(crate) struct Shared {
    pub(crate) listen: SocketAddr,
    /// The `HOST:PORT` that clients are sent to, if it is configured.
    pub(crate) advertised: Option<String>,
    pub(crate) data: PathBuf,
    pub(crate) gate: Gate,
    pub(crate) users: Users,
    pub(crate) tls: Option<Arc<Certificate>>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) may: ClientsMay,
    /// What the engine gives to a poll, bytes, or else one batch.
    pub(crate) poll_bytes: usize,
    pub(crate) oversized: Oversized,
    pub(crate) began: SystemTime,
    pub(crate) events: Events,
    /// Of each shard.
    pub(crate) counters: Box<[Counters]>,
    /// The number of topics that `/metrics` lists. If it is not served, no traffic is counted.
    pub(crate) metrics_topics: Option<usize>,
    /// Of each shard, from when it serves.
    pub(crate) arrivals: Box<[OnceLock<Arrivals>]>,
    pub(crate) followers: Arc<Followers>,
    pub(crate) health: Health,
    pub(crate) names: Names,
    /// A poll may have to wait for an object store.
    pub(crate) is_tiered: bool,
    pub(crate) tier_poll_timeout: Duration,
    /// Where a self-contained backup gets the evicted segments.
    pub(crate) tier: Option<Tier>,
    /// `None` on a single node.
    pub(crate) cluster: Option<Cluster>,
    /// When a connection was last closed to move its client to another node.
    pub(crate) dismissed: Mutex<Option<Instant>>,
    is_stopping: AtomicBool,
}

/// What protects a broker.
pub(crate) struct Security {
    pub(crate) gate: Gate,
    pub(crate) users: Users,
    pub(crate) tls: Option<Arc<Certificate>>,
}

impl Shared {
    /// The state of a broker that starts now with `shards` shards.
    pub(crate) fn new(
        listen: SocketAddr,
        data: PathBuf,
        Security { gate, users, tls }: Security,
        may: ClientsMay,
        Budgets { poll_bytes, oversized, .. }: Budgets,
        shards: usize,
    ) -> Shared {
        Shared {
            listen,
            advertised: None,
            data,
            gate,
            users,
            tls,
            clients: Arc::default(),
            may,
            poll_bytes,
            oversized,
            began: SystemTime::now(),
            events: Events::default(),
            counters: (0..shards).map(|_| Counters::default()).collect(),
            metrics_topics: None,
            arrivals: (0..shards).map(|_| OnceLock::new()).collect(),
            followers: Arc::default(),
            health: Health::default(),
            names: Names::default(),
            is_tiered: false,
            tier_poll_timeout: Duration::ZERO,
            tier: None,
            cluster: None,
            dismissed: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    /// False on a node of a cluster that is not its leader.
    pub(crate) fn serves(&self) -> bool {
        self.cluster.as_ref().is_none_or(Cluster::serves)
    }

    /// True from when the broker begins to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    pub(crate) fn stops(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    /// What GET_STATS tells of the process.
    pub(crate) fn process(&self) -> Stats {
        process::stats(&self.data, self.began)
    }
}
