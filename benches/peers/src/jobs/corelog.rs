//! The jobs on Corelog's handles, with the default settings.

use std::iter::repeat_n;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use corelog::error::ChangeError;
use corelog::internal::OptionError;
use corelog::{Ack, Engine, Topic, TopicConfig};
use futures_lite::future::{block_on, poll_once};

use super::{
    Costs, Job, LARGE_PAYLOAD, MIB, Result, Run, SMALL_PAYLOAD, elapsed_ms, mean_us, require,
};
use crate::resource_usage::{bytes_read_from_devices, peak_resident_bytes};

pub(super) fn measure(job: Job, run: &Run<'_>) -> Result<Costs> {
    let engine = Engine::open(run.dir)?;
    match job {
        Job::PointRead => {
            let batches = run.point_read_messages() / 10;
            let (_engine, log) = fill_and_reopen(run, engine, batches, 10, &SMALL_PAYLOAD)?;
            run.time_point_reads(|offset| {
                let found = log.get(offset).wait()?;
                require(found.is_some_and(|it| it.offset() == offset), "the message is read")
            })
        }
        Job::LaggingReaders => lagging_readers(run, engine),
        Job::ManyFollowers => many_followers(run, &engine),
        Job::TrimmedLog => {
            let log = engine.topic("bench", "log")?;
            let batches = run.scaled(3_000);
            for _ in 0..batches {
                log.append_all(repeat_n(&LARGE_PAYLOAD[..], 100)).wait()?;
            }
            log.trim(100 * (batches - 1)).wait()?;
            run.disk_costs(|| Ok(engine.close_blocking()?))
        }
        Job::SizeLimit => size_limit(run, &engine),
        Job::SmallTopics => {
            for number in 0..run.scaled(1_000) {
                let topic = engine.topic("bench", &format!("t{number}"))?;
                topic.append(&SMALL_PAYLOAD[..]).wait()?;
                // This moves a journaled message to its segment.
                topic.flush().wait()?;
            }
            run.disk_costs(|| Ok(engine.close_blocking()?))
        }
        Job::CreateTopics => create_topics(run, &engine),
        Job::AppendAndCommit => append_and_commit(run, &engine),
        Job::CloseWithRecord => {
            let (engine, log) = fill_and_reopen(run, engine, 1, 100, &LARGE_PAYLOAD)?;
            let record = log.read(..).next().ok_or("the log is empty")??;
            let ms = elapsed_ms(|| Ok(engine.close_blocking()?))?;
            require(record.payload() == LARGE_PAYLOAD, "the record outlives the engine")?;
            Ok(vec![("ms", ms)])
        }
        Job::RefuseBatch => {
            let messages = repeat_n("job", 100_000_000);
            let result = engine.topic("bench", "log")?.append_all(messages).wait();
            require(result.is_err(), "the batch is refused")?;
            peak_memory()
        }
        Job::FirstSize => {
            let (_engine, log) =
                fill_and_reopen(run, engine, run.scaled(1_000), 1_000, &LARGE_PAYLOAD)?;
            let bytes_before = bytes_read_from_devices()?;
            let ms = elapsed_ms(|| require(log.size().wait()? > 0, "the log has a size"))?;
            let kib = (bytes_read_from_devices()? - bytes_before) as f64 / 1024.0;
            Ok(vec![("ms", ms), ("KiB from the device", kib)])
        }
        Job::HeldSizes => {
            let log = engine.topic("bench", "log")?;
            let count = run.scaled(20_000);
            let sizes = elapsed_ms(|| wait_for_all((0..count).map(|_| log.size())))?;
            let offsets = elapsed_ms(|| wait_for_all((0..count).map(|_| log.offsets())))?;
            Ok(vec![("ms for `size`", sizes), ("ms for `offsets`", offsets)])
        }
    }
}

/// Makes all `requests` before it waits for the first.
fn wait_for_all<T>(requests: impl Iterator<Item = corelog::Pending<T>>) -> Result<()>
where
    T: Send + 'static,
{
    Ok(Vec::from_iter(requests).into_iter().try_for_each(|it| it.wait().map(drop))?)
}

/// Returns a new engine with empty caches, and its log.
fn fill_and_reopen(
    run: &Run<'_>,
    engine: Engine,
    batches: u64,
    messages: usize,
    payload: &[u8],
) -> Result<(Engine, Topic)> {
    let log = engine.topic("bench", "log")?.with_ack(Ack::Appended);
    for _ in 0..batches {
        log.append_all(repeat_n(payload, messages)).wait()?;
    }
    engine.close_blocking()?;
    let engine = Engine::open(run.dir)?;
    let log = engine.topic("bench", "log")?;
    Ok((engine, log))
}

fn peak_memory() -> Result<Costs> {
    let bytes = peak_resident_bytes().ok_or("the peak memory is unknown")?;
    Ok(vec![("MiB of peak memory", bytes as f64 / MIB)])
}

fn lagging_readers(run: &Run<'_>, engine: Engine) -> Result<Costs> {
    let count = run.scaled(1_000);
    let (_engine, log) = fill_and_reopen(run, engine, 10 * count + 30, 100, &LARGE_PAYLOAD)?;
    // This resets the peak.
    std::fs::write("/proc/self/clear_refs", "5")?;
    let mut readers = Vec::from_iter((0..count).map(|number| log.read(1_000 * number..)));
    // Each reader gets 3 MB in turns of 50 KB, so that its fetches reach their full size.
    for _ in 0..60 {
        for reader in &mut readers {
            let read = reader.take(50).try_fold(0, |count, it| it.map(|_| count + 1))?;
            require(read == 50, "no reader ends")?;
        }
    }
    peak_memory()
}

fn many_followers(run: &Run<'_>, engine: &Engine) -> Result<Costs> {
    let quiet = engine.topic("bench", "quiet")?;
    let follow = |_| quiet.read(..).follow().into_stream();
    let mut followers = Vec::from_iter((0..run.scaled(32_768)).map(follow));
    // A stream takes several polls until its request waits on the shard.
    for _ in 0..20 {
        followers.iter_mut().for_each(|follower| drop(block_on(poll_once(follower.next()))));
        thread::sleep(Duration::from_millis(50));
    }
    let busy = engine.topic("bench", "busy")?;
    let mut last = busy.read(..).follow();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(matches!(last.next(), Some(Ok(_)))));
    thread::sleep(Duration::from_millis(200));
    let mut has_message = false;
    let ms = elapsed_ms(|| {
        busy.append("job").wait()?;
        has_message = receiver.recv_timeout(Duration::from_secs(10))?;
        Ok(())
    })?;
    Ok(vec![(if has_message { "ms until its message" } else { "ms until its error" }, ms)])
}

fn size_limit(run: &Run<'_>, engine: &Engine) -> Result<Costs> {
    let config = TopicConfig { partitions: 16, ..TopicConfig::default() };
    let topic = engine.topic_with("bench", "log", config).wait()?.with_ack(Ack::Written);
    let mut limit = 1 << 20;
    if let Err(error) = topic.set_max_bytes(limit).wait() {
        let Some(ChangeError::Option(OptionError::LimitTooLow { least, .. })) =
            error.downcast_ref()
        else {
            return Err(error.into());
        };
        limit = *least;
        topic.set_max_bytes(limit).wait()?;
    }
    for number in 0..run.scaled(10_000) {
        let partition = topic.partition((number % 16) as u32)?;
        partition.append_all(repeat_n(&LARGE_PAYLOAD[..], 10)).wait()?;
    }
    for number in 0..16 {
        topic.partition(number)?.flush().wait()?;
    }
    Ok(vec![("MiB of the accepted limit", limit as f64 / MIB), ("MiB on disk", run.disk_mib())])
}

fn create_topics(run: &Run<'_>, engine: &Engine) -> Result<Costs> {
    let count = run.scaled(2_500);
    let create =
        |stream, number| engine.topic_with(stream, &format!("t{number}"), TopicConfig::default());
    let one_by_one = || (0..count).try_for_each(|it| Ok(create("first", it).wait().map(drop)?));
    let [ms, cpu_ms] = run.time_creations(count, one_by_one)?;
    let at_once = || wait_for_all((0..count).map(|it| create("second", it)));
    let [concurrent_ms, concurrent_cpu_ms] = run.time_creations(count, at_once)?;
    Ok(vec![
        ("ms per topic", ms),
        ("ms of CPU per topic", cpu_ms),
        ("ms per topic, all in flight", concurrent_ms),
        ("ms of CPU per topic, all in flight", concurrent_cpu_ms),
    ])
}

fn append_and_commit(run: &Run<'_>, engine: &Engine) -> Result<Costs> {
    let count = run.scaled(5_000);
    let jobs = engine.topic("bench", "jobs")?;
    let results = engine.topic("bench", "results")?;
    jobs.append_all(repeat_n("job", 3 * count as usize)).wait()?;
    let worker = jobs.consumer("worker").wait()?;
    let process = |job| {
        results.append(&SMALL_PAYLOAD[..]).wait()?;
        Ok(worker.commit(job).wait()?)
    };
    mean_us(count, process)?;
    let in_turn = mean_us(count, |job| process(count + job))?;
    let together = mean_us(count, |job| {
        let appended = results.append(&SMALL_PAYLOAD[..]);
        let committed = worker.commit(2 * count + job);
        Ok(appended.wait().and(committed.wait())?)
    })?;
    Ok(vec![("us per job", in_turn), ("us per job, both in flight", together)])
}
