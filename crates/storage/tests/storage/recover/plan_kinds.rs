//! A small directory for each kind of recovery plan.

use std::ops::Range;

use corelog_format::tier::{MANIFEST_COPY_FILE, RemoteManifest, RemoteSegment};
use corelog_format::{Manifest, Mark, SLOT_LEN};
use corelog_io::IoOp;
use corelog_io::sim::{Fault, Sim, errno};
use corelog_storage::{Cut, MANIFEST_FILE};

use crate::common::*;
use crate::journal::bypassed::killed;

/// The length of a batch.
pub(super) const LEN: u64 = 2_304;

/// What a start does besides opening the log.
#[derive(Clone)]
pub(super) enum Start {
    Plain,
    /// The segment is hard-linked.
    Linked(u64),
    /// The fault is permanent.
    With(Fault),
    Journaled,
    Cut(Cut),
    Widen(Range<u64>),
}

/// Writes a segment with one batch per offset.
pub(super) fn segment(sim: &Sim, offsets: Range<u64>) {
    let stored = |at| as_stored(&batch(at, &[2_000]), PARTITION, at, 100 + at);
    sim.disk()
        .put(log_file(offsets.start), &offsets.flat_map(stored).collect::<Vec<u8>>())
        .unwrap();
}

fn put(sim: &Sim, name: &str, bytes: &[u8]) {
    sim.disk().put(place().dir.join(name), bytes).unwrap();
}

/// Writes a manifest whose slots have these starts, and the mark at `next_offset` in `segment`.
pub(super) fn manifest(sim: &Sim, starts: [u64; 2], segment: u64, next_offset: u64) {
    let mark = Mark {
        segment,
        position: (next_offset - segment) * LEN,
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
    put(sim, MANIFEST_FILE, &[slot(0).encode(), slot(1).encode()].concat());
}

fn published(sim: &Sim, start: u64, segments: &[(u64, u64)]) {
    let segment = |&(base, end)| RemoteSegment {
        base,
        end,
        bytes: (end - base) * LEN,
        last_timestamp: 99 + end,
        ..Default::default()
    };
    let segments = segments.iter().map(segment).collect();
    put(
        sim,
        MANIFEST_COPY_FILE,
        &RemoteManifest {
            incarnation: 3,
            start,
            segments,
            last_timestamp: 200,
            ..Default::default()
        }
        .encode(),
    );
}

/// Builds the directory of `kind`, from a closed log with the segments 0..2 and 2..6.
pub(super) fn build(sim: &Sim, kind: &str) -> Start {
    let disk = sim.disk();
    let journaled = |sizes: &[usize], damaged: &[usize]| {
        killed(sim, sizes, damaged);
        Start::Journaled
    };
    match kind {
        "create" => return Start::Plain,
        "restore" => return journaled(&[300, 70_000, 300], &[0]),
        "proven" => return journaled(&[70_000, 70_000, 300], &[0]),
        "replay after a gap" => return journaled(&[70_000, 300, 70_000], &[0, 2]),
        _ => {}
    }
    segment(sim, 0..2);
    segment(sim, 2..6);
    manifest(sim, [0, 0], 2, 6);
    let mut start = Start::Plain;
    for change in kind.split(", ") {
        match change {
            "unmarked" => manifest(sim, [0, 0], 0, 1),
            "flipped" => disk.flip_bit(log_file(2), LEN + 900, 1).unwrap(),
            "torn" => disk.truncate(log_file(2), 8_192).unwrap(),
            "rolled" => segment(sim, 6..6),
            "blank" => segment(sim, 8..8),
            "stray" => segment(sim, 9..10),
            "missing" => disk.delete(log_file(2)).unwrap(),
            "never created" => manifest(sim, [0, 0], 6, 6),
            "foreign" => disk.delete(place().dir.join(MANIFEST_FILE)).unwrap(),
            "manifest lost" => put(sim, MANIFEST_FILE, &[1; 2 * SLOT_LEN]),
            "trimmed" => manifest(sim, [0, 2], 2, 6),
            "swap" => {
                put(sim, &format!("{:020}.repaired", 0), &disk.contents(log_file(0)).unwrap())
            }
            "first missing" => disk.delete(log_file(0)).unwrap(),
            "cut.tmp" | "unlink.tmp" => put(sim, change, &[]),
            "bucket ahead" => published(sim, 2, &[(2, 6), (6, 9)]),
            "first published" => published(sim, 0, &[(0, 2)]),
            "linked" => start = Start::Linked(2),
            "unreadable" => {
                let fault = Fault::fail(errno::EIO).of(IoOp::Read).on(name(&log_file(2)));
                start = Start::With(fault.over(4_096..4_097).for_ever());
            }
            "truncate" => start = Start::Cut(Cut::Truncate(1)),
            "truncate at 4" => start = Start::Cut(Cut::Truncate(4)),
            "reset" => start = Start::Cut(Cut::Reset(20)),
            "widen" => start = Start::Widen(0..9),
            other => panic!("unknown change {other}"),
        }
    }
    start
}
