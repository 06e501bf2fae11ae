//! Simulates one partition for a day, with a low append rate, retention, clock steps and long
//! polls. Checks that resource use does not grow and that timers stay accurate. Takes a few
//! seconds.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use corelog_format::{BatchBuilder, Message};
use corelog_io::sim::{Rng, Sim};
use corelog_io::{Clock, Platform, Spawn};
use corelog_shard::{
    Client, ClientLimits, CopyOut, PartitionId, Shard, ShardLimits, Shards, TopicSettings,
};
use corelog_storage::{Ack, From, Location, LogConfig, PollQuery, Retention, SharedLimits};

const HOURS: u64 = 24;
const HOUR: Duration = Duration::from_secs(3600);
/// How long messages are kept.
const MESSAGE_EXPIRY: Duration = Duration::from_secs(20 * 60);
/// A retention pass begins this long after the previous pass ends (`shard/retention`).
const RETENTION_INTERVAL: Duration = Duration::from_millis(900);
/// The delay that the simulated disk and a busy thread may add to any duration.
const TIMING_TOLERANCE: Duration = Duration::from_millis(60);
const FLUSH_AFTER: Duration = Duration::from_millis(250);
const POLL_MAX_WAIT: Duration = Duration::from_secs(7);
const ID: PartitionId = PartitionId::new(1, 2, 3);
const DIR: &str = "/day/1/2/3";

/// The state that the actors share.
struct DayFixture {
    sim: Sim,
    shards: Shards,
    client: Client,
    actors_should_stop: Cell<bool>,
    /// The acknowledged timestamp of each single-message batch, indexed by offset.
    timestamps_by_offset: RefCell<Vec<u64>>,
    /// The highest time that the wall clock has shown.
    highest_clock_us: Cell<u64>,
    timed_out_polls: Cell<u64>,
    served_polls: Cell<u64>,
    flush_timer_checks: Cell<u64>,
}

#[test]
fn resource_use_stays_bounded_over_a_simulated_day() {
    let sim = Sim::new(24);
    let (shards, endpoints) = Shards::new(1, &ShardLimits::default());
    let endpoint = endpoints.into_iter().next().expect("one shard has one endpoint");
    let limits = SharedLimits { cache_bytes: 1 << 20, open_files: 4, ..SharedLimits::default() };
    let shard = Shard::new(endpoint, sim.platform().clone(), CopyOut, limits);
    sim.platform().spawn().spawn(shard.run());
    let client = shards.client(&ClientLimits::default());
    let day = Rc::new(DayFixture {
        sim,
        shards,
        client,
        actors_should_stop: Cell::default(),
        timestamps_by_offset: RefCell::default(),
        highest_clock_us: Cell::default(),
        timed_out_polls: Cell::default(),
        served_polls: Cell::default(),
        flush_timer_checks: Cell::default(),
    });
    day.sim.run(run_day(&day));
    assert_eq!(day.sim.disk().open_files(), 0, "closed");
}

async fn run_day(day: &Rc<DayFixture>) {
    let config =
        LogConfig { segment_bytes: 1 << 20, flush_after: FLUSH_AFTER, ..LogConfig::default() };
    let location =
        Location { root: PathBuf::from("/"), dir: DIR.into(), partition_id: 3, incarnation: 1 };
    day.shards.open(ID, location, config).await.unwrap();
    let retention = Retention { expiry: Some(MESSAGE_EXPIRY), sealed_bytes: None };
    day.shards
        .set_topic_settings(ID, TopicSettings { retention, ..TopicSettings::default() })
        .unwrap();
    let actors = Rc::new(());
    let spawn = day.sim.platform().spawn().harness();
    spawn.spawn(count_actor_while_running(&actors, produce(Rc::clone(day))));
    for number in 0..3 {
        spawn.spawn(count_actor_while_running(&actors, consume(Rc::clone(day), number)));
    }
    let mut rng = Rng::new(5);
    let mut baseline = ResourceBaseline::default();
    let mut clock_shift = 0;
    for hour in 0..HOURS {
        // Step the clock forward by up to 20 minutes, and back again an hour later. The first two
        // hours are the baseline and have no steps.
        if hour > 1 {
            let by = if clock_shift > 0 {
                -clock_shift
            } else {
                rng.below(MESSAGE_EXPIRY.as_micros() as u64) as i64
            };
            day.sim.clock().step(by);
            clock_shift += by;
        }
        for _ in 0..12 {
            sleep(day, HOUR / 12).await;
            check_retention(day).await;
            baseline.record_baseline_or_check_growth(day, hour).await;
        }
    }
    day.actors_should_stop.set(true);
    while Rc::strong_count(&actors) > 1 {
        sleep(day, POLL_MAX_WAIT).await;
    }
    let report = day.shards.close_all(0).await.unwrap();
    assert_eq!((report.closed, report.failed.len()), (1, 0));
    let all = day.timestamps_by_offset.borrow().len();
    let timer_checks = day.flush_timer_checks.get();
    assert!(all > 10_000 && timer_checks > 50, "{all} batches, {timer_checks} flush timer checks");
    let timed_out = day.timed_out_polls.get();
    let woken = day.served_polls.get();
    assert!(timed_out > 1_000 && woken > 10_000, "{timed_out} polls timed out, {woken} served");
}

/// Wraps `actor` so that it holds a reference to `actors` until it ends.
fn count_actor_while_running(
    actors: &Rc<()>,
    actor: impl Future<Output = ()> + 'static,
) -> impl Future<Output = ()> + 'static {
    let here = Rc::clone(actors);
    async move {
        actor.await;
        drop(here);
    }
}

async fn sleep(day: &DayFixture, time: Duration) {
    day.sim.clock().sleep(time).await;
    day.highest_clock_us.set(day.highest_clock_us.get().max(day.sim.clock().now_us()));
}

fn batch(number: u64) -> Bytes {
    let mut rng = Rng::new(number);
    let len = rng.between(1_000, 9_000) as usize;
    let mut payload = number.to_le_bytes().to_vec();
    payload.resize(len, number as u8);
    let mut builder = BatchBuilder::new();
    builder.push(Message::new(&payload).id(number.into())).unwrap();
    builder.finish().unwrap().into()
}

/// Appends one message every few seconds, with an occasional longer pause.
async fn produce(day: Rc<DayFixture>) {
    let mut rng = Rng::new(1);
    for number in 0.. {
        if day.actors_should_stop.get() {
            return;
        }
        let pause = match rng.below(40) {
            0 => Duration::from_secs(rng.between(8, 60)),
            _ => Duration::from_millis(rng.between(100, 9_000)),
        };
        sleep(&day, pause).await;
        let ack = [Ack::Appended, Ack::Written, Ack::Durable][rng.index(3)];
        let appended = day.client.append(ID, batch(number), ack).await.unwrap();
        assert_eq!(appended.base_offset, number, "offsets are dense");
        let before = day.timestamps_by_offset.borrow().last().copied().unwrap_or(0);
        assert!(appended.base_timestamp > before, "time went back: {appended:?} after {before}");
        day.timestamps_by_offset.borrow_mut().push(appended.base_timestamp);
        if ack == Ack::Appended && rng.below(20) == 0 {
            // The flush timer must write the batch in time, although no request waits for it.
            sleep(&day, FLUSH_AFTER + TIMING_TOLERANCE).await;
            let marks = day.client.watermarks(ID).await.unwrap();
            assert!(marks.written() > number, "{marks:?}: {number} is still in memory");
            day.flush_timer_checks.set(day.flush_timer_checks.get() + 1);
        }
    }
}

/// Long-polls for each next message, and checks how long each poll waits.
async fn consume(day: Rc<DayFixture>, number: u64) {
    let mut next = 0;
    while !day.actors_should_stop.get() {
        let begun = day.sim.clock().elapsed();
        let query = PollQuery::new(From::Offset(next), u32::MAX, 64 << 10);
        let query = PollQuery { max_wait: POLL_MAX_WAIT + Duration::from_millis(number), ..query };
        let records = day.client.poll(ID, query).await.unwrap();
        let took = day.sim.clock().elapsed() - begun;
        if records.is_empty() {
            let wait = query.max_wait;
            assert!(
                (wait..wait + TIMING_TOLERANCE).contains(&took),
                "waited {took:?} instead of {wait:?}"
            );
            day.timed_out_polls.set(day.timed_out_polls.get() + 1);
            continue;
        }
        assert!(took < POLL_MAX_WAIT + TIMING_TOLERANCE, "served after {took:?}");
        // The consumer keeps up, so retention deletes no message before it is read.
        assert_eq!(records.first_offset(), Some(next), "without a gap");
        next = records.next_offset();
        day.served_polls.set(day.served_polls.get() + 1);
    }
}

/// Returns the first offsets of the segments on disk.
fn segment_first_offsets(day: &DayFixture) -> Vec<u64> {
    let files = day.sim.disk().files();
    let names = files.iter().filter_map(|path| path.file_name()?.to_str());
    names.filter_map(|name| name.strip_suffix(".log")?.parse().ok()).collect()
}

/// Checks that retention has deleted exactly the expired segments, and that the log starts at its
/// oldest file.
async fn check_retention(day: &DayFixture) {
    // Wait until a full retention pass has run since the last clock step.
    sleep(day, 2 * RETENTION_INTERVAL + TIMING_TOLERANCE).await;
    let now = day.sim.clock().now_us();
    let segments = segment_first_offsets(day);
    check_segment_expiry(day, &segments, now);
    let start = day.client.watermarks(ID).await.unwrap().start();
    assert_eq!(start, segments[0], "the log begins with its oldest file");
}

/// Checks that no sealed segment is overdue for deletion, and that the last deleted segment had
/// expired.
fn check_segment_expiry(day: &DayFixture, segments: &[u64], now: u64) {
    let expiry = MESSAGE_EXPIRY.as_micros() as u64;
    let passes_ago = now - (2 * RETENTION_INTERVAL + TIMING_TOLERANCE).as_micros() as u64;
    let timestamps = day.timestamps_by_offset.borrow();
    for pair in segments.windows(2) {
        // A segment ends where the next begins.
        let last = timestamps[pair[1] as usize - 1];
        assert!(last + expiry > passes_ago, "{pair:?} is {} us old", now.saturating_sub(last));
    }
    if let Some(gone) = segments[0].checked_sub(1) {
        let last = timestamps[gone as usize];
        assert!(last + expiry <= day.highest_clock_us.get(), "{gone} was deleted too early");
    }
}

/// The peak resource use of the first two hours, against which later hours are checked.
#[derive(Default)]
struct ResourceBaseline {
    tasks: usize,
    open_files: usize,
    disk_bytes: u64,
}

impl ResourceBaseline {
    async fn record_baseline_or_check_growth(&mut self, day: &DayFixture, hour: u64) {
        let stats = day.shards.stats(0).await.unwrap();
        let disk = day.sim.disk();
        assert!(stats.cached_bytes <= 1 << 20, "the cache holds {}", stats.cached_bytes);
        assert!(stats.open_handles <= 4, "{} handles for reading", stats.open_handles);
        assert!(stats.polls_in_flight <= 3 && stats.appends_in_flight <= 1, "{stats:?}");
        // The limit covers the tail buffer, one write and the cache.
        let used = disk.buffers().used() + disk.read_bytes_held();
        assert!(used <= 2 << 20, "{used} bytes of buffers");
        let files = disk.open_files() - stats.open_handles;
        if hour < 2 {
            self.tasks = self.tasks.max(stats.tasks);
            self.open_files = self.open_files.max(files);
            self.disk_bytes = self.disk_bytes.max(disk.used());
            return;
        }
        assert!(stats.tasks <= self.tasks, "{} tasks after {hour} hours", stats.tasks);
        assert!(files <= self.open_files, "{files} open files after {hour} hours");
        // Allow twice the baseline: setting the clock back delays expiry by up to `MESSAGE_EXPIRY`,
        // so up to twice as many messages are retained.
        let most = 2 * self.disk_bytes + (2 << 20);
        assert!(disk.used() <= most, "{} bytes after {hour} hours, {most} at most", disk.used());
    }
}
