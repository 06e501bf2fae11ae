//! Opens an engine on a faulty disk. Startup must fail with a clear error, or serve the unaffected
//! partitions. It must truncate nothing, so all data is present once the fault ends.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use corelog::error::PollError;
use corelog::error::storage::PollError::Corrupt;
use corelog::{Client, Engine, PartitionId, Poll};
use corelog_crash::history::{Crash, History};
use corelog_crash::hostile::{Answer, Kind, Op, Rule, When};

use super::support::{RunningEngine, builder, has_progressed, unused_rules};
use crate::mounted_disk::{MountedDisk, mount_disk, temp_dir};

/// The files that a killed engine has left, and their histories.
struct CrashImage {
    mounted: MountedDisk,
    histories: Vec<(PartitionId, History)>,
}

/// Returns a crash image whose recovery must write to a topic's partition 0. This may take several
/// attempts: on a busy machine, the durable mark may reach the log's end before the copy is made.
fn crash_image_needing_rewrite() -> CrashImage {
    let needs_a_write = |image: &CrashImage| {
        let trial = temp_dir();
        copy_files(&image.mounted.backing, trial.path());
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
    let (mounted, copy) = (mount_disk(), mount_disk());
    let running = RunningEngine::start(&mounted.mount_point, 2);
    let start = running.counts();
    running
        .wait(&start, |_, new| has_progressed(new, 25))
        .unwrap_or_else(|stalled| panic!("{stalled}"));
    let RunningEngine { engine, traffic, .. } = running;
    let histories = traffic.stop().unwrap_or_else(|violation| panic!("{violation}"));
    copy_files(&mounted.backing, &copy.backing);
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
    let mut verifier = history.verify_log(id, 0).map_err(|violation| violation.to_string())?;
    loop {
        let next = verifier.next_offset();
        let records = match client.poll_blocking(id, Poll::offset(next)) {
            Ok(records) => records,
            Err(PollError::Storage(Corrupt { resume_offset: Some(resume), .. })) => {
                let rest = client.poll_blocking(id, Poll::offset(resume));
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
fn check_startup_with_fault(image: &CrashImage, rule: Rule, opens: bool) {
    println!("{rule}");
    let mounted = mount_disk();
    let _watch = mounted.disk.watch(Duration::from_secs(60), format!("opening with {rule}"));
    copy_files(&image.mounted.backing, &mounted.backing);
    let error = match rule.answer {
        Answer::Errno(errno) => std::io::Error::from_raw_os_error(errno).to_string(),
        _ => String::new(),
    };
    mounted.disk.begin(&[rule]);
    match builder(&mounted.mount_point).open() {
        Ok(engine) => {
            assert!(opens, "{rule}: it opens");
            assert_other_partitions_are_served(&engine, &rule, image, &error);
            mounted.disk.end();
            // The close returns an error if partitions are poisoned.
            let _ = engine.close_blocking();
        }
        Err(why) => {
            assert!(!opens, "{rule}: {why}");
            assert!(why.to_string().contains(&error), "{rule}: {why}");
            mounted.disk.end();
        }
    }
    assert_eq!(unused_rules(&mounted.disk), []);
    let engine = builder(&mounted.mount_point).open().unwrap_or_else(|why| panic!("{rule}: {why}"));
    for (id, history) in &image.histories {
        let served = verify_log(&engine.client(), *id, &mut history.clone());
        served.unwrap_or_else(|violation| panic!("{rule}, and gone: {id}: {violation}"));
    }
    engine.close_blocking().unwrap_or_else(|why| panic!("{rule}, and gone: {why}"));
}

const fn errno_rule(op: Op, kind: Kind, errno: i32) -> Rule {
    Rule::new(op, kind, Answer::Errno(errno))
}

#[test]
fn a_startup_fault_in_one_partition_does_not_affect_the_others() {
    let image = crash_image_needing_rewrite();
    let rules = [
        errno_rule(Op::Read, Kind::Log, libc::EIO),
        errno_rule(Op::Read, Kind::Log, libc::EIO).when(When::Nth(0)),
        errno_rule(Op::Write, Kind::Log, libc::EIO),
        errno_rule(Op::Write, Kind::Log, libc::ENOSPC),
        errno_rule(Op::Open, Kind::Log, libc::EMFILE),
        errno_rule(Op::Open, Kind::Log, libc::EIO),
        errno_rule(Op::Truncate, Kind::Log, libc::EIO),
        Rule::new(Op::Read, Kind::Log, Answer::Ragged),
        errno_rule(Op::Read, Kind::Manifest, libc::EIO),
        errno_rule(Op::Write, Kind::Manifest, libc::EROFS),
        errno_rule(Op::List, Kind::Dir, libc::EIO),
    ];
    for rule in rules {
        check_startup_with_fault(&image, rule.of(0), true);
    }
}

#[test]
fn a_fault_in_a_file_that_the_engine_needs_fails_startup_with_a_clear_error() {
    let image = crash_image_needing_rewrite();
    check_startup_with_fault(&image, errno_rule(Op::Write, Kind::Lock, libc::ENOSPC), true);
    check_startup_with_fault(&image, errno_rule(Op::Write, Kind::Other, libc::ENOSPC), true);
    std::fs::write(image.mounted.backing.join("clock"), [0; 8192]).unwrap();
    let rules = [
        errno_rule(Op::Open, Kind::Lock, libc::EIO),
        errno_rule(Op::Write, Kind::Lock, libc::EIO),
        errno_rule(Op::Create, Kind::Other, libc::EROFS),
        errno_rule(Op::Write, Kind::Other, libc::EIO),
        errno_rule(Op::Open, Kind::Clock, libc::EMFILE),
        errno_rule(Op::Read, Kind::Clock, libc::EIO),
        errno_rule(Op::Open, Kind::Catalog, libc::EMFILE),
        errno_rule(Op::Read, Kind::Catalog, libc::EIO),
    ];
    for rule in rules {
        check_startup_with_fault(&image, rule, false);
    }
}
