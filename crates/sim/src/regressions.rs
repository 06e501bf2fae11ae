//! Scripted runs that `tests/sim` calls. As unit tests they would compile all of storage a second time.

use std::rc::Rc;

use corelog_io::IoOp;
use corelog_io::sim::{Fault, Rng, errno};
use corelog_storage::{Ack, LogConfig, Retention, SEGMENT_BYTES_MIN};

use crate::actors::{delete, key, settle};
use crate::batches::{ProducerBatch, Sizes};
use crate::idle::front;
use crate::mischief;
use crate::opening::Engine;
use crate::oracle::{Crash, Value};
use crate::params::{Params, Way, Wrongs};
use crate::stored::Told;
use crate::world::World;

/// A world whose first partition has three sealed segments, and the function that opens it again.
fn with_segments() -> (Rc<World>, impl Fn(&Rc<World>)) {
    let rng = &mut Rng::new(1);
    let mut params =
        Params { pool_bytes: 64 << 20, wrongs: Wrongs::default(), ..Params::draw(rng) };
    let part = &mut params.partitions[0];
    part.way = Way::Direct;
    part.config = LogConfig { segment_bytes: SEGMENT_BYTES_MIN, ..LogConfig::default() };
    part.retention = Retention { expiry: None, sealed_bytes: Some(1) };
    let (setup, world) = (params.setup(rng), World::new(1, params, 0));
    let (sim, oracle) = (&world.sim, &world.parts[0].oracle);
    let open = move |world: &Rc<World>| {
        world.sim.run(async { Engine::start(world, setup).open(world, 0).await.unwrap() });
    };
    open(&world);
    while mischief::segments(&world, 0).len() < 4 {
        let sizes = Sizes { messages: 1, bytes: 10_000, giant_in: 1 };
        let batch = ProducerBatch::draw(oracle.borrow().next_number() as u64, sizes, rng);
        let (bytes, call) = (batch.bytes.clone(), oracle.borrow_mut().called(batch, Ack::Durable));
        let outcome = sim.run(async { world.door(0).unwrap().append(bytes, Ack::Durable).await });
        settle(&world, 0, call, outcome);
        assert_eq!(world.take_failure(), None);
    }
    (world, open)
}

/// Panics if the oracle rejects a crash during the retention pass that ends a run.
pub fn a_crash_may_interrupt_the_final_retention_pass() {
    let (world, open) = with_segments();
    let (sim, oracle) = (&world.sim, &world.parts[0].oracle);
    sim.disk().inject(Fault::halt().of(IoOp::Remove).on(".log"));
    assert!(sim.run_until_halt(1 << 24, front(&world, 0)).is_none());
    sim.disk().process_kill(1);
    oracle.borrow_mut().crashed(Crash::Kill);
    open(&world);
    assert_eq!(world.take_failure(), None);
    assert!(oracle.borrow().start() > 0, "the pass has moved the start");
}

/// Panics if the oracle checks the start of a failed deletion against an offset that was stored later.
pub fn a_deletion_that_leaves_files_has_moved_the_start() {
    let (world, who) = (with_segments().0, key(0));
    let oracle = &world.parts[0].oracle;
    world.sim.disk().inject(Fault::fail(errno::EIO).of(IoOp::Remove).on(".log"));
    world.allowed.borrow_mut().inject(IoOp::Remove, errno::EIO);
    world.sim.run(async {
        delete(&world, 0, || u32::MAX).await;
        let attempt = oracle.borrow_mut().offset_called(who, Value::At(0), 0);
        let stored = world.door(0).unwrap().store(who, Some(0), Ack::Durable).await;
        assert!(matches!(stored, Told::Ok(())), "{stored:?}");
        oracle.borrow_mut().offset_stored(who, attempt, true);
        delete(&world, 0, || u32::MAX).await;
    });
    assert_eq!(world.take_failure(), None);
    assert!(oracle.borrow().start() > 1, "the first deletion has passed the consumer's offset");
}
