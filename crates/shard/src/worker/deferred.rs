//! Partitions that are opened on first use. Their requests wait here, in order, until they are admitted.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use corelog_io::{Clock, Platform};

use crate::error::Unavailable;
use crate::placement::PartitionId;
use crate::transport::payload::{Bell, Deferred, Scope};
use crate::transport::records::Lend;
use crate::transport::request::Ask;
use crate::worker::shard::{BytesOf, State};

/// Partitions that one request for figures has opened at a time.
const WANTED_AT_ONCE: usize = 64;
/// How often that request looks whether they are.
const LOOK_EVERY: Duration = Duration::from_millis(1);

struct Gate {
    /// Bounded by the limits on what is in flight.
    waiting: Vec<Ask>,
    is_wanted: bool,
    is_empty: bool,
}

#[derive(Default)]
pub(crate) struct Gates {
    gates: RefCell<BTreeMap<PartitionId, Gate>>,
    wanted: RefCell<Vec<PartitionId>>,
    bell: RefCell<Option<Bell>>,
}

impl Gates {
    pub(crate) fn len(&self) -> usize {
        self.gates.borrow().len()
    }

    pub(crate) fn holds(&self, id: PartitionId) -> bool {
        self.gates.borrow().contains_key(&id)
    }

    pub(crate) fn defer(&self, partitions: Vec<Deferred>, bell: Bell) {
        self.bell.replace(Some(bell));
        let mut gates = self.gates.borrow_mut();
        for Deferred { partition, is_empty } in partitions {
            gates.entry(partition).or_insert(Gate {
                waiting: Vec::new(),
                is_wanted: false,
                is_empty,
            });
        }
    }

    /// Keeps `ask` if its partition is deferred. Notifications pass: they are repeated at the opening.
    pub(crate) fn pass(&self, id: PartitionId, ask: Ask) -> Option<Ask> {
        let mut gates = self.gates.borrow_mut();
        let is_notification = matches!(ask, Ask::Follow(_) | Ask::Policy(_));
        let Some(gate) = gates.get_mut(&id).filter(|_| !is_notification) else { return Some(ask) };
        gate.waiting.push(ask);
        self.want(id, gate);
        None
    }

    fn want(&self, id: PartitionId, gate: &mut Gate) {
        if !std::mem::replace(&mut gate.is_wanted, true) {
            self.wanted.borrow_mut().push(id);
            self.bell.borrow().iter().for_each(|ring| ring());
        }
    }

    /// The partitions that were asked for and are not yet admitted.
    pub(crate) fn wanted(&self) -> Vec<PartitionId> {
        let gates = self.gates.borrow();
        let mut wanted = self.wanted.borrow_mut();
        wanted.retain(|id| gates.get(id).is_some_and(|gate| gate.is_wanted));
        wanted.clone()
    }

    /// Ends the deferral, and returns what waited.
    pub(crate) fn remove(&self, id: PartitionId) -> Option<Vec<Ask>> {
        self.gates.borrow_mut().remove(&id).map(|gate| gate.waiting)
    }

    /// Refuses what waits for a partition that is closed before it was opened. False if it was not deferred.
    pub(crate) fn close(&self, id: PartitionId) -> bool {
        let Some(waiting) = self.remove(id) else { return false };
        waiting.into_iter().for_each(|ask| drop(ask.refuse(Unavailable::UnknownPartition(id))));
        true
    }

    /// The deferred partitions of `scope` that are known to be empty, or those that are not, in order.
    pub(crate) fn within(&self, scope: Scope, is_empty: bool) -> Vec<PartitionId> {
        let first = match scope {
            Scope::All => PartitionId::new(0, 0, 0),
            Scope::Stream(stream) => PartitionId::new(stream, 0, 0),
            Scope::Topic { stream, topic } => PartitionId::new(stream, topic, 0),
            Scope::Partition(id) => id,
        };
        let gates = self.gates.borrow();
        let meant = gates.range(first..).take_while(|(id, _)| scope.holds(**id));
        meant.filter(|(_, gate)| gate.is_empty == is_empty).map(|(id, _)| *id).collect()
    }
}

impl<P: Platform, L: Lend<BytesOf<P>>> State<P, L> {
    pub(crate) fn admit(self: &Rc<Self>, id: PartitionId) {
        self.gates.remove(id).into_iter().flatten().for_each(|ask| self.ask(id, ask));
    }

    /// Has `ids` opened, and waits until they are admitted or the shard ends.
    pub(crate) async fn await_admission(&self, ids: &[PartitionId]) {
        for ids in ids.chunks(WANTED_AT_ONCE) {
            for id in ids {
                if let Some(gate) = self.gates.gates.borrow_mut().get_mut(id) {
                    self.gates.want(*id, gate);
                }
            }
            let is_waiting = |id| self.gates.gates.borrow().get(id).is_some_and(|g| g.is_wanted);
            while ids.iter().any(is_waiting) && !self.is_ending() {
                self.platform().clock().sleep(LOOK_EVERY).await;
            }
        }
    }
}
