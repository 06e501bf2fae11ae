//! An executor of glommio's: made, run, and left in the one order that is safe.

use std::future::Future;
use std::io;
use std::mem;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use corelog_io::Spawn;
use glommio::io::{DmaFile, OpenOptions};
use glommio::{CpuSet, LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};

use super::buffers::{self, Installed};
use super::error::os_error;
use super::interrupt;
use super::timers::Timers;
use super::watch::Heart;
use crate::executor::life::{Executor, Seat};
use crate::executor::placement::Place;
use crate::executor::spawn::RealSpawn;
use crate::fs::handle::Adopter;
use crate::memory::pages::PoolPages;
use crate::start_error::StartError;

/// A task queue runs this long before the executor turns to I/O (stock: 100 ms, and a read waits
/// for two of them behind a busy task).
const PREEMPT_EVERY: Duration = Duration::from_micros(200);

/// A shard's glommio executor. The fields must be dropped in this order.
pub(crate) struct Glommio {
    /// None once the shard's files are made from it.
    template: Option<DmaFile>,
    pool: Installed,
    executor: LocalExecutor,
    timers: Rc<Timers>,
    pages: PoolPages,
    heart: Arc<Heart>,
}

impl Executor for Glommio {
    /// Builds the executor, locates its pool before any I/O, and opens the template file, which
    /// primes glommio's probe of the device.
    fn make(seat: &mut Seat) -> Result<Glommio, StartError> {
        let executor = placement(seat).and_then(|placement| build(seat, placement)).or_else(|_| {
            // Topology files may be missing in a container; the shard runs unpinned then.
            seat.place = Place::Anywhere;
            build(seat, Placement::Unbound)
        });
        let executor = executor.map_err(StartError::Executor)?;
        let (options, heart) = (&seat.options, Arc::clone(&seat.heart));
        heart.enter(&interrupt::this_thread());
        let opened = executor.run(async {
            let (pool, pages) =
                buffers::install(options.io_memory, options.huge_pages, options.prefault);
            let timers = Timers::start(Arc::clone(&heart))?;
            let template = OpenOptions::new().read(true).write(true).dma_open(&seat.template).await;
            Ok((template.map_err(os_error::<()>)?, pool, timers, pages))
        });
        let (template, pool, timers, pages) = opened.map_err(|error| {
            heart.leave();
            StartError::Executor(error)
        })?;
        Ok(Glommio { template: Some(template), pool, executor, timers, pages, heart })
    }

    fn pages(&self) -> PoolPages {
        self.pages
    }

    fn adopter(&mut self) -> Adopter {
        Adopter::Glommio(self.template.take().expect("asked for once"))
    }

    fn run<T>(&self, main: impl Future<Output = T>) -> T {
        self.executor.run(main)
    }

    /// The executor is dropped before the timers that its rings read from.
    ///
    /// glommio leaks a task that still waits when its executor is dropped, with all that it holds: a
    /// buffer, and so the whole pool, or a partition, and so the shard.
    fn leave(self, adopter: Option<Adopter>, tasks: Option<&RealSpawn>) {
        let Glommio { pool, executor, timers, heart, .. } = self;
        executor.run(async {
            if let Some(tasks) = tasks {
                tasks.end();
                timers.wake_all();
                tasks.yield_now().await;
            }
            close(adopter).await;
            timers.stop().await;
        });
        heart.leave();
        drop(pool);
        drop(executor);
    }

    fn lose(self) {
        self.heart.forget();
        mem::forget(self);
    }
}

fn placement(seat: &Seat) -> io::Result<Placement> {
    Ok(match seat.place {
        Place::Pinned(cpu) => Placement::Fixed(cpu),
        // An unbound executor never spins.
        Place::Anywhere if !seat.options.polling.spin.is_zero() => {
            let online = CpuSet::online().map_err(os_error)?;
            Placement::Fenced(online.filter(|location| seat.allowed.contains(&location.cpu)))
        }
        Place::Anywhere => Placement::Unbound,
    })
}

fn build(seat: &Seat, placement: Placement) -> io::Result<LocalExecutor> {
    LocalExecutorBuilder::new(placement)
        .name("corelog")
        .io_memory(seat.options.io_memory)
        .preempt_timer(PREEMPT_EVERY)
        .spin_before_park(seat.options.polling.spin)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
        .make()
        .map_err(os_error)
}

/// Closes the template file. Dropping it leaves that to the executor, which may end first: then the
/// file stays open as long as the process, and its file system cannot be unmounted.
async fn close(adopter: Option<Adopter>) {
    if let Some(Adopter::Glommio(template)) = adopter {
        // It has no name and nothing in it; nobody can use the error.
        let _ = template.close().await;
    }
}
