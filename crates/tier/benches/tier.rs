//! Compares tiered storage with plain `object_store` on the same S3 server. Run it with
//! `scripts/test-s3.sh cargo bench -p corelog-tier`.
//!
//! One shard has ten segments of 128 MiB with batches of 256 KiB, and polls ask for 1 MiB. The
//! baseline uploads from memory and discards what it reads. Rounds alternate between the two.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog::internal::TierStats;
use corelog::machine::Runtime;
use corelog::tier::Tier;
use corelog::{Ack, BatchBuilder, Bytes, Client, Engine, Message, PartitionId, Poll, TopicConfig};
use corelog_tier::Store;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3Builder;
use object_store::{ObjectStore, ObjectStoreExt};

#[global_allocator]
static ALLOCATOR: corelog::machine::HugePageAlloc = corelog::machine::HugePageAlloc;

const PARTITION: PartitionId = PartitionId::new(0, 0, 0);
const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "testtest")];
const SEGMENT_BYTES: u64 = 128 << 20;
const SEGMENTS: u64 = 10;
/// The number of messages per batch, chosen so that a batch has exactly 256 KiB.
const MESSAGES_PER_BATCH: u64 = 248;
const BATCH_BYTES: u64 = 256 << 10;
const BATCHES: u64 = SEGMENTS * SEGMENT_BYTES / BATCH_BYTES;
const TOTAL_MEGABYTES: f64 = (SEGMENTS * SEGMENT_BYTES) as f64 / 1e6;
const ROUNDS: usize = 5;

fn main() {
    let Ok(endpoint) = std::env::var("CORELOG_TEST_S3") else {
        return eprintln!("no S3 server: run scripts/test-s3.sh cargo bench -p corelog-tier");
    };
    let wanted = |name: &str| {
        std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).all(|arg| arg == name)
    };
    let bench = Bench {
        s3_endpoint: endpoint,
        random_bytes: std::iter::repeat_with(|| fastrand::u8(..)).take(8 << 20).collect(),
    };
    if wanted("memory") {
        bench.measure_memory();
    }
    if wanted("speed") {
        let rounds: Vec<[f64; 3]> = (0..ROUNDS)
            .map(|round| bench.measure_throughput_relative_to_raw_store(round % 2 == 0))
            .collect();
        for (at, name) in
            ["upload / plain", "read / streamed", "read / in ranges"].into_iter().enumerate()
        {
            print_median_and_range(name, rounds.iter().map(|round| round[at]).collect());
        }
    }
    if wanted("hang") {
        bench.measure_with_hung_store();
    }
}

fn print_median_and_range(name: &str, mut ratios: Vec<f64>) {
    ratios.sort_by(f64::total_cmp);
    let least = ratios[0];
    let most = ratios[ratios.len() - 1];
    println!("{name}: median {:.2} ({least:.2} to {most:.2})", ratios[ratios.len() / 2]);
}

fn time_in_seconds(work: impl FnOnce()) -> f64 {
    let began = Instant::now();
    work();
    began.elapsed().as_secs_f64()
}

fn stats(client: &Client) -> TierStats {
    client.totals().wait().unwrap().shards[0].tier.unwrap()
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    while !condition() {
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn open_engine(dir: &Path, tier: Option<Tier>) -> (Engine, Client) {
    let builder = Engine::builder(dir).shards(1).pin(true).runtime(Runtime::best_available());
    let engine = tier.into_iter().fold(builder, corelog::EngineBuilder::tier).open().unwrap();
    let client = engine.client();
    if client.catalog().create_stream("bench").wait().is_ok() {
        let config = TopicConfig { segment_bytes: SEGMENT_BYTES, ..TopicConfig::default() };
        client.catalog().create_topic("bench", "bench", config).wait().unwrap();
    }
    (engine, client)
}

struct Bench {
    s3_endpoint: String,
    /// Incompressible payloads.
    random_bytes: Bytes,
}

impl Bench {
    fn tier(&self, endpoint: &str, prefix: u64) -> Tier {
        let url = format!("s3://test/{prefix}?endpoint={endpoint}");
        Tier::new(Store::open_with(&url, CREDENTIALS).unwrap()).delete_after(Duration::ZERO)
    }

    fn payload(&self, offset: u64) -> &[u8] {
        &self.random_bytes[(offset * 1_009 % (7 << 20)) as usize..][..1_008]
    }

    fn batch(&self, number: u64) -> Vec<u8> {
        let offsets = number * MESSAGES_PER_BATCH..(number + 1) * MESSAGES_PER_BATCH;
        BatchBuilder::build(offsets.map(|at| Message::new(self.payload(at)))).unwrap()
    }

    fn append(&self, client: &Client, batches: std::ops::Range<u64>) {
        for number in batches {
            client.append(PARTITION, self.batch(number), Ack::Appended).wait().unwrap();
        }
    }

    /// Polls 1 MiB at a time. If `should_verify` is set, it also checks every payload.
    fn poll_batches(&self, client: &Client, batches: std::ops::Range<u64>, should_verify: bool) {
        let mut next = batches.start * MESSAGES_PER_BATCH;
        let end = batches.end * MESSAGES_PER_BATCH;
        while next < end {
            let poll = Poll::offset(next).max_messages((end - next) as u32).max_bytes(1 << 20);
            let records = match client.poll(PARTITION, poll).wait() {
                Err(corelog::error::PollError::Busy) => {
                    std::thread::sleep(Duration::from_millis(50));
                    continue;
                }
                records => records.unwrap(),
            };
            for (offset, record) in (next..).zip(records.iter()).take_while(|_| should_verify) {
                assert!(record.unwrap().payload() == self.payload(offset));
            }
            next = records.next_offset();
        }
    }

    fn delete_uploaded_data(&self, client: &Client) {
        client.catalog().delete_stream("bench").wait().unwrap();
        let status = || client.totals().wait().unwrap().tier.unwrap();
        wait_until(|| status().is_current && status().ended_partitions == 0);
    }

    /// Measures memory while a topic ten times its local limit is written and read back, by one
    /// reader and by many.
    fn measure_memory(&self) {
        let dir = temp_dir();
        let prefix = fastrand::u64(..);
        let tier = || Some(self.tier(&self.s3_endpoint, prefix).local_bytes(SEGMENT_BYTES));
        let (mut engine, mut client) = open_engine(dir.path(), tier());
        let tenths = || (0..10).map(|tenth| tenth * BATCHES / 10..(tenth + 1) * BATCHES / 10);
        let measured = |work: &dyn Fn(_)| -> Vec<u64> {
            tenths().map(work).map(|()| resident_mib()).collect()
        };
        println!(
            "MiB resident per tenth written: {:?}",
            measured(&|part| self.append(&client, part))
        );
        self.append(&client, BATCHES..BATCHES + 1);
        wait_until(|| stats(&client).evicted_segments == SEGMENTS - 1);
        println!(
            "MiB resident per tenth read: {:?}",
            measured(&|part| self.poll_batches(&client, part, true))
        );
        let evicted = BATCHES / SEGMENTS * (SEGMENTS - 1);
        for readers in [16, 160, 1_600] {
            engine.close_blocking().unwrap();
            (engine, client) = open_engine(dir.path(), tier());
            let client = &client;
            let run = |reader| reader * evicted / readers..(reader + 1) * evicted / readers;
            let took = time_in_seconds(|| {
                std::thread::scope(|scope| {
                    (0..readers).for_each(|reader| {
                        drop(scope.spawn(move || self.poll_batches(client, run(reader), true)))
                    });
                });
            });
            let TierStats { fetched_bytes, served_bytes, .. } = stats(client);
            let ratio = fetched_bytes as f64 / served_bytes as f64;
            let rate = served_bytes as f64 / took / 1e6;
            println!(
                "{readers} readers: {ratio:.3} bytes fetched per byte, {rate:.0} MB/s, {} MiB",
                resident_mib()
            );
        }
        self.delete_uploaded_data(&client);
    }

    /// Returns three ratios of the engine's throughput to that of plain `object_store`: uploads to
    /// uploads, sequential reads to whole-object GETs, and sequential reads to ranged GETs.
    fn measure_throughput_relative_to_raw_store(&self, is_baseline_first: bool) -> [f64; 3] {
        let first = is_baseline_first.then(|| self.raw_put_get_ranged_get_throughput());
        let dir = temp_dir();
        let (engine, client) = open_engine(dir.path(), None);
        self.append(&client, 0..BATCHES + 1);
        engine.close_blocking().unwrap();
        let (_engine, client) = open_engine(
            dir.path(),
            Some(self.tier(&self.s3_endpoint, fastrand::u64(..)).local_bytes(0)),
        );
        wait_until(|| client.totals().wait().unwrap().tier.unwrap().is_current);
        let upload = TOTAL_MEGABYTES
            / time_in_seconds(|| wait_until(|| stats(&client).evicted_segments == SEGMENTS));
        let read =
            TOTAL_MEGABYTES / time_in_seconds(|| self.poll_batches(&client, 0..BATCHES, false));
        self.delete_uploaded_data(&client);
        let [put, streamed, ranged] =
            first.unwrap_or_else(|| self.raw_put_get_ranged_get_throughput());
        println!(
            "MB/s: upload {upload:.0}, plain {put:.0}; read {read:.0}, plain {streamed:.0} streamed, {ranged:.0} in ranges"
        );
        [upload / put, read / streamed, read / ranged]
    }

    /// Measures plain `object_store` in MB/s: uploads from memory in 8 MiB parts (four at a time),
    /// whole-object GETs, and ranged GETs (four at a time).
    fn raw_put_get_ranged_get_throughput(&self) -> [f64; 3] {
        let builder = AmazonS3Builder::new()
            .with_bucket_name("test")
            .with_endpoint(&self.s3_endpoint)
            .with_allow_http(true);
        let store = builder
            .with_access_key_id(CREDENTIALS[0].1)
            .with_secret_access_key(CREDENTIALS[1].1)
            .build()
            .unwrap();
        let store: Arc<dyn ObjectStore> = Arc::new(store);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let prefix = fastrand::u64(..);
        let keys: Vec<object_store::path::Path> =
            (0..SEGMENTS).map(|key| format!("{prefix}/{key}").into()).collect();
        let rate = |work: &dyn Fn(&object_store::path::Path)| {
            TOTAL_MEGABYTES / time_in_seconds(|| keys.iter().for_each(work))
        };
        // Upload real batches, as in a segment, because a server's speed may depend on the content.
        let part: Bytes =
            (0..(8 << 20) / BATCH_BYTES).flat_map(|number| self.batch(number)).collect();
        let put = rate(&|key| {
            runtime.block_on(async {
                let mut upload = store.put_multipart(key).await.unwrap();
                let parts = (0..SEGMENT_BYTES >> 23).map(|_| upload.put_part(part.clone().into()));
                stream::iter(parts).buffer_unordered(4).try_collect::<()>().await.unwrap();
                upload.complete().await.unwrap();
            });
        });
        let streamed = rate(&|key| {
            let body = runtime.block_on(store.get(key)).unwrap().into_stream();
            runtime.block_on(body.map_ok(drop).try_collect::<()>()).unwrap();
        });
        let ranged = rate(&|key| {
            let ranges =
                (0..SEGMENT_BYTES >> 22).map(|at| store.get_range(key, at << 22..(at + 1) << 22));
            runtime
                .block_on(stream::iter(ranges).buffered(4).map_ok(drop).try_collect::<()>())
                .unwrap();
        });
        keys.iter().for_each(|key| runtime.block_on(store.delete(key)).unwrap());
        [put, streamed, ranged]
    }

    /// Measures appends and local polls while 500 polls wait for a server that never responds. The
    /// baseline is the same directory without a store.
    fn measure_with_hung_store(&self) {
        let dir = temp_dir();
        let (engine, client) = open_engine(
            dir.path(),
            Some(self.tier(&self.s3_endpoint, fastrand::u64(..)).local_bytes(0)),
        );
        let mut end = SEGMENT_BYTES / BATCH_BYTES + 1;
        self.append(&client, 0..end);
        wait_until(|| stats(&client).evicted_segments == 1);
        engine.close_blocking().unwrap();
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", silent.local_addr().unwrap());
        let mut run = |hangs: bool| {
            let (_engine, client) = open_engine(
                dir.path(),
                hangs.then(|| self.tier(&endpoint, 0).read_timeout(Duration::MAX)),
            );
            let _waiting: Vec<_> = (0..500)
                .map(|at| client.poll(PARTITION, Poll::offset(at * MESSAGES_PER_BATCH)))
                .collect();
            let batches = end..end + BATCHES / 2;
            end = batches.end;
            [
                time_in_seconds(|| self.append(&client, batches.clone())),
                time_in_seconds(|| self.poll_batches(&client, batches.clone(), false)),
            ]
        };
        let mut pair = |is_first| [run(is_first), run(!is_first)];
        let rounds: Vec<_> =
            (0..2 * ROUNDS + 1).map(|round| (round % 2, pair(round % 2 == 0))).collect();
        for (at, name) in ["appends", "local polls"].into_iter().enumerate() {
            let ratio =
                |(hung, times): &(usize, [[f64; 2]; 2])| times[1 - hung][at] / times[*hung][at];
            print_median_and_range(
                &format!("{name}, hanging / no store"),
                rounds.iter().map(ratio).collect(),
            );
        }
    }
}
