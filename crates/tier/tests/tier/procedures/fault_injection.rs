//! A store that lets a test fail or delay each request.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use corelog::Bytes;
use corelog::internal::store::{Request, Upload, Version};
use corelog::tier::Tier;
use corelog_tier::{ObjectStore, Store, StoreError};

use crate::support::Fixture;

/// Returns a tier whose store calls `fault_hook` with each request's key and whether it is a write.
/// The hook returns either a delay for the reply or an error.
pub(super) fn fault_injecting_tier(
    fixture: &Fixture,
    fault_hook: impl Fn(&str, bool) -> Result<Duration, StoreError> + Send + Sync + 'static,
) -> Tier {
    Tier::new(FaultInjectingStore {
        store: fixture.store.clone(),
        fault_hook: Box::new(fault_hook),
        sends_conditional_writes_twice: false,
    })
    .file("users")
}

/// Returns a tier that sends each conditional write twice, as happens after a lost response.
pub(super) fn tier_sending_conditional_writes_twice(fixture: &Fixture) -> Tier {
    let gate = Box::new(|_: &str, _| Ok(Duration::ZERO));
    Tier::new(FaultInjectingStore {
        store: fixture.store.clone(),
        fault_hook: gate,
        sends_conditional_writes_twice: true,
    })
}

type DelayOrFailHook = dyn Fn(&str, bool) -> Result<Duration, StoreError> + Send + Sync;

struct FaultInjectingStore {
    store: Store,
    fault_hook: Box<DelayOrFailHook>,
    sends_conditional_writes_twice: bool,
}

impl fmt::Debug for FaultInjectingStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

impl FaultInjectingStore {
    fn forward_with_faults<T: 'static>(
        &self,
        key: &str,
        is_write: bool,
        start: impl FnOnce() -> Request<T>,
    ) -> Request<T> {
        match (self.fault_hook)(key, is_write) {
            Err(error) => Box::pin(async { Err(error) }),
            Ok(Duration::ZERO) => start(),
            Ok(delay) => {
                let request = start();
                let (elapse, elapsed) = oneshot::channel();
                std::thread::spawn(move || {
                    std::thread::sleep(delay);
                    let _ = elapse.send(());
                });
                Box::pin(async move {
                    elapsed.await.unwrap();
                    request.await
                })
            }
        }
    }
}

impl ObjectStore for FaultInjectingStore {
    fn location(&self) -> &str {
        self.store.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.forward_with_faults(key, false, || self.store.get(key))
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.forward_with_faults(key, false, || self.store.get_range(key, range))
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.forward_with_faults(key, true, || self.store.put(key, bytes))
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        if self.sends_conditional_writes_twice {
            let _ = futures_lite::future::block_on(self.store.put_if(key, bytes.clone(), expected));
        }
        self.forward_with_faults(key, true, || self.store.put_if(key, bytes, expected))
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        self.forward_with_faults(key, true, || self.store.upload(key))
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.forward_with_faults(key, true, || self.store.delete(key))
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.forward_with_faults(directory, false, || self.store.list(directory))
    }
}
