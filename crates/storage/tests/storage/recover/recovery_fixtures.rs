//! Builds a small partition directory for each kind of recovery plan.

use std::ops::Range;

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest, RemoteSegment};
use corelog_format::{Manifest, Mark, SLOT_LEN};
use corelog_storage::{Cut, MANIFEST_FILE};

use crate::common::*;
use crate::journal::bypassed_batches::append_kill_and_corrupt;

pub(super) const BATCH_LEN: u64 = 2_304;

/// The extra setup or action of a test startup, besides opening the log.
#[derive(Clone)]
pub(super) enum StartupMode {
    OpenOnly,
    /// The segment with this first offset is hard-linked.
    WithHardLinkedSegment(u64),
    /// This fault stays active in every startup.
    WithFault(Fault),
    Journaled,
    TruncateOrReset(Cut),
    ExtendWithMissingOffsets(Range<u64>),
}

/// Writes a segment with one batch per offset.
pub(super) fn write_segment(sim: &Sim, offsets: Range<u64>) {
    let stored = |at| stamp_batch_header(&batch(at, &[2_000]), PARTITION_ID, at, 100 + at);
    sim.disk()
        .put(log_file(offsets.start), &offsets.flat_map(stored).collect::<Vec<u8>>())
        .unwrap();
}

fn write_file(sim: &Sim, name: &str, bytes: &[u8]) {
    sim.disk().put(partition_file(name), bytes).unwrap();
}

/// Writes a manifest. `starts` has the log's start offset for each of the two slots. The durable
/// mark is at `next_offset` in `segment`.
pub(super) fn write_manifest(sim: &Sim, starts: [u64; 2], segment: u64, next_offset: u64) {
    let mark = Mark {
        segment,
        position: (next_offset - segment) * BATCH_LEN,
        next_offset,
        last_timestamp: 99 + next_offset,
    };
    let slot = |at: usize| Manifest {
        sequence: at as u64 + 1,
        incarnation: 3,
        first_offset: starts[at],
        adopted_end: 0,
        mark,
    };
    write_file(sim, MANIFEST_FILE, &[slot(0).encode(), slot(1).encode()].concat());
}

fn write_bucket_manifest_copy(sim: &Sim, start: u64, segments: &[(u64, u64)]) {
    let segment = |&(base, end)| RemoteSegment {
        base,
        end,
        bytes: (end - base) * BATCH_LEN,
        last_timestamp: 99 + end,
        ..Default::default()
    };
    let segments = segments.iter().map(segment).collect();
    let copy = RemoteManifest {
        incarnation: 3,
        start,
        segments,
        last_timestamp: 200,
        ..Default::default()
    };
    write_file(sim, MANIFEST_COPY_FILE, &copy.encode());
}

/// Builds the partition directory for the scenario named `kind`. Most names are comma-separated
/// lists of changes, which are applied to a closed log whose two segments hold offsets 0..2 and
/// 2..6.
pub(super) fn build_partition_directory(sim: &Sim, kind: &str) -> StartupMode {
    let disk = sim.disk();
    let journaled = |sizes: &[usize], damaged: &[usize]| {
        append_kill_and_corrupt(sim, sizes, damaged);
        StartupMode::Journaled
    };
    match kind {
        "create" => return StartupMode::OpenOnly,
        "restore" => return journaled(&[300, 70_000, 300], &[0]),
        "proven" => return journaled(&[70_000, 70_000, 300], &[0]),
        "replay after a gap" => return journaled(&[70_000, 300, 70_000], &[0, 2]),
        _ => {}
    }
    write_segment(sim, 0..2);
    write_segment(sim, 2..6);
    write_manifest(sim, [0, 0], 2, 6);
    let mut startup = StartupMode::OpenOnly;
    for change in kind.split(", ") {
        match change {
            "unmarked" => write_manifest(sim, [0, 0], 0, 1),
            "flipped" => disk.flip_bit(log_file(2), BATCH_LEN + 900, 1).unwrap(),
            "torn" => disk.truncate(log_file(2), 8_192).unwrap(),
            "rolled" => write_segment(sim, 6..6),
            "blank" => write_segment(sim, 8..8),
            "stray" => write_segment(sim, 9..10),
            "missing" => disk.delete(log_file(2)).unwrap(),
            "never created" => write_manifest(sim, [0, 0], 6, 6),
            "foreign" => disk.delete(manifest_path()).unwrap(),
            "manifest lost" => write_file(sim, MANIFEST_FILE, &[1; 2 * SLOT_LEN]),
            "trimmed" => write_manifest(sim, [0, 2], 2, 6),
            "swap" => write_file(
                sim,
                &format!("{:020}.repaired", 0),
                &disk.contents(log_file(0)).unwrap(),
            ),
            "first missing" => disk.delete(log_file(0)).unwrap(),
            "cut.tmp" | "unlink.tmp" | "empty.record.tmp" => write_file(sim, change, &[]),
            "bucket ahead" => write_bucket_manifest_copy(sim, 2, &[(2, 6), (6, 9)]),
            "first published" => write_bucket_manifest_copy(sim, 0, &[(0, 2)]),
            "linked" => startup = StartupMode::WithHardLinkedSegment(2),
            "unreadable" => {
                let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(file_name(&log_file(2)));
                startup = StartupMode::WithFault(fault.over(4_096..4_097).for_ever());
            }
            "truncate" => startup = StartupMode::TruncateOrReset(Cut::Truncate(1)),
            "truncate at 4" => startup = StartupMode::TruncateOrReset(Cut::Truncate(4)),
            "reset" => startup = StartupMode::TruncateOrReset(Cut::Reset(20)),
            "widen" => startup = StartupMode::ExtendWithMissingOffsets(0..9),
            other => panic!("unknown change {other}"),
        }
    }
    startup
}
