//! How often appends take a lock that shards share, on a fast device. The scheduler's own
//! tests cover reads, larger requests and saturated devices.

use corelog_io::counted;

use super::*;

const REQUESTS_PER_CLIENT: u64 = 48;

/// Returns the acquisitions per request with 2, 16 and 64 shards. Each shard makes
/// a request every few milliseconds. The first requests are not counted.
fn locks_per_request(request: impl AsyncFn(&Log) + Clone + 'static) -> [f64; 3] {
    [2, 16, 64].map(|count| {
        let sim = Rc::new(Sim::new(count));
        let devices = Devices::default();
        let shards: Vec<_> = (0..count)
            .map(|at| TestShard::with_devices(Rc::clone(&sim), &devices, at..at + 1))
            .collect();
        sim.disk().set_throughput(1_000_000, 6_000_000_000);
        for op in [IoOp::Read, IoOp::Write] {
            sim.disk().inject(Fault::delay(Duration::from_micros(100)).of(op).for_ever());
        }
        let requests = Rc::new(Cell::new(0));
        for shard in &shards {
            let log = shard.logs[0].clone();
            let request = request.clone();
            let clock = sim.clock().clone();
            let requests = Rc::clone(&requests);
            shard.spawn_request_loop(async move || {
                request(&log).await;
                requests.update(|requests| requests + 1);
                clock.sleep(Duration::from_millis(6)).await;
            });
        }
        let run_and_count_locks = |requests_per_client| {
            requests.set(0);
            while requests.get() < requests_per_client * count {
                shards[0].run_ms_and_measure_rates(5);
            }
            counted::counts().io_scheduler + counted::counts().others
        };
        let before = run_and_count_locks(36);
        (run_and_count_locks(REQUESTS_PER_CLIENT) - before) as f64 / requests.get() as f64
    })
}

#[test]
fn appends_rarely_take_a_shared_lock_with_any_number_of_shards() {
    for ack in [Ack::Appended, Ack::Written, Ack::Durable] {
        let bytes = batch(1, &[1_000]);
        let request = async move |log: &Log| match ack {
            Ack::Appended => _ = append(log, &bytes, ack),
            _ => _ = append_and_flush(log, &bytes, ack).await,
        };
        let locks = locks_per_request(request);
        assert!(locks.iter().all(|locks| *locks < 1.0 / 16.0), "{ack:?}: {locks:?}");
    }
}
