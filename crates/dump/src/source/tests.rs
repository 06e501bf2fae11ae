//! Tests of `Source`: mapped and buffered windows, links, holes, and files that shrink.

use std::io::Write;

use super::*;
use crate::testing::{set_len, temporary_file};

const MMAP_ACCESS: AccessOptions =
    AccessOptions { use_mmap: true, use_direct_io: false, ignore_locks: false };

#[test]
fn mapped_and_buffered_windows_return_the_same_bytes() {
    let bytes: Vec<u8> = (0..3_000_000u32).map(|i| (i * 7 + i / 251) as u8).collect();
    let file = temporary_file(&bytes);
    for (map, pattern) in [
        (true, AccessPattern::Sequential),
        (true, AccessPattern::Sparse),
        (false, AccessPattern::Sequential),
        (false, AccessPattern::Sparse),
    ] {
        let access = AccessOptions { use_mmap: map, ..AccessOptions::default() };
        let mut source = Source::open(&file, SymlinkPolicy::Refuse, access).expect("opened");
        source.set_pattern(pattern);
        assert_eq!(source.len(), bytes.len() as u64);
        // The cases are: a small step forwards, a window across the read-ahead limit, one longer
        // than the read-ahead, a step backwards, and windows at the end of the file.
        for (at, len) in [
            (0, 256),
            (100, 256),
            (1_048_500, 256),
            (1_048_501, 2_000_000),
            (3, 10),
            (2_999_990, 256),
            (3_000_000, 1),
            (u64::MAX, u64::MAX),
        ] {
            let window = source.read_window(at, len).expect("a window");
            let start = (at as usize).min(bytes.len());
            let least = (len as usize).min(bytes.len() - start);
            assert!(window.len() >= least, "map {map}: {at}, {len}");
            assert!(window == &bytes[start..start + window.len()], "map {map}: {at}, {len}");
        }
    }
}

#[test]
fn reading_a_file_that_has_shrunk_is_an_error() {
    let file = temporary_file(&[1; 5000]);
    let access = AccessOptions::default();
    let mut source = Source::open(&file, SymlinkPolicy::Refuse, access).expect("opened");
    set_len(&file, 100);
    let error = source.read_window(0, 256).expect_err("shrunk");
    assert!(matches!(error, Failure::FileShrank { old_len: 5000, new_len: 100, .. }), "{error}");
}

/// Without the signal handler, the access beyond the new end would kill this process with SIGBUS.
#[test]
fn truncating_a_mapped_file_is_an_error_instead_of_sigbus() {
    let file = temporary_file(&vec![7; 1 << 20]);
    let mut source = Source::open(&file, SymlinkPolicy::Refuse, MMAP_ACCESS).expect("opened");
    assert!(source.check_not_truncated().is_ok());
    let other = Source::open(&file, SymlinkPolicy::Refuse, MMAP_ACCESS).expect("opened");
    set_len(&file, 5000);
    let window = source.read_window(4000, 1 << 20).expect("nothing was touched yet");
    assert_eq!((window[0], window[900_000]), (7, 0), "the truncated part reads as zeros");
    for error in [
        source.read_window(0, 1).map(|_| ()),
        source.check_not_truncated(),
        other.check_not_truncated(),
    ] {
        let error = error.expect_err("shrunk");
        assert!(
            matches!(error, Failure::FileShrank { old_len: 1_048_576, new_len: 5000, .. }),
            "{error}"
        );
    }
}

#[test]
fn a_read_of_a_truncated_file_is_retried_a_limited_number_of_times() {
    let file = temporary_file(&vec![7; 1 << 20]);
    let truncate = |len| set_len(&file, len);
    let read = |source: &mut Source| {
        let len = source.read_window(0, u64::MAX)?.len();
        source.check_not_truncated()?;
        Ok(len as u64)
    };
    for access in [AccessOptions::default(), MMAP_ACCESS] {
        File::create(&file).and_then(|mut f| f.write_all(&[7; 9000])).expect("written");
        let mut source = Source::open(&file, SymlinkPolicy::Refuse, access).expect("opened");
        let mut attempts = 0;
        let done = source.retry_if_truncated(|source| {
            attempts += 1;
            if attempts == 1 {
                truncate(5000);
            }
            read(source)
        });
        assert_eq!((done.ok(), attempts, source.len()), (Some(5000), 2, 5000));
        let mut len = 5000;
        let done = source.retry_if_truncated(|source| {
            len -= 100;
            truncate(len);
            read(source)
        });
        assert!(matches!(done, Err(Failure::FileShrank { new_len: 4700, .. })), "{done:?}");
        let mut attempts = 0;
        let done: Result<(), _> = source.retry_if_truncated(|source| {
            attempts += 1;
            source.refresh_len_and_discard_buffer()?;
            Err(Failure::unusable_path(&file, "never again"))
        });
        assert!(done.is_err() && attempts == 1, "only truncation causes a retry");
    }
    // Once a mapping has returned zeros for truncated pages, a retry does not clear the error.
    File::create(&file).and_then(|mut f| f.write_all(&vec![7; 1 << 20])).expect("written");
    flock::forget_locks();
    let mut source = Source::open(&file, SymlinkPolicy::Refuse, MMAP_ACCESS).expect("opened");
    let done = source.retry_if_truncated(|source| {
        truncate(5000);
        let _ = source.read_window(4000, 1 << 20).map(|window| window[900_000]);
        source.check_not_truncated()
    });
    assert!(matches!(done, Err(Failure::FileShrank { old_len: 1_048_576, .. })), "{done:?}");
}

#[test]
fn symlinks_are_followed_only_if_the_policy_allows_it() {
    let file = temporary_file(b"x");
    let link = temporary_file(b"");
    std::fs::remove_file(&link).expect("removed");
    std::os::unix::fs::symlink(&file, &link).expect("linked");
    let access = MMAP_ACCESS;
    assert!(Source::open(&link, SymlinkPolicy::Follow, access).is_ok());
    assert!(Source::open(&link, SymlinkPolicy::Refuse, access).is_err());
}

#[test]
fn devices_and_directories_are_refused() {
    for path in ["/dev/null", "/"] {
        let open = Source::open(Path::new(path), SymlinkPolicy::Follow, MMAP_ACCESS);
        assert!(matches!(open, Err(Failure::UnusablePath { .. })), "{path}");
    }
}

#[test]
fn seeking_for_data_skips_a_hole_at_the_end_of_a_sparse_file() {
    let file = temporary_file(&[1; 4096]);
    let len = 1 << 40;
    set_len(&file, len);
    let source = Source::open(&file, SymlinkPolicy::Refuse, MMAP_ACCESS).expect("opened");
    assert_eq!(source.position_after_file_hole(0), 0);
    // A file system without SEEK_DATA reports data everywhere, which is correct but slower.
    let next = source.position_after_file_hole(1 << 20);
    assert!(next == len || next == 1 << 20, "{next}");
}

#[test]
fn first_nonzero_finds_a_byte_at_any_position() {
    for len in [0, 1, 63, 64, 65, 1000] {
        let mut bytes = vec![0; len];
        assert_eq!(first_nonzero(&bytes), None);
        for at in 0..len {
            bytes[at] = 1;
            assert_eq!(first_nonzero(&bytes), Some(at), "{len}");
            bytes[at] = 0;
        }
    }
}
