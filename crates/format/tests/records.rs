//! Tests of the two-slot records: slot selection, handling of damage, and stability of the
//! encoding.

use corelog_format::checksum::xxh3;
use corelog_format::{
    ClockRecord, FormatErrorKind as Kind, Manifest, Mark, SLOT_LEN, Slot, SlotError,
};

const ZEROS: [u8; SLOT_LEN] = [0; SLOT_LEN];

fn sample_manifest(sequence: u64) -> Manifest {
    Manifest {
        sequence,
        incarnation: 0x0102,
        first_offset: 7,
        adopted_end: 0,
        mark: Mark {
            segment: 5,
            position: 1 << 33,
            next_offset: 9_000_000_000,
            last_timestamp: 1_700_000_000_000_500,
        },
    }
}

/// Sets a slot's version and recomputes its checksum, as if a future release had written it.
fn with_version(mut slot: [u8; SLOT_LEN], version: u32) -> [u8; SLOT_LEN] {
    slot[16..20].copy_from_slice(&version.to_le_bytes());
    recompute_checksum(&mut slot);
    slot
}

fn recompute_checksum(slot: &mut [u8; SLOT_LEN]) {
    let sum = xxh3(&slot[16..]);
    slot[8..16].copy_from_slice(&sum.to_le_bytes());
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Pins the exact bytes of version 1, which future releases must be able to read.
#[test]
fn the_version_1_manifest_encoding_is_stable() {
    let slot = sample_manifest(3).encode();
    let expected = [
        "434c4f474d414e49",
        "475b5365a2b430dc",
        "0100000000000000",
        "0300000000000000",
        "0201000000000000",
        "0700000000000000",
        "0500000000000000",
        "0000000002000000",
        "001a711802000000",
        "f4411e18240a0600",
    ];
    assert_eq!(hex(&slot[..80]), expected.concat());
    assert_eq!(slot[80..], ZEROS[80..]);
    assert_eq!(Manifest::pick(&slot, &[]), Ok(Some((sample_manifest(3), Slot::A))));
    let adopted = Manifest { adopted_end: 0x0304, ..sample_manifest(3) };
    let slot = adopted.encode();
    assert_eq!((hex(&slot[80..88]), &slot[88..]), ("0403000000000000".into(), &ZEROS[88..]));
    assert_eq!(Manifest::pick(&slot, &[]), Ok(Some((adopted, Slot::A))));
}

/// Pins the exact bytes of version 1, which future releases must be able to read.
#[test]
fn the_version_1_clock_record_encoding_is_stable() {
    let record = ClockRecord { sequence: 258, ceiling_us: 1_700_000_000_000_500 };
    let slot = record.encode();
    let expected = [
        "434c4f47434c434b",
        "7bc1da579bee0ca7",
        "0100000000000000",
        "0201000000000000",
        "f4411e18240a0600",
    ];
    assert_eq!(hex(&slot[..40]), expected.concat());
    assert_eq!(slot[40..], ZEROS[40..]);
    assert_eq!(ClockRecord::pick(&[], &slot), Ok(Some((record, Slot::B))));
}

#[test]
fn no_record_is_returned_if_neither_slot_was_written() {
    for a in [&[][..], &ZEROS, &ZEROS[..100]] {
        for b in [&[][..], &ZEROS] {
            assert_eq!(Manifest::pick(a, b), Ok(None));
            assert_eq!(ClockRecord::pick(a, b), Ok(None));
        }
    }
}

#[test]
fn the_record_is_read_from_the_slot_with_the_higher_sequence_number() {
    for (a, b, slot) in [
        (1, 2, Slot::B),
        (2, 1, Slot::A),
        (3, 3, Slot::A),
        (u64::MAX, 0, Slot::A),
        (0, u64::MAX, Slot::B),
    ] {
        let picked = Manifest::pick(&sample_manifest(a).encode(), &sample_manifest(b).encode());
        assert_eq!(picked, Ok(Some((sample_manifest(a.max(b)), slot))));
    }
    assert_eq!((Slot::A.position(), Slot::B.position()), (0, 4096));
    assert_eq!((Slot::A.other(), Slot::B.other()), (Slot::B, Slot::A));
    let only_b = Manifest::pick(&ZEROS, &sample_manifest(4).encode());
    assert_eq!(only_b, Ok(Some((sample_manifest(4), Slot::B))));
}

/// Interrupts the write of the newer slot after each possible number of bytes. Either the other
/// slot is used, or the new slot is already complete: its contents are in the first sector, and the
/// rest is zero in both versions.
#[test]
fn a_torn_slot_falls_back_to_the_other() {
    let old = sample_manifest(8);
    let older = sample_manifest(7).encode();
    let new = sample_manifest(9).encode();
    for written in 0..=SLOT_LEN {
        let mut torn = older;
        torn[..written].copy_from_slice(&new[..written]);
        let (picked, slot) = Manifest::pick(&torn, &old.encode())
            .expect("slot B is whole")
            .expect("slot B was written");
        if torn == new {
            assert_eq!((picked, slot), (sample_manifest(9), Slot::A), "{written} bytes");
        } else {
            assert_eq!((picked, slot), (old, Slot::B), "{written} bytes");
        }
        assert!(written < 512 || torn == new, "all fields are in the first sector");
    }
}

#[test]
fn every_flipped_bit_of_a_slot_is_detected() {
    let good = sample_manifest(9).encode();
    let older = sample_manifest(8).encode();
    for bit in 0..SLOT_LEN * 8 {
        let mut bad = good;
        bad[bit / 8] ^= 1 << (bit % 8);
        let picked = Manifest::pick(&older, &bad);
        assert_eq!(picked, Ok(Some((sample_manifest(8), Slot::A))), "bit {bit}");
    }
}

#[track_caller]
fn expect_errors_of_both_slots(a: &[u8], b: &[u8]) -> [(u64, &'static str, Kind); 2] {
    match Manifest::pick(a, b) {
        Err(SlotError::BothDamaged { record: "manifest", faults }) => {
            faults.map(|fault| (fault.at, fault.field, fault.kind))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn two_damaged_slots_give_an_error_with_both_causes() {
    let good = sample_manifest(9).encode();
    let mut magic = good;
    let mut sum = good;
    let mut tail = good;
    magic[0] = b'X';
    sum[40] ^= 1;
    tail[100] = 5;
    recompute_checksum(&mut tail);
    let faults = expect_errors_of_both_slots(&magic, &sum);
    assert_eq!((faults[0].0, faults[0].1), (0, "magic"));
    assert_eq!((faults[1].0, faults[1].1), (8, "checksum"));
    assert!(matches!(faults[1].2, Kind::Checksum { .. }));

    let long = [&good[..], &[0]].concat();
    let faults = expect_errors_of_both_slots(&long, &tail);
    assert_eq!(faults[0].2, Kind::Trailing { extra: 1 });
    assert_eq!(faults[1], (100, "reserved", Kind::NotZero { found: 5 }));

    // One slot was never written and the other is unreadable, so the record is lost.
    let faults = expect_errors_of_both_slots(&good[..100], &ZEROS);
    assert_eq!(faults[0].2, Kind::Truncated { needed: 4096, have: 100 });
    assert_eq!(faults[1].2, Kind::Truncated { needed: 4096, have: 0 });
    let message = Manifest::pick(&magic, &sum).expect_err("both damaged").to_string();
    assert!(message.contains("manifest") && message.contains("slot B: checksum at byte 8"));
}

#[test]
fn a_record_of_another_type_is_rejected_by_its_magic() {
    let clock = ClockRecord { sequence: 1, ceiling_us: 5 }.encode();
    assert_eq!(expect_errors_of_both_slots(&clock, &clock)[0].1, "magic");
    let error = ClockRecord::pick(&sample_manifest(1).encode(), &[]).expect_err("a manifest");
    assert!(error.to_string().contains("clock record"), "{error}");
}

/// If a newer release wrote one slot, the other slot may be out of date and must not be used.
#[test]
fn an_unknown_version_is_rejected_even_if_the_other_slot_is_valid() {
    let old = sample_manifest(8).encode();
    let new = sample_manifest(9).encode();
    for version in [0, 5, 77, u32::MAX] {
        let unknown = with_version(new, version);
        for (a, b) in [(&old, &unknown), (&unknown, &old), (&unknown, &ZEROS), (&unknown, &unknown)]
        {
            let expected = SlotError::UnknownVersion { record: "manifest", found: version };
            assert_eq!(Manifest::pick(a, b), Err(expected));
        }
        // The version of a damaged slot is ignored.
        let mut damaged = unknown;
        damaged[4000] = 1;
        assert_eq!(Manifest::pick(&old, &damaged), Ok(Some((sample_manifest(8), Slot::A))));
    }
}
