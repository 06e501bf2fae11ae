//! An SDK client that keeps working across faults, and the state that all clients of a round share.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use corelog_interop::{Endpoint, PASSWORD, USER, wait_for};
use corelog_io::sim::Rng;
use iggy::prelude::*;
use tokio::time::{sleep, timeout};

use crate::partition_model::PartitionModel;
use crate::random::RngExt;

/// The stream whose topics exist for the whole round, and their partitions.
pub const STREAM: &str = "ledger";
pub const TOPIC_PARTITION_PAIRS: [(&str, u32); 7] = [
    ("persisted", 0),
    ("persisted", 1),
    ("persisted", 2),
    ("default", 0),
    ("default", 1),
    ("retained", 0),
    ("retained", 1),
];

/// The indexes in [`TOPIC_PARTITION_PAIRS`] of the two partitions with retention, which come last.
/// The first has a slow consumer that holds back deletion, and the second has no consumer.
pub const SLOW_CONSUMER_PARTITION: usize = 5;
pub const EXPIRING_PARTITION: usize = 6;

/// The directory of the partition at index `partition_index` of [`TOPIC_PARTITION_PAIRS`], relative
/// to a data directory.
pub fn partition_directory(partition_index: usize) -> PathBuf {
    let topic = TOPIC_PARTITION_PAIRS[..=partition_index].chunk_by(|a, b| a.0 == b.0).count() - 1;
    format!("streams/0/topics/{topic}/partitions/{}", TOPIC_PARTITION_PAIRS[partition_index].1)
        .into()
}

/// After the faults are undone, every client must get a response within this time. It is long
/// enough for one request to run into the SDK's timeout of 30 s first.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Counters by name.
pub type Counters = BTreeMap<String, u64>;

/// The observations and control flags that the clients of a round share.
#[derive(Default)]
pub struct RoundState {
    partition_models: [Mutex<PartitionModel>; TOPIC_PARTITION_PAIRS.len()],
    pub violations: Mutex<Vec<String>>,
    pub counters: Mutex<Counters>,
    /// When each background client began its last successful request.
    pub last_success_by_client: Mutex<BTreeMap<String, Instant>>,
    pub is_ending: AtomicBool,
    /// Whether the slow consumer is paused.
    pub is_slow_consumer_paused: AtomicBool,
    /// Whether changes of topics and users are paused.
    pub is_catalog_churn_paused: AtomicBool,
    /// Root's access token. Frequent logins use it, because a password login computes an expensive
    /// hash.
    pub root_access_token: OnceLock<String>,
    client_think_time_multiplier: u32,
}

impl RoundState {
    pub fn new(client_think_time_multiplier: u32) -> RoundState {
        RoundState { client_think_time_multiplier, ..RoundState::default() }
    }

    /// The model of the partition at this index of [`TOPIC_PARTITION_PAIRS`].
    pub fn partition_model(&self, partition: usize) -> MutexGuard<'_, PartitionModel> {
        self.partition_models[partition].lock().unwrap()
    }

    pub fn add_to_counter(&self, what: &str, more: u64) {
        *self.counters.lock().unwrap().entry(what.to_owned()).or_default() += more;
    }

    /// Records the violation, if there is one.
    pub fn record_if_violation(&self, location: impl std::fmt::Debug, result: Result<(), String>) {
        if let Err(what) = result {
            self.violations.lock().unwrap().push(format!("{what} (in {location:?})"));
        }
    }

    /// Waits until every client has had a request succeed.
    pub fn await_progress_of_all_clients(&self) -> Result<(), String> {
        let since = Instant::now();
        let stuck = || -> Vec<String> {
            let progress = self.last_success_by_client.lock().unwrap();
            progress.iter().filter(|(_, at)| **at < since).map(|(name, _)| name.clone()).collect()
        };
        wait_for("every client's progress", RECOVERY_TIMEOUT, || stuck().is_empty().then_some(()))
            .map_err(|why| format!("{why}: {:?}", stuck()))
    }

    pub fn is_running(&self) -> bool {
        !self.is_ending.load(Ordering::Relaxed)
    }
}

/// How a client handles slow or failed requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryPolicy {
    /// Relies on the SDK's default timeouts and reconnection.
    SdkDefault,
    /// Abandons a slow or failed request and connects to a random node. The client thus soon finds
    /// a new leader, or an old leader that does not yet know that it was replaced.
    FailFast,
}

/// A client that reconnects as needed and records its progress.
pub struct ClientSession {
    pub round_state: Arc<RoundState>,
    pub random: Rng,
    name: String,
    retry_policy: RetryPolicy,
    endpoints: Vec<Endpoint>,
    client: Option<IggyClient>,
}

impl ClientSession {
    pub fn new(
        name: String,
        retry_policy: RetryPolicy,
        endpoints: Vec<Endpoint>,
        shared: Arc<RoundState>,
        random: Rng,
    ) -> ClientSession {
        ClientSession { round_state: shared, random, name, retry_policy, endpoints, client: None }
    }

    /// Waits between two requests.
    pub async fn pause(&mut self, millis: Range<usize>) {
        sleep(
            self.random.duration_in_ms_range(millis)
                * self.round_state.client_think_time_multiplier,
        )
        .await;
    }

    /// Makes one request, connecting first if necessary.
    pub async fn request<T>(
        &mut self,
        request: impl AsyncFnOnce(&IggyClient) -> Result<T, IggyError>,
    ) -> Result<T, IggyError> {
        let client = self.take_client_or_connect().await?;
        let begin = Instant::now();
        let result = match self.retry_policy {
            RetryPolicy::SdkDefault => request(&client).await,
            RetryPolicy::FailFast => {
                let reply = timeout(Duration::from_millis(1500), request(&client)).await;
                reply.unwrap_or(Err(IggyError::TaskTimeout))
            }
        };
        if result.is_ok() || self.retry_policy == RetryPolicy::SdkDefault {
            self.client = Some(client);
        }
        match &result {
            Ok(_) => {
                let mut progress = self.round_state.last_success_by_client.lock().unwrap();
                progress.entry(self.name.clone()).and_modify(|at| *at = begin);
            }
            Err(error) => {
                self.round_state.add_to_counter(&format!("errors: {}", error.as_string()), 1);
                sleep(Duration::from_millis(50)).await;
            }
        }
        result
    }

    async fn take_client_or_connect(&mut self) -> Result<IggyClient, IggyError> {
        if let Some(client) = self.client.take() {
            return Ok(client);
        }
        while self.round_state.is_running() {
            let endpoint = &self.endpoints[self.random.number_in_range(0..self.endpoints.len())];
            let login = async {
                if self.retry_policy == RetryPolicy::FailFast {
                    return match self
                        .round_state
                        .root_access_token
                        .get()
                        .filter(|_| !self.random.once_in(16))
                    {
                        Some(token) => endpoint.login_with_token(token).await,
                        None => endpoint.login(USER, PASSWORD).await,
                    };
                }
                let client = endpoint.builder().build()?;
                client.connect().await?;
                client.login_user(USER, PASSWORD).await.map(|_| client)
            };
            match timeout(Duration::from_secs(2), login).await {
                Ok(Ok(client)) => return Ok(client),
                Ok(Err(IggyError::InvalidCredentials)) => {
                    self.round_state.record_if_violation(
                        &endpoint.address,
                        Err("root's password was refused".into()),
                    );
                }
                _ => {}
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err(IggyError::NotConnected)
    }
}
