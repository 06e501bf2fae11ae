//! An executor of our own: see `ring`.

use std::future::Future;
use std::mem;

use super::affinity;
use super::life::{Executor, Seat};
use super::placement::Place;
use super::spawn::RealSpawn;
use crate::choice::Runtime;
use crate::fs::handle::Adopter;
use crate::memory::memlock;
use crate::memory::pages::{PoolPages, SmallBecause};
use crate::ring;
use crate::start_error::StartError;

/// A shard's executor of the ring or epoll runtime.
pub(crate) struct Ring {
    executor: ring::Executor,
}

impl Executor for Ring {
    fn make(seat: &mut Seat) -> Result<Ring, StartError> {
        if let Place::Pinned(cpu) = seat.place
            && affinity::pin_to(cpu).is_err()
        {
            // The CPU may have gone; the shard runs unpinned then.
            seat.place = Place::Anywhere;
        }
        let options = ring::Options {
            pool: seat.options.io_memory,
            lockable: memlock::share(seat.options.io_memory, seat.options.shards),
            huge_pages: seat.options.huge_pages,
            prefault: seat.options.prefault,
            polling: seat.options.polling,
            io_threads: (seat.options.runtime == Runtime::Epoll)
                .then(|| affinity::set_of(&seat.allowed)),
            ..ring::Options::default()
        };
        let executor = ring::Executor::new(options).map_err(StartError::Executor)?;
        Ok(Ring { executor })
    }

    fn pages(&self) -> PoolPages {
        match self.executor.unregistered() {
            Some(_) => PoolPages::Small(SmallBecause::NotRegistered),
            None => self.executor.pages(),
        }
    }

    fn adopter(&mut self) -> Adopter {
        Adopter::Ring
    }

    fn run<T>(&self, main: impl Future<Output = T>) -> T {
        self.executor.run(main)
    }

    fn leave(self, _adopter: Option<Adopter>, tasks: Option<&RealSpawn>) {
        if let Some(tasks) = tasks {
            tasks.end();
        }
        // Its tasks are dropped with it, whatever they wait for.
        drop(self.executor);
    }

    fn lose(self) {
        mem::forget(self.executor);
    }
}
