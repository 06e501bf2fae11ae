//! Resolves host names on dedicated threads. A lookup cannot be cancelled, and a hung lookup must
//! not delay the node's file I/O or its shutdown.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;

use tokio::sync::watch;

use crate::sync::lock;

const THREADS_MAX: usize = 32;

type LookupResult = Option<Result<Vec<SocketAddr>, String>>;

/// The lookups in flight. Callers with the same address share one lookup.
static LOOKUPS_IN_FLIGHT: Mutex<BTreeMap<String, watch::Receiver<LookupResult>>> =
    Mutex::new(BTreeMap::new());

pub(super) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    match address.parse() {
        Ok(literal) => Ok(vec![literal]),
        Err(_) => resolve_with(address, |name| Ok(name.to_socket_addrs()?.collect())).await,
    }
}

async fn resolve_with(
    address: &str,
    resolver: fn(&str) -> io::Result<Vec<SocketAddr>>,
) -> io::Result<Vec<SocketAddr>> {
    let mut found = {
        let mut running = lock(&LOOKUPS_IN_FLIGHT);
        if !running.contains_key(address) {
            if running.len() >= THREADS_MAX {
                return Err(io::Error::other("too many name lookups have not returned"));
            }
            let (sender, found) = watch::channel(None);
            let name = address.to_owned();
            std::thread::Builder::new().name("corelog-lookup".to_owned()).spawn(move || {
                let result = resolver(&name).map_err(|error| error.to_string());
                lock(&LOOKUPS_IN_FLIGHT).remove(&name);
                sender.send_replace(Some(result));
            })?;
            running.insert(address.to_owned(), found);
        }
        running[address].clone()
    };
    let found = found.wait_for(Option::is_some).await.map_err(io::Error::other)?;
    found.clone().unwrap_or(Ok(Vec::new())).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_hung_lookup_uses_one_dedicated_thread_and_does_not_block_the_runtime() {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let hang = |_: &str| {
            CALLS.fetch_add(1, Ordering::Relaxed);
            loop {
                std::thread::park();
            }
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().max_blocking_threads(1).build().unwrap().block_on(async {
            for _ in 0..2 * THREADS_MAX {
                let lookup = resolve_with("hung:1", hang);
                assert!(tokio::time::timeout(Duration::from_millis(1), lookup).await.is_err());
            }
            crate::tasks::run_blocking(|| Ok(())).await.unwrap();
            assert_eq!(resolve_with("other:1", |_| Ok(Vec::new())).await.unwrap(), []);
        });
        assert!(CALLS.load(Ordering::Relaxed) <= 1);
    }
}
