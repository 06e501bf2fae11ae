//! Kernel limits on descriptors and locked memory, and the memory bound that the engine's own
//! limits promise. Most tests run in child processes, because these limits apply per process.

use std::fs;
use std::path::{Path, PathBuf};

use corelog::error::OpenError;
use corelog::machine::Runtime;
use corelog::{Ack, Client, Limits, Poll, TopicConfig};

use crate::support::*;

/// Returns the paths below `dir` that this process has open.
fn open_files_below(dir: &Path) -> Vec<PathBuf> {
    open_files_of("self").filter(|target| target.starts_with(dir)).collect()
}

fn append_tagged_batch(client: &Client, tag: u64) -> SentBatch {
    send_batch(client, PARTITION, tagged_batch(tag, 2, 30_000), Ack::Durable)
}

/// Sets the soft descriptor limit of this process.
fn set_descriptor_limit(to: u64) {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let old = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(to), ..old }).expect("below the hard one");
}

/// With 64 descriptors, the engine can poll a hundred sealed segments and hold more than 64
/// partitions, because idle partitions close their files. When no descriptor can be freed, requests
/// fail with an error. They succeed again once the limit is raised.
#[test]
fn descriptor_exhaustion_causes_errors_but_the_engine_recovers() {
    let Some(dir) = rerun_in_child(&["prlimit", "--nofile=64:1024"]) else {
        return;
    };
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    let mut sent: Vec<_> = (0..2_000).map(|tag| append_tagged_batch(&client, tag)).collect();
    assert!(
        file_names(&partition_dir(&dir, PARTITION), ".log").len() > 100,
        "a hundred sealed segments"
    );
    // The offsets are far apart, so each needs another file. There are too few descriptors for all
    // of them, so cached files must be closed.
    for at in sent.iter().step_by(19).map(|sent| sent.acknowledgement.base_offset) {
        let records = polled(&client, PARTITION, Poll::offset(at).max_messages(1));
        assert_eq!(records.first_offset(), Some(at));
    }
    let config = TopicConfig::default;
    for number in 0..70 {
        let created =
            client.catalog().create_topic(0, &format!("at rest {number}"), config()).wait();
        created.expect("idle partitions release their descriptors");
    }
    // Take every descriptor that the engine releases, until it has none left to release.
    let mut taken = Vec::new();
    let mut topics = 0;
    let error = loop {
        taken.extend(std::iter::from_fn(|| fs::File::open("/dev/null").ok()));
        match client.catalog().create_topic(0, &format!("more {topics}"), config()).wait() {
            Ok(_) => topics += 1,
            Err(error) => break error,
        }
        assert!(topics < 64, "the descriptors never ran out");
    };
    assert!(error.to_string().contains("os error 24"), "{error}");
    // The test now holds nearly all descriptors, so polls may fail.
    for number in (0..sent.len()).step_by(190) {
        let at = sent[number].acknowledgement.base_offset;
        match client.poll(PARTITION, Poll::offset(at).max_messages(1)).wait() {
            Ok(records) => assert_eq!(records.first_offset(), Some(at)),
            Err(error) => assert!(error.to_string().contains("os error 24"), "{error}"),
        }
    }
    drop(taken);
    set_descriptor_limit(1_024);
    sent.extend((3_000..3_040).map(|tag| append_tagged_batch(&client, tag)));
    assert_stored(&client, PARTITION, &sent);
    let again = client.catalog().create_topic(0, "again", config()).wait();
    again.expect("there is room again");
    engine.close_blocking().expect("nothing is wrong");
    let engine = builder(&dir, 1).open().expect("it opens again");
    assert_stored(&engine.client(), PARTITION, &sent);
    engine.close_blocking().expect("nothing is wrong");
    assert_eq!(open_files_below(&dir), [] as [PathBuf; 0]);
}

/// No descriptor stays open after the engines end. The engine also never closes a descriptor twice,
/// which would close the file of another thread that has reused the number.
#[test]
fn every_descriptor_is_closed_once() {
    let Some(dir) = rerun_in_child(&[]) else {
        return;
    };
    let data = dir.join("data");
    let stop = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        let files: Vec<_> = (0..3).map(|number| dir.join(format!("others-{number}"))).collect();
        fs::create_dir_all(&dir).expect("the target is writable");
        for path in &files {
            fs::write(path, path.to_str().expect("UTF-8")).expect("it is writable");
        }
        for path in files {
            let stop = &stop;
            // This thread opens and closes its file continuously, and checks that the descriptor
            // still refers to that file.
            scope.spawn(move || {
                use std::io::Read;
                while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                    let mut held = fs::File::open(&path).expect("it is there");
                    std::thread::yield_now();
                    let mut text = String::new();
                    held.read_to_string(&mut text).expect("nobody has closed it");
                    assert_eq!(text, path.to_str().expect("UTF-8"), "it is still our file");
                }
            });
        }
        for round in 0..6_u64 {
            let mut limits = small_limits();
            limits.open_files = 2;
            let (engine, client) = open_engine(builder(&data, 1).limits(limits));
            if round == 0 {
                create_topic(&client, small_segments_config());
            }
            for tag in 0..60 {
                append_tagged_batch(&client, round << 32 | tag);
            }
            // With only two cached handles, these polls open and close files continuously.
            for at in (0..(round + 1) * 120).rev().step_by(7) {
                let polls = client.poll(PARTITION, Poll::offset(at).max_messages(1));
                if at % 3 == 0 {
                    drop(polls);
                } else {
                    assert_eq!(polls.wait().expect("it reads").first_offset(), Some(at));
                }
            }
            match round % 2 {
                0 => engine.close_blocking().expect("nothing is wrong"),
                _ => drop(engine),
            }
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
    });
    assert_eq!(open_files_below(&dir), [] as [PathBuf; 0], "none is left");
}

/// On glommio, the error names the limit, its value and how to raise it.
#[test]
fn a_zero_memlock_limit_fails_glommio_but_not_the_best_available_runtime() {
    let Some(dir) = rerun_in_child(&["prlimit", "--memlock=0:0"]) else {
        return;
    };
    let open = |runtime| builder(&dir, 1).runtime(runtime).open();
    let engine = open(Runtime::best_available()).expect("it needs no locked memory");
    create_topic(&engine.client(), TopicConfig::default());
    append_tagged_batch(&engine.client(), 1);
    engine.close_blocking().expect("nothing is wrong");
    let error = open(Runtime::Glommio).map(drop).expect_err("it cannot start");
    assert!(matches!(error, OpenError::Start(_)), "{error:?}");
    let text = error.to_string();
    for part in ["RLIMIT_MEMLOCK is 0", "raise it", "ulimit -l"] {
        assert!(text.contains(part), "{part} is missing: {text}");
    }
}

/// There are too few descriptors for the shards. The error names the limit and a remedy.
#[test]
fn too_few_descriptors_for_the_shards_is_reported_with_the_limit() {
    let Some(dir) = rerun_in_child(&["prlimit", "--nofile=100:100"]) else {
        return;
    };
    let error = builder(&dir, 60).open().map(drop).expect_err("each needs some");
    let text = error.to_string();
    for part in ["os error 24", "RLIMIT_NOFILE", "fewer shards"] {
        assert!(text.contains(part), "{part} is missing: {text}");
    }
}

fn peak_resident_bytes() -> u64 {
    (process_status_kib("VmHWM:") as u64) << 10
}

/// The memory that the limits do not cover: code, stacks, the catalog's cache and tables.
const MEMORY_OVERHEAD_BYTES: u64 = 64 << 20;

/// Returns the most memory that an engine with these limits may use while it serves polls of
/// `poll_bytes`. This does not cover a poll of a batch of the maximum size.
fn memory_bound_bytes(limits: &Limits, poll_bytes: usize) -> u64 {
    let Limits { registered_bytes, write_bytes, cache_bytes, lease_bytes, .. } = limits;
    // A lease keeps a whole buffer alive, which may be twice as large as the leased bytes. A poll
    // also needs its read buffer and the caller's copy.
    let named = registered_bytes + write_bytes + cache_bytes + 2 * lease_bytes + 3 * poll_bytes;
    named as u64 + MEMORY_OVERHEAD_BYTES
}

/// The data is several times larger than the memory bound. The process stays within the bound while
/// it writes, recovers and reads all of it.
#[test]
fn memory_is_bounded_by_the_limits_and_not_by_the_data() {
    let Some(dir) = rerun_in_child(&[]) else { return };
    const PARTITIONS: u32 = 64;
    const TOTAL_BYTES: u64 = 512 << 20;
    const POLL_BYTES: usize = 4 << 20;
    let config =
        TopicConfig { partitions: PARTITIONS, segment_bytes: 4 << 20, ..small_segments_config() };
    let (engine, client) = open_with_topic(&dir, 1, config);
    let max_bytes = memory_bound_bytes(&small_limits(), POLL_BYTES);
    assert!(TOTAL_BYTES > 3 * max_bytes, "{} MiB", max_bytes >> 20);
    let one = tagged_batch(1, 4, 60_000);
    for number in 0..(TOTAL_BYTES / one.len() as u64) as u32 {
        let id = nth_partition(number % PARTITIONS);
        // Most appends do not wait for their write, so all partitions have unwritten data in their
        // tail buffers.
        let ack = if number % 64 == 63 { Ack::Written } else { Ack::Appended };
        client.append(id, one.clone(), ack).wait().expect("it fits");
    }
    let written = peak_resident_bytes();
    assert!(written < max_bytes, "{} MiB while {} are written", written >> 20, TOTAL_BYTES >> 20);
    // Drop the engine without closing it, so that there is something to recover.
    drop((engine, client));
    let (engine, client) = open_engine(builder(&dir, 1));
    let mut bytes = 0;
    for partition in 0..PARTITIONS {
        let id = nth_partition(partition);
        let mut next = 0;
        loop {
            let poll = Poll::offset(next).max_bytes(POLL_BYTES);
            let records = polled(&client, id, poll);
            if records.is_empty() {
                break;
            }
            next = records.next_offset();
            bytes += records.batches().map(|one| one.expect("whole").bytes().len()).sum::<usize>();
        }
    }
    assert!(bytes as u64 > TOTAL_BYTES - (2 << 20), "{bytes} bytes came back");
    let read = peak_resident_bytes();
    assert!(read < max_bytes, "{} MiB while {} are read", read >> 20, TOTAL_BYTES >> 20);
    engine.close_blocking().expect("nothing is wrong");
    fs::remove_dir_all(&dir).expect("it is ours");
}

/// A consumer keeps poll replies until it reaches the lease limit. Each reply fills only about half
/// of its buffer, which ties up the most read memory. The consumer can still poll a batch of the
/// maximum size, even with the smallest allowed `read_bytes`.
#[test]
fn the_largest_batch_can_be_polled_while_all_leases_are_held() {
    let dir = fresh_dir("all_leases");
    let mut limits = small_limits();
    // The smallest allowed value: see `Limits::read_bytes`.
    limits.read_bytes = (128 << 20) + 2 * limits.lease_bytes;
    let less = Limits { read_bytes: limits.read_bytes - 1, ..limits.clone() };
    let error = builder(&dir, 1).limits(less).open().map(drop).expect_err("it could wait for ever");
    assert!(error.to_string().contains("twice lease_bytes"), "{error}");

    // Each of these batches is slightly longer than a power of two, so it wastes almost half of its
    // read buffer. The last of them shares a segment with the maximum-size batch that follows. That
    // batch therefore starts at an unaligned position, and needs the largest possible buffer.
    let (engine, client) = open_with_topic(&dir, 1, small_segments_config());
    append_each(&client, PARTITION, 0..41, (512 << 10) + 8_192, Ack::Written);
    let largest = tagged_batch(99, 1, (64 << 20) - 256 - 48);
    let appended = client.append(PARTITION, largest.clone(), Ack::Durable).wait().expect("it fits");
    let last = appended.base_offset;
    // Restart, so that the polls read from disk.
    engine.close_blocking().expect("nothing is wrong");
    let (engine, client) = open_engine(builder(&dir, 1).limits(limits));
    let copied = || client.stats().wait().expect("it is open").memory[0].copied;
    let mut kept = Vec::new();
    for offset in (0..41).cycle().take(200) {
        let records = client.poll(PARTITION, Poll::offset(offset).max_messages(1)).wait();
        kept.push(records.expect("it is there"));
        if copied() > 4 {
            break;
        }
    }
    assert!(copied() > 4, "all leases are out");
    let (done, reply) = std::sync::mpsc::channel();
    let poll = client.poll(PARTITION, Poll::offset(last));
    std::thread::spawn(move || drop(done.send(poll.wait())));
    let served = reply.recv_timeout(corelog_testkit::wait::WAIT_TIMEOUT);
    let records = served.expect("it waits for nobody's leases").expect("it is there");
    let stored = verified_batches(&records);
    assert!(stored[0][256..] == largest[256..], "the largest batch came back");
    drop((kept, records));
    engine.close_blocking().expect("nothing is wrong");
    fs::remove_dir_all(&dir).expect("it is ours");
}
