//! Shards that run requests without data on a modelled device, in virtual time.

use corelog_io::counted;
use corelog_io::sim::{Sim, SimPlatform};

use super::*;
use crate::SharedLimits;

/// A device that serves its requests in order.
#[derive(Clone, Copy, Debug)]
struct Speed {
    requests_per_second: u64,
    megabytes_per_second: u64,
}

const FAST: Speed = Speed { requests_per_second: 1_000_000, megabytes_per_second: 6_000 };
const MEDIUM: Speed = Speed { requests_per_second: 40_000, megabytes_per_second: 1_000 };
const SLOW: Speed = Speed { requests_per_second: 3_000, megabytes_per_second: 125 };
/// The latency that the device adds to each request's time in its queue.
const LATENCY_US: u64 = 100;

/// The load of one shard: `depth` clients, each of which pauses between its requests.
#[derive(Clone, Copy, Debug)]
struct Load {
    class: IoClass,
    kind: IoKind,
    bytes: usize,
    depth: usize,
    pause_us: u64,
}

const WRITE: Load =
    Load { class: IoClass::Awaited, kind: IoKind::Write, bytes: 4096, depth: 1, pause_us: 0 };
const READ: Load = Load { class: IoClass::Poll, kind: IoKind::Read, ..WRITE };

#[derive(Default)]
struct Observed {
    requests: Cell<u64>,
    latency_us_max: Cell<u64>,
}

struct Machine {
    sim: Sim,
    shards: Vec<Shared<SimPlatform>>,
    speed: Rc<Cell<Speed>>,
    busy_until_us: Rc<Cell<u64>>,
}

impl Machine {
    fn new(shards: usize, speed: Speed) -> Machine {
        let sim = Sim::new(1);
        let devices = Devices::default();
        let shard = |_| {
            Shared::with_devices(sim.platform().clone(), SharedLimits::default(), devices.clone())
        };
        let shards = (0..shards).map(shard).collect();
        Machine { sim, shards, speed: Rc::new(Cell::new(speed)), busy_until_us: Rc::default() }
    }

    fn start(&self, shard: usize, load: Load) -> Rc<Observed> {
        let observed = Rc::<Observed>::default();
        for _ in 0..load.depth {
            let shared = self.shards[shard].clone();
            let observed = Rc::clone(&observed);
            let speed = Rc::clone(&self.speed);
            let busy_until_us = Rc::clone(&self.busy_until_us);
            let first_pause_us = load.pause_us * shard as u64 / self.shards.len() as u64;
            self.sim.platform().spawn().spawn(async move {
                let sleep = |us| shared.platform().clock().sleep(Duration::from_micros(us));
                sleep(first_pause_us).await;
                loop {
                    let began_us = shared.monotonic_us();
                    let io = async || {
                        let speed = speed.get();
                        let now_us = shared.monotonic_us();
                        let service_us = (load.bytes as u64 / speed.megabytes_per_second)
                            .max(1_000_000 / speed.requests_per_second);
                        busy_until_us.update(|until_us| until_us.max(now_us) + service_us);
                        sleep(busy_until_us.get() - now_us + LATENCY_US).await;
                    };
                    let request =
                        IoRequest { class: load.class, kind: load.kind, bytes: load.bytes };
                    shared.run_scheduled_io(request, io).await;
                    observed.requests.update(|requests| requests + 1);
                    observed.latency_us_max.update(|us| us.max(shared.monotonic_us() - began_us));
                    if load.pause_us > 0 {
                        sleep(load.pause_us).await;
                    }
                }
            });
        }
        observed
    }

    fn start_on_all_shards(&self, load: Load) -> Vec<Rc<Observed>> {
        (0..self.shards.len()).map(|shard| self.start(shard, load)).collect()
    }

    fn run_ms(&self, millis: u64) {
        self.sim.run(async { self.sim.clock().sleep(Duration::from_millis(millis)).await });
        assert!(self.sim.take_panics().is_empty());
    }

    /// Runs for `millis`, and returns the number of requests of each of `loads` in that time.
    fn count_requests(&self, loads: &[Rc<Observed>], millis: u64) -> Vec<u64> {
        loads.iter().for_each(|load| load.requests.set(0));
        self.run_ms(millis);
        loads.iter().map(|load| load.requests.get()).collect()
    }
}

/// Returns the acquisitions of shared locks per request, with 2, 16 and 64 shards under `load`.
fn locks_per_request(speed: Speed, load: Load, millis: u64) -> [f64; 3] {
    [2, 16, 64].map(|shards| {
        let machine = Machine::new(shards, speed);
        let loads = machine.start_on_all_shards(load);
        machine.run_ms(millis);
        let locks = || counted::counts().io_scheduler + counted::counts().others;
        let before = locks();
        let requests: u64 = machine.count_requests(&loads, millis).iter().sum();
        (locks() - before) as f64 / requests as f64
    })
}

#[test]
fn steady_loads_rarely_take_the_lock_with_any_number_of_shards() {
    for (speed, load, millis) in [
        (FAST, Load { pause_us: 5_000, ..WRITE }, 500),
        (FAST, Load { depth: 16, pause_us: 50_000, ..READ }, 500),
        (FAST, Load { bytes: 1 << 20, pause_us: 30_000, ..WRITE }, 3_000),
        (MEDIUM, Load { depth: 32, ..READ }, 450),
        (SLOW, Load { pause_us: 50_000, ..WRITE }, 4_000),
    ] {
        let locks = locks_per_request(speed, load, millis);
        assert!(locks.iter().all(|locks| *locks < 1.0 / 32.0), "{speed:?}, {load:?}: {locks:?}");
    }
}

#[test]
fn on_a_saturated_slow_device_a_request_takes_the_lock_a_few_times() {
    for load in [Load { depth: 8, ..WRITE }, Load { bytes: 500_000, depth: 2, ..WRITE }] {
        let locks = locks_per_request(SLOW, load, 1_000);
        assert!(locks.iter().all(|locks| *locks < 4.5), "{load:?}: {locks:?}");
    }
}

#[test]
fn allowances_keep_the_queue_short_and_share_a_saturated_device_by_weight() {
    let machine = Machine::new(16, MEDIUM);
    let load = |shard| match shard < 8 {
        true => Load { depth: 128 + 16 * shard, ..READ },
        false => Load { class: IoClass::ReadAhead, kind: IoKind::Read, depth: 128, ..READ },
    };
    let loads: Vec<_> = (0..16).map(|shard| machine.start(shard, load(shard))).collect();
    machine.run_ms(600);
    let small_write = machine.start(0, WRITE);
    let locks = counted::counts().io_scheduler;
    let requests = machine.count_requests(&loads, 400);
    let total: u64 = requests.iter().sum();
    assert!(total >= MEDIUM.requests_per_second * 39 / 100, "{requests:?}");
    assert!(counted::counts().io_scheduler - locks < total / 16);
    let latency_us = small_write.latency_us_max.get();
    assert!(small_write.requests.get() > 0 && latency_us <= 20_000, "{latency_us}");
    // Shard 0 limits its reads for the sake of its writes.
    for (shard, requests) in requests.iter().enumerate().skip(1) {
        let share = requests * 24 * 100 / total / if shard < 8 { 2 } else { 1 };
        assert!((90..=115).contains(&share), "shard {shard} has {share} % of its share");
    }
}

#[test]
fn allowances_end_when_the_device_slows_down_and_return_when_it_recovers() {
    let machine = Machine::new(64, MEDIUM);
    let loads = machine.start_on_all_shards(Load { depth: 4, pause_us: 20_000, ..WRITE });
    let locks_per_100_requests = || {
        let before = counted::counts().io_scheduler;
        let requests: u64 = machine.count_requests(&loads, 400).iter().sum();
        (counted::counts().io_scheduler - before) * 100 / requests
    };
    for _ in 0..2 {
        machine.speed.set(MEDIUM);
        machine.run_ms(600);
        let locks = locks_per_100_requests();
        assert!(locks < 6, "{locks}");
        machine.speed.set(SLOW);
        machine.run_ms(500);
        for _ in 0..20 {
            machine.run_ms(10);
            let now_us = machine.shards[0].monotonic_us();
            let queue_us = machine.busy_until_us.get().saturating_sub(now_us);
            assert!((1..=20_000).contains(&queue_us), "{queue_us}");
        }
    }
}

#[test]
fn hung_requests_that_fill_an_allowance_stop_counting() {
    let machine = Machine::new(2, MEDIUM);
    let loads = machine.start_on_all_shards(Load { depth: 32, bytes: 128 << 10, ..WRITE });
    machine.run_ms(600);
    for _ in 0..5 {
        let shared = machine.shards[0].clone();
        machine.sim.platform().spawn().spawn(async move {
            let request = IoRequest { class: WRITE.class, kind: WRITE.kind, bytes: 1 << 20 };
            shared.run_scheduled_io(request, std::future::pending::<()>).await;
        });
    }
    machine.run_ms(1_000);
    let requests = machine.count_requests(&loads, 300);
    assert!(requests[0] * 10 >= requests[1] * 9, "{requests:?}");
}

#[test]
fn a_burst_after_a_light_load_does_not_inflate_the_estimate() {
    let machine = Machine::new(16, SLOW);
    machine.start_on_all_shards(Load { pause_us: 30_000, ..WRITE });
    machine.run_ms(3_500);
    machine.start_on_all_shards(Load { depth: 8, ..WRITE });
    for _ in 0..40 {
        machine.run_ms(10);
        let estimate = machine.shards[0].scheduler.queue.borrow().lease.estimate;
        assert!(estimate.in_flight_cost_budget <= estimate::IN_FLIGHT_BUDGET_INITIAL);
    }
    let rate = 16.0 * machine.shards[0].device_capacity_per_shard().requests_per_second.unwrap();
    assert!((2_500.0..3_200.0).contains(&rate), "{rate}");
}
