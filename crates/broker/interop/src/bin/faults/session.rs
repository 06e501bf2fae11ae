//! An SDK client that outlasts faults, and the state that all clients of a round share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use corelog_interop::{Endpoint, PASSWORD, USER};
use iggy::prelude::*;
use tokio::time::{sleep, timeout};

use crate::ledger::Ledger;
use crate::random::Random;

/// The stream of the topics that last, and their partitions.
pub const STREAM: &str = "ledger";
pub const PARTITIONS: [(&str, u32); 5] =
    [("persisted", 0), ("persisted", 1), ("persisted", 2), ("default", 0), ("default", 1)];

/// Counters by name.
pub type Tally = BTreeMap<String, u64>;

/// What the clients of a round have seen.
#[derive(Default)]
pub struct Shared {
    ledgers: [Mutex<Ledger>; PARTITIONS.len()],
    pub violations: Mutex<Vec<String>>,
    pub tally: Mutex<Tally>,
    /// When each client began its last successful request.
    pub progress: Mutex<BTreeMap<String, Instant>>,
    pub is_ending: AtomicBool,
}

impl Shared {
    /// The ledger of an entry of [`PARTITIONS`].
    pub fn ledger(&self, partition: usize) -> MutexGuard<'_, Ledger> {
        self.ledgers[partition].lock().unwrap()
    }

    pub fn count(&self, what: &str, more: u64) {
        *self.tally.lock().unwrap().entry(what.to_owned()).or_default() += more;
    }

    /// Records the violation, if there is one.
    pub fn check(&self, place: impl std::fmt::Debug, result: Result<(), String>) {
        if let Err(what) = result {
            self.violations.lock().unwrap().push(format!("{what} (in {place:?})"));
        }
    }

    pub fn goes_on(&self) -> bool {
        !self.is_ending.load(Ordering::Relaxed)
    }
}

/// How a client deals with trouble.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Temper {
    /// Leaves it to the SDK and its defaults.
    Patient,
    /// Abandons a slow or failed request and connects to any node, so that it soon finds a new
    /// leader, or an old one that has not noticed yet.
    Hasty,
}

/// One client.
pub struct Session {
    pub shared: Arc<Shared>,
    pub random: Random,
    name: String,
    temper: Temper,
    endpoints: Vec<Endpoint>,
    client: Option<IggyClient>,
}

impl Session {
    pub fn new(
        name: String,
        temper: Temper,
        endpoints: Vec<Endpoint>,
        shared: Arc<Shared>,
        random: Random,
    ) -> Session {
        shared.progress.lock().unwrap().insert(name.clone(), Instant::now());
        Session { shared, random, name, temper, endpoints, client: None }
    }

    /// Makes one request, connecting first if necessary.
    pub async fn request<T>(
        &mut self,
        request: impl AsyncFnOnce(&IggyClient) -> Result<T, IggyError>,
    ) -> Result<T, IggyError> {
        let client = self.connected().await?;
        let begin = Instant::now();
        let result = match self.temper {
            Temper::Patient => request(&client).await,
            Temper::Hasty => {
                let answer = timeout(Duration::from_millis(1500), request(&client)).await;
                answer.unwrap_or(Err(IggyError::TaskTimeout))
            }
        };
        if result.is_ok() || self.temper == Temper::Patient {
            self.client = Some(client);
        }
        match &result {
            Ok(_) => drop(self.shared.progress.lock().unwrap().insert(self.name.clone(), begin)),
            Err(error) => {
                self.shared.count(&format!("errors: {}", error.as_string()), 1);
                sleep(Duration::from_millis(50)).await;
            }
        }
        result
    }

    async fn connected(&mut self) -> Result<IggyClient, IggyError> {
        if let Some(client) = self.client.take() {
            return Ok(client);
        }
        while self.shared.goes_on() {
            let endpoint = &self.endpoints[self.random.within(0..self.endpoints.len())];
            let login = async {
                if self.temper == Temper::Hasty {
                    return endpoint.login(USER, PASSWORD).await;
                }
                let client = endpoint.builder().build()?;
                client.connect().await?;
                client.login_user(USER, PASSWORD).await.map(|_| client)
            };
            match timeout(Duration::from_secs(2), login).await {
                Ok(Ok(client)) => return Ok(client),
                Ok(Err(IggyError::InvalidCredentials)) => {
                    self.shared.check(&endpoint.address, Err("root's password was refused".into()));
                }
                _ => {}
            }
            sleep(Duration::from_millis(100)).await;
        }
        Err(IggyError::NotConnected)
    }
}
