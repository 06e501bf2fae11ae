//! The actors of a process: producers, readers, consumers that store offsets, one operator per
//! partition, and a fault injector. Each is a task with its own random number generator.

mod consumer;
mod exact_trim;
mod fault_injector;
mod operator;
mod producer;
mod reader;

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;

use corelog_io::sim::Rng;
use corelog_io::{Platform, Spawn};

use crate::engine::Engine;
use crate::world::World;

pub(crate) use consumer::consumer_key;
pub(crate) use exact_trim::trim_exactly;
pub(crate) use fault_injector::{clear_faults, inject_recovery_faults};
pub(crate) use operator::{delete_segments, reopen};
pub(crate) use producer::{next_batch, record_append, record_append_outcome};
pub(crate) use reader::read_and_check_whole_log;

/// Counts the actors of a process that are still running.
#[derive(Clone, Default)]
pub(crate) struct ActorSet {
    running_count: Rc<Cell<usize>>,
}

impl ActorSet {
    /// Spawns all actors of a process.
    pub(crate) fn spawn_all(world: &Rc<World>, engine: &Rc<Engine>, rng: &mut Rng) -> Self {
        let actors = ActorSet::default();
        for partition in 0..world.partitions.len() {
            let params = world.params.partition(partition);
            for _ in 0..params.producers {
                let producer =
                    producer::produce(Rc::clone(world), partition, actors.clone(), rng.fork());
                actors.spawn(world, producer);
            }
            for _ in 0..params.readers {
                actors.spawn(world, reader::run_reader(Rc::clone(world), partition, rng.fork()));
            }
            for number in 0..params.consumers {
                let task_world = Rc::clone(world);
                actors.spawn(world, consumer::consume(task_world, partition, number, rng.fork()));
            }
            let task_world = Rc::clone(world);
            let engine = Rc::clone(engine);
            actors.spawn(world, operator::run_operator(task_world, engine, partition, rng.fork()));
        }
        actors.spawn(world, fault_injector::inject_faults(Rc::clone(world), rng.fork()));
        actors
    }

    /// Spawns a task that the process waits for when it winds down.
    pub(crate) fn spawn(&self, world: &World, actor: impl Future<Output = ()> + 'static) {
        self.running_count.set(self.running_count.get() + 1);
        let running = Rc::clone(&self.running_count);
        world.platform().spawn().spawn(async move {
            actor.await;
            running.set(running.get() - 1);
        });
    }

    /// Returns the number of actors that have not finished.
    pub(crate) fn running_count(&self) -> usize {
        self.running_count.get()
    }
}
