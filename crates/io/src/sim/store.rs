//! A simulated object store. Requests have a seeded latency and continue after their sender
//! crashes. A test can supply a function that injects faults into them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use super::{Rng, SimPlatform};
use crate::store::{ObjectStore, Request, StoreError, StoreErrorKind, Upload, Version};
use crate::{Clock, Platform, Spawn};

/// A kind of request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreOp {
    /// [`ObjectStore::get`].
    Get,
    /// [`ObjectStore::get_range`].
    GetRange,
    /// [`ObjectStore::put`], and the end of an upload.
    Put,
    /// [`ObjectStore::put_if`].
    PutIf,
    /// The start of an upload, or one of its parts.
    Part,
    /// [`ObjectStore::delete`].
    Delete,
    /// [`ObjectStore::list`].
    List,
}

/// What goes wrong with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreFault {
    /// It fails after this long, without effect.
    Fail(Duration),
    /// It takes effect, but reports a failure.
    LoseReply,
    /// It reports a failure, but takes effect this much later.
    Late(Duration),
    /// It reports a conflict, without effect, as with status 409.
    Conflict,
    /// A range read returns its data with a flipped bit.
    Flip,
    /// A conditional write succeeds regardless of the stored version.
    IgnoreCondition,
}

type Objects = BTreeMap<String, Bytes>;
type FaultRule = Box<dyn FnMut(StoreOp, &str) -> Option<StoreFault>>;
type ChangeCallback = Box<dyn FnMut(&Objects)>;

/// The store. Clones share its objects.
#[derive(Clone)]
pub struct SimStore(Rc<SimStoreInner>);

struct SimStoreInner {
    platform: SimPlatform,
    rng: RefCell<Rng>,
    objects: RefCell<Objects>,
    fault_rule: RefCell<FaultRule>,
    on_change: RefCell<ChangeCallback>,
}

impl SimStore {
    /// An empty store without faults.
    pub fn new(platform: &SimPlatform, seed: u64) -> Self {
        SimStore(Rc::new(SimStoreInner {
            platform: platform.clone(),
            rng: RefCell::new(Rng::new(seed)),
            objects: RefCell::default(),
            fault_rule: RefCell::new(Box::new(|_, _| None)),
            on_change: RefCell::new(Box::new(|_| {})),
        }))
    }

    /// Returns the store as the trait object that storage expects.
    #[expect(clippy::arc_with_non_send_sync, reason = "only a real store crosses threads")]
    pub fn shared(&self) -> Arc<dyn ObjectStore> {
        Arc::new(self.clone())
    }

    /// Sets the function that picks the fault, if any, for each request from now on.
    pub fn set_rule(&self, rule: impl FnMut(StoreOp, &str) -> Option<StoreFault> + 'static) {
        *self.0.fault_rule.borrow_mut() = Box::new(rule);
    }

    /// Calls `watcher` with the objects after each request that may have changed them.
    pub fn watch(&self, watcher: impl FnMut(&BTreeMap<String, Bytes>) + 'static) {
        *self.0.on_change.borrow_mut() = Box::new(watcher);
    }

    /// Reads or changes the objects without a request.
    pub fn with<T>(&self, access: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T) -> T {
        access(&mut self.0.objects.borrow_mut())
    }

    fn submit_request<T: 'static>(
        &self,
        op: StoreOp,
        key: &str,
        effect: impl FnOnce(&mut Objects, &str, Option<StoreFault>) -> Result<T, StoreErrorKind>
        + 'static,
    ) -> Request<T> {
        let inner = Rc::clone(&self.0);
        let key = key.to_owned();
        let fault = (inner.fault_rule.borrow_mut())(op, &key);
        let [request_latency, reply_latency] =
            [(); 2].map(|()| Duration::from_micros(inner.rng.borrow_mut().between(50, 5_000)));
        let slot = Rc::new((Cell::new(None), Cell::new(None::<Waker>)));
        let filled = Rc::clone(&slot);
        self.0.platform.spawn().harness().spawn(async move {
            let clock = inner.platform.clock();
            let reply = |result: Result<T, StoreErrorKind>| {
                let failed = |kind| StoreError::new(kind, format!("{op:?} {key}: {kind:?}"));
                filled.0.set(Some(result.map_err(failed)));
                filled.1.take().into_iter().for_each(Waker::wake);
            };
            clock.sleep(request_latency).await;
            match fault {
                Some(StoreFault::Fail(after)) => {
                    clock.sleep(after).await;
                    return reply(Err(StoreErrorKind::Unavailable));
                }
                Some(StoreFault::Conflict) => return reply(Err(StoreErrorKind::Conflict)),
                Some(StoreFault::Late(by)) => {
                    reply(Err(StoreErrorKind::Unavailable));
                    clock.sleep(by).await;
                }
                _ => {}
            }
            let result = effect(&mut inner.objects.borrow_mut(), &key, fault);
            if matches!(op, StoreOp::Put | StoreOp::PutIf | StoreOp::Delete) {
                (inner.on_change.borrow_mut())(&inner.objects.borrow());
            }
            clock.sleep(reply_latency).await;
            match fault {
                Some(StoreFault::Late(_)) => {}
                Some(StoreFault::LoseReply) => reply(Err(StoreErrorKind::Unavailable)),
                _ => reply(result),
            }
        });
        Box::pin(poll_fn(move |cx| {
            slot.1.set(Some(cx.waker().clone()));
            slot.0.take().map_or(Poll::Pending, Poll::Ready)
        }))
    }
}

/// As with S3, equal bytes have equal versions.
fn version_from_content(bytes: &Bytes) -> Version {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    Version(hasher.finish().to_string())
}

impl ObjectStore for SimStore {
    fn location(&self) -> &str {
        "sim:"
    }

    fn get(&self, key: &str) -> Request<(Bytes, Version)> {
        self.submit_request(StoreOp::Get, key, |objects, key, _| {
            objects
                .get(key)
                .map(|bytes| (bytes.clone(), version_from_content(bytes)))
                .ok_or(StoreErrorKind::NotFound)
        })
    }

    fn get_range(&self, key: &str, range: Range<u64>) -> Request<Bytes> {
        assert!(!range.is_empty(), "an empty range of {key}");
        let flip_position = self.0.rng.borrow_mut().next_u64() as usize;
        self.submit_request(StoreOp::GetRange, key, move |objects, key, fault| {
            let object = objects.get(key).ok_or(StoreErrorKind::NotFound)?;
            let [from, to] = [range.start, range.end].map(|at| (at as usize).min(object.len()));
            let mut bytes = object[from..to].to_vec();
            if fault == Some(StoreFault::Flip) && to > from {
                bytes[flip_position % (to - from)] ^= 1;
            }
            Ok(bytes.into())
        })
    }

    fn put(&self, key: &str, bytes: Bytes) -> Request<()> {
        self.submit_request(StoreOp::Put, key, |objects, key, _| {
            objects.insert(key.to_owned(), bytes);
            Ok(())
        })
    }

    fn put_if(&self, key: &str, bytes: Bytes, expected: Option<&Version>) -> Request<Version> {
        let expected = expected.cloned();
        self.submit_request(StoreOp::PutIf, key, move |objects, key, fault| {
            if objects.get(key).map(version_from_content) != expected
                && fault != Some(StoreFault::IgnoreCondition)
            {
                return Err(StoreErrorKind::Conflict);
            }
            objects.insert(key.to_owned(), bytes.clone());
            Ok(version_from_content(&bytes))
        })
    }

    fn upload(&self, key: &str) -> Request<Box<dyn Upload>> {
        let parts = MultipartUpload { store: self.clone(), key: key.to_owned(), parts: Vec::new() };
        self.submit_request(StoreOp::Part, key, |_, _, _| Ok(Box::new(parts) as Box<dyn Upload>))
    }

    fn delete(&self, key: &str) -> Request<()> {
        self.submit_request(StoreOp::Delete, key, |objects, key, _| {
            objects.remove(key);
            Ok(())
        })
    }

    fn list(&self, directory: &str) -> Request<Vec<(String, u64)>> {
        self.submit_request(StoreOp::List, &format!("{directory}/"), |objects, prefix, _| {
            let inside = objects.iter().filter(|(key, _)| key.starts_with(prefix));
            Ok(inside.map(|(key, bytes)| (key.clone(), bytes.len() as u64)).collect())
        })
    }
}

struct MultipartUpload {
    store: SimStore,
    key: String,
    /// Each part is empty until its request has reached the store.
    parts: Vec<Rc<Cell<Bytes>>>,
}

impl Upload for MultipartUpload {
    fn part(&mut self, bytes: Bytes) -> Request<()> {
        let part = Rc::<Cell<Bytes>>::default();
        self.parts.push(Rc::clone(&part));
        self.store.submit_request(StoreOp::Part, &self.key, move |_, _, _| {
            part.set(bytes);
            Ok(())
        })
    }

    fn finish(self: Box<Self>) -> Request<()> {
        let parts: Vec<Bytes> = self.parts.iter().map(|part| part.take()).collect();
        self.store.put(&self.key, parts.concat().into())
    }
}

impl fmt::Debug for SimStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimStore")
    }
}
