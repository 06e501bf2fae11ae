//! Opens an engine on a faulty disk. Startup must fail with a clear error, or serve the unaffected
//! partitions. It must truncate nothing, so all data is present once the fault ends.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use corelog::error::PollError;
use corelog::error::storage::PollError::Corrupt;
use corelog::{Client, Engine, PartitionId, Poll};
use corelog_crash::history::{Crash, History};
use corelog_crash::hostile::{AffectedOccurrences, FaultResponse, FileRole, Op, Rule};

use super::support::{RunningEngine, builder, untriggered_fault_rules};
use crate::mounted_disk::{MountedDisk, fail, mount_disk, temp_dir};

/// The files that a killed engine has left, and their histories.
struct CrashImage {
    mounted: MountedDisk,
    histories: Vec<(PartitionId, History)>,
}

/// Returns a crash image whose recovery must write to a topic's partition 0. This may take several
/// attempts: on a busy machine, the durable mark may reach the log's end before the copy is made.
fn crash_image_needing_tail_rewrite() -> CrashImage {
    let needs_a_write = |image: &CrashImage| {
        let trial = temp_dir();
        copy_files(&image.mounted.backing_dir, trial.path());
        let engine = builder(trial.path()).open().expect("a healthy disk");
        engine.opened().not_clean.iter().any(|(id, report)| {
            id.partition == 0 && report.as_ref().expect("it recovers").rewritten_bytes > 0
        })
    };
    (0..10).map(|_| simulate_kill()).find(needs_a_write).expect("a copy has batches after its mark")
}

/// Runs traffic for a while, waits for all responses, and copies the files while the engine is
/// still open. The copy is what a kill would leave.
fn simulate_kill() -> CrashImage {
    let mounted = mount_disk();
    let copy = mount_disk();
    let running = RunningEngine::start(&mounted.mount_point, 2);
    running.wait_for_progress(25).unwrap_or_else(|stalled| panic!("{stalled}"));
    let RunningEngine { engine, traffic } = running;
    let histories = traffic.stop().unwrap_or_else(|violation| panic!("{violation}"));
    copy_files(&mounted.backing_dir, &copy.backing_dir);
    engine.close_blocking().expect("nothing is wrong");
    CrashImage { mounted: copy, histories }
}

fn copy_files(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status();
    assert!(copied.expect("there is cp").success());
}

/// Reads and checks all of partition `id`. If a startup could not read everything, the log
/// continues at a higher offset, so a poll after the last batch may report a gap.
fn verify_log(client: &Client, id: PartitionId, history: &mut History) -> Result<(), String> {
    history.record_crash(Crash::Kill);
    let mut verifier =
        history.start_log_verification(id, 0).map_err(|violation| violation.to_string())?;
    loop {
        let next = verifier.next_offset();
        let records = match client.poll(id, Poll::offset(next)).wait() {
            Ok(records) => records,
            Err(PollError::Storage(Corrupt { resume_offset: Some(resume), .. })) => {
                let rest = client.poll(id, Poll::offset(resume)).wait();
                if !rest.map_err(|error| error.to_string())?.is_empty() {
                    return Err(format!("batches at {resume}, which nobody has appended"));
                }
                return verifier.finish(next).map(drop).map_err(|violation| violation.to_string());
            }
            Err(error) => return Err(error.to_string()),
        };
        if records.is_empty() {
            return verifier.finish(next).map(drop).map_err(|violation| violation.to_string());
        }
        for batch in records.batches() {
            let batch = batch.map_err(|error| error.to_string())?;
            verifier.check_batch(batch.bytes()).map_err(|violation| violation.to_string())?;
        }
    }
}

/// Asserts that the engine serves all partitions that `rule` does not affect, and that an affected
/// partition that failed to open names `error`.
fn assert_other_partitions_are_served(
    engine: &Engine,
    rule: &Rule,
    image: &CrashImage,
    error: &str,
) {
    for (id, opened) in &engine.opened().not_clean {
        if rule.partition == Some(id.partition) {
            if let Err(why) = opened {
                assert!(why.to_string().contains(error), "{rule}: {id}: {why}");
            }
        } else {
            let report = opened.as_ref().unwrap_or_else(|why| panic!("{rule}: {id}: {why}"));
            assert!(report.damage.is_empty() && !report.read_only, "{rule}: {id}: {report:?}");
        }
    }
    for (id, history) in &image.histories {
        if rule.partition != Some(id.partition) {
            let served = verify_log(&engine.client(), *id, &mut history.clone());
            served.unwrap_or_else(|violation| panic!("{rule}: {violation}"));
        }
    }
}

/// Opens a copy of the crash image with `rule` active, and then again without it. `must_open` is
/// whether the first startup must succeed or must fail.
fn check_startup_with_fault(image: &CrashImage, rule: Rule, must_open: bool) {
    println!("{rule}");
    let mounted = mount_disk();
    let _watch =
        mounted.disk.start_watchdog(Duration::from_secs(60), format!("opening with {rule}"));
    copy_files(&image.mounted.backing_dir, &mounted.backing_dir);
    let error = match rule.fault {
        FaultResponse::Errno(errno) => std::io::Error::from_raw_os_error(errno).to_string(),
        _ => String::new(),
    };
    mounted.disk.inject_faults(&[rule]);
    match builder(&mounted.mount_point).open() {
        Ok(engine) => {
            assert!(must_open, "{rule}: it opens");
            assert_other_partitions_are_served(&engine, &rule, image, &error);
            mounted.disk.clear_faults();
            // The close returns an error if partitions are poisoned.
            let _ = engine.close_blocking();
        }
        Err(why) => {
            assert!(!must_open, "{rule}: {why}");
            assert!(why.to_string().contains(&error), "{rule}: {why}");
            mounted.disk.clear_faults();
        }
    }
    assert_eq!(untriggered_fault_rules(&mounted.disk), []);
    let engine = builder(&mounted.mount_point).open().unwrap_or_else(|why| panic!("{rule}: {why}"));
    for (id, history) in &image.histories {
        let served = verify_log(&engine.client(), *id, &mut history.clone());
        served.unwrap_or_else(|violation| panic!("after {rule} ended: {id}: {violation}"));
    }
    engine.close_blocking().unwrap_or_else(|why| panic!("after {rule} ended: {why}"));
}

#[test]
fn a_startup_fault_in_one_partition_does_not_affect_the_others() {
    let image = crash_image_needing_tail_rewrite();
    let rules = [
        fail(Op::Read, FileRole::Log, libc::EIO),
        fail(Op::Read, FileRole::Log, libc::EIO).when(AffectedOccurrences::Nth(0)),
        fail(Op::Write, FileRole::Log, libc::EIO),
        fail(Op::Write, FileRole::Log, libc::ENOSPC),
        fail(Op::Open, FileRole::Log, libc::EMFILE),
        fail(Op::Open, FileRole::Log, libc::EIO),
        fail(Op::Truncate, FileRole::Log, libc::EIO),
        Rule::new(Op::Read, FileRole::Log, FaultResponse::Ragged),
        fail(Op::Read, FileRole::Manifest, libc::EIO),
        fail(Op::Write, FileRole::Manifest, libc::EROFS),
        fail(Op::List, FileRole::Dir, libc::EIO),
    ];
    for rule in rules {
        check_startup_with_fault(&image, rule.in_partition(0), true);
    }
}

#[test]
fn a_fault_in_a_file_that_the_engine_needs_fails_startup_with_a_clear_error() {
    let image = crash_image_needing_tail_rewrite();
    check_startup_with_fault(&image, fail(Op::Write, FileRole::Lock, libc::ENOSPC), true);
    check_startup_with_fault(&image, fail(Op::Write, FileRole::Other, libc::ENOSPC), true);
    std::fs::write(image.mounted.backing_dir.join("clock"), [0; 8192]).unwrap();
    let rules = [
        fail(Op::Open, FileRole::Lock, libc::EIO),
        fail(Op::Write, FileRole::Lock, libc::EIO),
        fail(Op::Create, FileRole::Other, libc::EROFS),
        fail(Op::Write, FileRole::Other, libc::EIO),
        fail(Op::Open, FileRole::Clock, libc::EMFILE),
        fail(Op::Read, FileRole::Clock, libc::EIO),
        fail(Op::Open, FileRole::Catalog, libc::EMFILE),
        fail(Op::Read, FileRole::Catalog, libc::EIO),
    ];
    for rule in rules {
        check_startup_with_fault(&image, rule, false);
    }
}
