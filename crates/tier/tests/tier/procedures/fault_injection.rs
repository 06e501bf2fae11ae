//! A store that lets a test observe, fail or delay each request.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use corelog::Bytes;
use corelog::internal::store::{Request, Upload, Version};
use corelog::tier::Tier;
use corelog_io::task::{BoxFuture, boxed};
use corelog_tier::{ObjectStore, Store, StoreError, StoreErrorKind};

use crate::support::Fixture;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Get,
    GetRange,
    List,
    Write,
}

/// An error in place of a request, or else what its reply must wait for.
type Verdict = Result<Option<BoxFuture<'static, ()>>, StoreError>;
type Hook = dyn Fn(&str, RequestKind) -> Verdict + Send + Sync;

pub(crate) fn unavailable(message: &str) -> StoreError {
    StoreError::new(StoreErrorKind::Unavailable, message)
}

/// Returns a tier whose store calls `hook` with the key and the kind of each request.
pub(crate) fn intercepted_tier(
    fixture: &Fixture,
    hook: impl Fn(&str, RequestKind) -> Verdict + Send + Sync + 'static,
) -> Tier {
    let store = fixture.store.clone();
    Tier::new(InterceptedStore { store, hook: Box::new(hook), repeats_conditional_writes: false })
}

/// Returns a tier whose store calls `fault_hook` with each request's key and whether it is a write.
/// The hook returns either a delay for the reply or an error.
pub(super) fn fault_injecting_tier(
    fixture: &Fixture,
    fault_hook: impl Fn(&str, bool) -> Result<Duration, StoreError> + Send + Sync + 'static,
) -> Tier {
    let tier = intercepted_tier(fixture, move |key, kind| {
        let delay = fault_hook(key, kind == RequestKind::Write)?;
        Ok((!delay.is_zero()).then(|| {
            let (elapse, elapsed) = oneshot::channel();
            std::thread::spawn(move || {
                std::thread::sleep(delay);
                let _ = elapse.send(());
            });
            boxed(async { elapsed.await.unwrap() })
        }))
    });
    tier.file("users")
}

/// Returns a tier that sends each conditional write twice, as happens after a lost response.
pub(super) fn tier_sending_conditional_writes_twice(fixture: &Fixture) -> Tier {
    let store = fixture.store.clone();
    let hook: Box<Hook> = Box::new(|_, _| Ok(None));
    Tier::new(InterceptedStore { store, hook, repeats_conditional_writes: true })
}

struct InterceptedStore {
    store: Store,
    hook: Box<Hook>,
    repeats_conditional_writes: bool,
}

impl fmt::Debug for InterceptedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

impl InterceptedStore {
    fn forward<T: 'static>(
        &self,
        key: &str,
        kind: RequestKind,
        start: impl FnOnce() -> Request<T>,
    ) -> Request<T> {
        match (self.hook)(key, kind) {
            Err(error) => Box::pin(async { Err(error) }),
            Ok(None) => start(),
            Ok(Some(wait)) => {
                let request = start();
                Box::pin(async move {
                    wait.await;
                    request.await
                })
            }
        }
    }
}

impl ObjectStore for InterceptedStore {
    fn location(&self) -> &str {
        self.store.location()
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.forward(key, RequestKind::Get, || self.store.get(key))
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        self.forward(key, RequestKind::GetRange, || self.store.get_range(key, range))
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.forward(key, RequestKind::Write, || self.store.put(key, bytes))
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        if self.repeats_conditional_writes {
            let _ = futures_lite::future::block_on(self.store.put_if(key, bytes.clone(), expected));
        }
        self.forward(key, RequestKind::Write, || self.store.put_if(key, bytes, expected))
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        self.forward(key, RequestKind::Write, || self.store.upload(key))
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.forward(key, RequestKind::Write, || self.store.delete(key))
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.forward(directory, RequestKind::List, || self.store.list(directory))
    }
}
