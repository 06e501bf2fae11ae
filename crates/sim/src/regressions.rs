//! Scripted runs that `tests/sim` calls. As unit tests they would compile all of storage a second time.

use corelog_io::IoOp;
use corelog_io::sim::{Fault, Rng};
use corelog_storage::{Ack, LogConfig, Retention, SEGMENT_BYTES_MIN};

use crate::actors::settle;
use crate::batches::{ProducerBatch, Sizes};
use crate::idle::front;
use crate::mischief;
use crate::opening::Engine;
use crate::oracle::Crash;
use crate::params::{Params, Way, Wrongs};
use crate::world::World;

/// Panics if the oracle rejects a crash during the retention pass that ends a run.
pub fn a_crash_may_interrupt_the_final_retention_pass() {
    let rng = &mut Rng::new(1);
    let mut params =
        Params { pool_bytes: 64 << 20, wrongs: Wrongs::default(), ..Params::draw(rng) };
    let part = &mut params.partitions[0];
    part.way = Way::Direct;
    part.config = LogConfig { segment_bytes: SEGMENT_BYTES_MIN, ..LogConfig::default() };
    part.retention = Retention { expiry: None, sealed_bytes: Some(1) };
    let (setup, world) = (params.setup(rng), World::new(1, params, 0));
    let (sim, oracle) = (&world.sim, &world.parts[0].oracle);
    let open = || sim.run(async { Engine::start(&world, setup).open(&world, 0).await.unwrap() });
    open();
    while mischief::segments(&world, 0).len() < 4 {
        let sizes = Sizes { messages: 1, bytes: 10_000, giant_in: 1 };
        let batch = ProducerBatch::draw(oracle.borrow().next_number() as u64, sizes, rng);
        let (bytes, call) = (batch.bytes.clone(), oracle.borrow_mut().called(batch, Ack::Durable));
        let outcome = sim.run(async { world.door(0).unwrap().append(bytes, Ack::Durable).await });
        settle(&world, 0, call, outcome);
        assert_eq!(world.take_failure(), None);
    }
    sim.disk().inject(Fault::halt().of(IoOp::Remove).on(".log"));
    assert!(sim.run_until_halt(1 << 24, front(&world, 0)).is_none());
    sim.disk().process_kill(1);
    oracle.borrow_mut().crashed(Crash::Kill);
    open();
    assert_eq!(world.take_failure(), None);
    assert!(oracle.borrow().start() > 0, "the pass has moved the start");
}
