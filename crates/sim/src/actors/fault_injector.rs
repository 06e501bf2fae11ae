//! The fault injector. It records the errors and shortages that it injects, and any other error
//! fails the run.

use std::rc::Rc;
use std::time::Duration;

use corelog_io::sim::{Fault, Rng, errno};
use corelog_io::{Clock, IoOp};

use crate::coverage_probes::Probe;
use crate::engine::partition_dir;
use crate::file_damage;
use crate::world::World;

/// The operations that can be made to fail, each with its errno.
const INJECTABLE_ERRORS: &[(IoOp, i32)] = &[
    (IoOp::Write, errno::EIO),
    (IoOp::Write, errno::ENOSPC),
    (IoOp::Sync, errno::EIO),
    (IoOp::Read, errno::EIO),
    (IoOp::Open, errno::EACCES),
    (IoOp::Allocate, errno::EIO),
    (IoOp::SetLen, errno::EIO),
    (IoOp::SyncDir, errno::EIO),
    (IoOp::Rename, errno::EIO),
    (IoOp::Close, errno::EIO),
    (IoOp::List, errno::EIO),
    (IoOp::Remove, errno::EIO),
];

/// Path substrings that restrict a fault to certain files.
const FAULT_PATH_PATTERNS: &[&str] =
    &[".log", ".log", ".index", "manifest", "consumer_offsets", "/"];

#[derive(Clone, Copy)]
enum FaultKind {
    SlowIo,
    TemporaryIoStall,
    IoError,
    DiskFull,
    FileDescriptorShortage,
    BufferShortage,
    ClockDisturbance,
    BitFlip,
    LostOrMisdirectedWrite,
    PartitionIoHang,
    JournalError,
}

/// Injects faults one at a time, with pauses. Stops early if the process winds down.
pub(super) async fn inject_faults(world: Rc<World>, mut rng: Rng) {
    let faults = world.params.faults;
    let kinds = [
        (faults.slow_io, FaultKind::SlowIo),
        (faults.stalled_io, FaultKind::TemporaryIoStall),
        (faults.io_errors, FaultKind::IoError),
        (faults.io_errors, FaultKind::IoError),
        (faults.disk_full, FaultKind::DiskFull),
        (faults.descriptor_shortage, FaultKind::FileDescriptorShortage),
        (faults.buffer_shortage, FaultKind::BufferShortage),
        (faults.clock_jumps, FaultKind::ClockDisturbance),
        (faults.bit_flips, FaultKind::BitFlip),
        (faults.bad_writes, FaultKind::LostOrMisdirectedWrite),
        (faults.stalled_io && world.params.uses_journals, FaultKind::PartitionIoHang),
        (faults.io_errors && world.params.uses_journals, FaultKind::JournalError),
    ];
    let kinds: Vec<FaultKind> = kinds.iter().filter(|(is, _)| *is).map(|(_, kind)| *kind).collect();
    // Inject journal faults early, while producers still have batches to send.
    match (world.params.uses_journals && faults.count > 0).then(|| rng.below(4)) {
        Some(0) if faults.stalled_io => hang_partition_io(&world, &mut rng),
        Some(1) if faults.io_errors => fail_journal(&world, &mut rng),
        _ => {}
    }
    for _ in 0..faults.count {
        world.sleep_us(rng.below(if world.params.uses_journals { 60_000 } else { 20_000 })).await;
        if world.actors_should_stop.get() || kinds.is_empty() {
            return;
        }
        match rng.pick(&kinds) {
            FaultKind::SlowIo => delay_operations(&world, &mut rng),
            FaultKind::TemporaryIoStall => stall_operations(&world, &mut rng).await,
            FaultKind::IoError => fail_operations(&world, &mut rng),
            FaultKind::DiskFull => fill_disk(&world, &mut rng).await,
            FaultKind::FileDescriptorShortage => limit_descriptors(&world, &mut rng).await,
            FaultKind::BufferShortage => limit_buffers(&world, &mut rng).await,
            FaultKind::ClockDisturbance => disturb_clock(&world, &mut rng).await,
            FaultKind::BitFlip => {
                let partition = rng.index(world.partitions.len());
                file_damage::flip_log_bit(&world, partition, &mut rng);
            }
            FaultKind::LostOrMisdirectedWrite => lose_or_misdirect_write(&world, &mut rng),
            FaultKind::PartitionIoHang => hang_partition_io(&world, &mut rng),
            FaultKind::JournalError => fail_journal(&world, &mut rng),
        }
    }
}

/// Makes one partition's writes or syncs hang until the process winds down. Its batches then cannot
/// drain, and pin the journal's space.
fn hang_partition_io(world: &World, rng: &mut Rng) {
    let op = rng.pick(&[IoOp::Write, IoOp::Sync]);
    let partition = rng.index(world.partitions.len());
    world.log_event(&format!("p{partition} every {op:?} hangs"));
    if op == IoOp::Write {
        world.injected_faults.borrow_mut().record_hung_writes(&world.params);
    }
    let dir = partition_dir(partition).to_string_lossy().into_owned();
    world.sim.disk().inject(Fault::stall().of(op).on(dir).for_ever());
}

fn fail_journal(world: &World, rng: &mut Rng) {
    let op = rng.pick(&[IoOp::Write, IoOp::Sync]);
    let nth = rng.between(1, 8);
    let times = rng.pick(&[1, 1, 3, u64::MAX]);
    world.log_event(&format!("{op:?} of a journal fails, from the {nth}th on, {times} times"));
    world.injected_faults.borrow_mut().record_error(op, errno::EIO);
    let fault = Fault::fail(errno::EIO).of(op).on(".journal");
    world.sim.disk().inject(fault.from_nth(nth).times(times));
}

/// Makes a write report success although it is lost, or lands at another position in its file.
fn lose_or_misdirect_write(world: &World, rng: &mut Rng) {
    let file = rng.pick(&[".log", ".log", ".index"]);
    let by = rng.between(1, 20) as i64 - 10;
    let fault = if by == 0 { Fault::lose_write() } else { Fault::misdirect_write(by) };
    let fault = if rng.chance(1, 2) { Fault::lose_write() } else { fault };
    world.log_event(&format!("a write to {file} will lie ({by})"));
    world.sim.disk().inject(fault.on(file).from_nth(rng.between(1, 6)));
}

/// Sometimes injects faults before a process opens its partitions, so that recovery encounters
/// errors.
pub(crate) fn inject_recovery_faults(world: &World, rng: &mut Rng) {
    if world.params.uses_journals && world.params.faults.disk_full && rng.chance(1, 3) {
        world.log_event("the disk is full");
        world.injected_faults.borrow_mut().disk_may_be_full = true;
        world.sim.disk().set_capacity(world.sim.disk().used() + rng.pick(&[0, 16 << 10]));
    }
    if !world.params.faults.io_errors || !rng.chance(1, 2) {
        return;
    }
    if rng.chance(1, 2) {
        return fail_operations(world, rng);
    }
    if world.params.uses_journals && rng.chance(1, 2) {
        let at = rng.below(64) << 12;
        world.log_event(&format!("byte {at} of the journals is unreadable"));
        world.injected_faults.borrow_mut().record_error(IoOp::Read, errno::EIO);
        let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(".journal");
        world.sim.disk().inject(fault.over(at..at + 1).for_ever());
        return;
    }
    world.log_event("some reads of a log will fail");
    world.injected_faults.borrow_mut().record_error(IoOp::Read, errno::EIO);
    let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(".log");
    // Recovery reports unreadable bytes only if a second read fails too.
    world.sim.disk().inject(fault.from_nth(rng.between(1, 4)).times(rng.between(1, 3)));
}

/// Lifts all injected faults and resource limits.
pub(crate) fn clear_faults(world: &World) {
    let disk = world.sim.disk();
    disk.lift_all();
    disk.set_capacity(u64::MAX);
    disk.set_open_files_max(usize::MAX);
    disk.buffers().set_limit(world.params.pool_bytes);
    world.sim.clock().hold_ceiling(false);
    world.log_event("everything works again");
}

fn delay_operations(world: &World, rng: &mut Rng) {
    let op = rng.pick(INJECTABLE_ERRORS).0;
    let file = rng.pick(FAULT_PATH_PATTERNS);
    let by = Duration::from_micros(rng.between(1_000, 100_000));
    let times = rng.between(1, 20);
    world.log_event(&format!("{times} x {op:?} of {file} take {by:?} longer"));
    world.sim.disk().inject(Fault::delay(by).of(op).on(file).times(times));
}

async fn stall_operations(world: &World, rng: &mut Rng) {
    let op = rng.pick(INJECTABLE_ERRORS).0;
    let file = rng.pick(FAULT_PATH_PATTERNS);
    world.log_event(&format!("{op:?} of {file} stalls"));
    let fault = Fault::stall().of(op).on(file).from_nth(rng.between(1, 4));
    let fault = world.sim.disk().inject(fault.times(rng.between(1, 3)));
    world.sleep_us(rng.between(1_000, 300_000)).await;
    world.sim.disk().lift(fault);
    world.record_coverage_if(world.sim.disk().hits(fault) > 0, Probe::Stalled);
}

fn fail_operations(world: &World, rng: &mut Rng) {
    let (op, errno) = rng.pick(INJECTABLE_ERRORS);
    let file = rng.pick(FAULT_PATH_PATTERNS);
    let nth = rng.between(1, 8);
    let times = rng.pick(&[1, 1, 3, u64::MAX]);
    world.log_event(&format!(
        "{op:?} of {file} answers {errno}, from the {nth}th on, {times} times"
    ));
    world.injected_faults.borrow_mut().record_error(op, errno);
    world.injected_faults.borrow_mut().may_lose_manifests |=
        op == IoOp::Read && "/manifest".contains(file);
    world.injected_faults.borrow_mut().may_lose_consumer_offsets |=
        op == IoOp::Read && "/consumer_offsets".contains(file);
    world.sim.disk().inject(Fault::fail(errno).of(op).on(file).from_nth(nth).times(times));
}

/// Fills the disk for a while, then frees the space again.
async fn fill_disk(world: &World, rng: &mut Rng) {
    let disk = world.sim.disk();
    let left = rng.pick(&[0, 4 << 10, 100 << 10, 2 << 20]);
    world.log_event(&format!("{left} bytes of space are left"));
    world.injected_faults.borrow_mut().disk_may_be_full = true;
    disk.set_capacity(disk.used() + left);
    world.sleep_us(rng.between(1_000, 100_000)).await;
    disk.set_capacity(u64::MAX);
    world.log_event("space is back");
}

async fn limit_descriptors(world: &World, rng: &mut Rng) {
    let disk = world.sim.disk();
    let left = rng.below(2) as usize;
    world.log_event(&format!("{left} descriptors are left"));
    world.injected_faults.borrow_mut().may_lack_descriptors = true;
    disk.set_open_files_max(disk.open_files() + left);
    world.sleep_us(rng.between(1_000, 300_000)).await;
    disk.set_open_files_max(usize::MAX);
    world.log_event("descriptors are back");
}

/// Shrinks the buffer pool for a while, as if other work used the shard's memory.
async fn limit_buffers(world: &World, rng: &mut Rng) {
    let buffers = world.sim.disk().buffers();
    let left = rng.pick(&[0, 4 << 10, 64 << 10]);
    world.log_event(&format!("{left} bytes of buffers are left"));
    world.injected_faults.borrow_mut().may_lack_buffers = true;
    buffers.set_limit(buffers.used() + left);
    world.sleep_us(rng.between(1_000, 50_000)).await;
    buffers.set_limit(world.params.pool_bytes);
    world.log_event("buffers are back");
}

async fn disturb_clock(world: &World, rng: &mut Rng) {
    world.update_highest_clock_us();
    let clock = world.sim.clock();
    if rng.chance(1, 3) {
        world.log_event("the ceiling of the clock is held");
        clock.hold_ceiling(true);
        // `hold_ceiling` freezes the upper bound for batch timestamps, which is up to two seconds
        // ahead of the current time. Step the clock forward so that it may reach the bound, which
        // makes appends wait.
        clock.step(rng.between(0, 3_000_000) as i64);
        world.update_highest_clock_us();
        world.sleep_us(rng.between(1_000, 100_000)).await;
        world
            .record_coverage_if(clock.now_us() >= clock.ceiling_us(), Probe::TimestampBoundReached);
        clock.hold_ceiling(false);
        return;
    }
    let by = rng.pick(&[-3_600_000_000, -1_500_000, -1, 500_000, 3_600_000_000]);
    world.log_event(&format!("the clock steps by {by} us"));
    world.record_coverage_if(by < 0, Probe::ClockJumpedBack);
    clock.step(by);
}
