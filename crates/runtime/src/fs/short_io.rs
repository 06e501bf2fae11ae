//! Completes reads and writes by repeating calls that were short or interrupted.

use std::io;

use corelog_io::BLOCK;

/// The maximum number of calls for one write, and of consecutive interruptions of a read. The
/// transfer fails when it reaches this limit.
const IO_ATTEMPTS_MAX: usize = 1024;

/// The bytes of a complete read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FullReadData<R> {
    /// A single call returned all the bytes. This is the usual case.
    FromOneCall(R),
    /// The bytes of several calls, concatenated.
    Concatenated(Vec<u8>),
}

/// Reads `[at, at + len)`, or up to the end of the file, by calling `once(at, len)` repeatedly.
///
/// A call may return a short read that ends anywhere. The rest is then requested from the last
/// block boundary, as O_DIRECT requires. Only a call that returns no new bytes proves that the file
/// has ended. Otherwise a short read could be mistaken for the end of a log, and recovery would
/// truncate the data after it. If `file_len` is known, a read that ends exactly there needs no
/// further call.
///
/// An empty result proves nothing until `current_len` confirms it. A polled io_uring, which glommio
/// uses, can report 0 bytes for a read that crosses the end of the file, as seen on Linux 6.1.
pub(crate) async fn read_all<R: AsRef<[u8]>>(
    at: u64,
    len: usize,
    file_len: Option<u64>,
    current_len: impl AsyncFn() -> io::Result<u64>,
    once: impl AsyncFn(u64, usize) -> io::Result<R>,
) -> io::Result<FullReadData<R>> {
    let first = read_with_retries(&once, at, len).await?;
    let mut joined = Vec::new();
    let mut false_ends = 0;
    // Each pass adds at least one byte or counts a false end, so the loop is bounded.
    loop {
        let done = joined.len().max(first.as_ref().len());
        if done >= len || file_len == Some(at + done as u64) {
            break;
        }
        let from = done / BLOCK * BLOCK;
        let more = read_with_retries(&once, at + from as u64, len - from).await?;
        if more.as_ref().is_empty() && current_len().await? > at + done as u64 {
            false_ends += 1;
            if false_ends == IO_ATTEMPTS_MAX {
                let text = "reads return nothing before the end of the file";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
            continue;
        }
        let Some(new) = more.as_ref().get(done - from..).filter(|new| !new.is_empty()) else {
            break;
        };
        if joined.is_empty() {
            joined.reserve_exact(len);
            joined.extend_from_slice(first.as_ref());
        }
        joined.extend_from_slice(new);
    }
    Ok(if joined.is_empty() {
        FullReadData::FromOneCall(first)
    } else {
        FullReadData::Concatenated(joined)
    })
}

async fn read_with_retries<R>(
    once: &impl AsyncFn(u64, usize) -> io::Result<R>,
    at: u64,
    len: usize,
) -> io::Result<R> {
    for _ in 1..IO_ATTEMPTS_MAX {
        match once(at, len).await {
            Err(e) if is_interruption(&e) => {}
            other => return other,
        }
    }
    once(at, len).await
}

/// Writes `len` bytes by calling `once(done)` repeatedly. `once` writes some or all of the bytes
/// after the first `done`, and returns how many it wrote.
pub(crate) async fn write_all(
    len: usize,
    once: impl AsyncFn(usize) -> io::Result<usize>,
) -> io::Result<()> {
    let mut done = 0;
    let mut last = None;
    for _ in 0..IO_ATTEMPTS_MAX {
        match once(done).await {
            // Count whole blocks only. A partly written block is written again.
            Ok(count) => match count / BLOCK * BLOCK {
                0 => {
                    let text = "the write made no progress";
                    return Err(io::Error::new(io::ErrorKind::WriteZero, text));
                }
                moved => done += moved,
            },
            Err(e) if is_interruption(&e) => last = Some(e),
            Err(e) => return Err(e),
        }
        if done >= len {
            return Ok(());
        }
    }
    // All attempts are used up. Return the last EINTR or EAGAIN, if there was one.
    Err(last.unwrap_or_else(|| io::Error::new(io::ErrorKind::WriteZero, "too many short writes")))
}

/// Whether the error is transient (EINTR or EAGAIN), so that the same call should be repeated.
fn is_interruption(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_lite::future::block_on;

    use super::FullReadData::{Concatenated, FromOneCall};
    use super::*;

    fn file_contents(len: usize) -> Vec<u8> {
        (0..len).map(|at| (at / BLOCK) as u8).collect()
    }

    /// Reads `[0, len)` of a file of `size` bytes. Each call returns at most the next entry of
    /// `limits`, where 0 means an interruption. Returns the number of calls and the bytes.
    fn read_scripted(
        size: usize,
        len: usize,
        limits: &[usize],
        known: Option<u64>,
    ) -> (usize, FullReadData<Vec<u8>>) {
        let file = file_contents(size);
        let calls = RefCell::new(0);
        let once = async |at: u64, len: usize| {
            let limit = limits.get(*calls.borrow()).copied();
            *calls.borrow_mut() += 1;
            if limit == Some(0) {
                return Err(io::Error::from_raw_os_error(libc::EINTR));
            }
            let from = (at as usize).min(size);
            let to = (from + len.min(limit.unwrap_or(len))).min(size);
            Ok(file[from..to].to_vec())
        };
        let whole =
            block_on(read_all(0, len, known, async || Ok(size as u64), once)).expect("it reads");
        (calls.take(), whole)
    }

    #[test]
    fn read_all_completes_short_and_interrupted_reads() {
        // Each row has the file's size, the length to read, the limits of the calls, the expected
        // number of calls, and whether the first call returns all the bytes.
        let cases: [(usize, usize, &[usize], usize, bool); 10] = [
            // One call returns everything.
            (9 * BLOCK, 4 * BLOCK, &[], 1, true),
            // A second call confirms the end of the file, wherever it is.
            (2 * BLOCK + 7, 4 * BLOCK, &[], 2, true),
            (2 * BLOCK, 4 * BLOCK, &[], 2, true),
            (0, 4 * BLOCK, &[], 2, true),
            // One short read, then two short reads, at block boundaries.
            (9 * BLOCK, 4 * BLOCK, &[BLOCK], 2, false),
            (9 * BLOCK, 8 * BLOCK, &[BLOCK, 3 * BLOCK], 3, false),
            // Short reads inside a block, which look like the end of the file, and short reads near
            // the real end.
            (9 * BLOCK, 4 * BLOCK, &[BLOCK + 512], 2, false),
            (4 * BLOCK + 9, 8 * BLOCK, &[7, BLOCK + 7, BLOCK - 1], 5, false),
            (4 * BLOCK + 9, 8 * BLOCK, &[BLOCK], 3, false),
            // Interrupted before the first read and between reads.
            (9 * BLOCK, 4 * BLOCK, &[0, BLOCK, 0], 4, false),
        ];
        for (size, len, limits, calls, is_one_piece) in cases {
            let bytes = file_contents(size.min(len));
            let want = if is_one_piece { FromOneCall(bytes) } else { Concatenated(bytes) };
            let read = read_scripted(size, len, limits, None);
            assert_eq!(read, (calls, want), "{size} {len} {limits:?}");
        }
    }

    #[test]
    fn many_short_reads_are_not_mistaken_for_the_end_of_the_file() {
        let blocks = IO_ATTEMPTS_MAX + 2;
        let (calls, bytes) =
            read_scripted(blocks * BLOCK, blocks * BLOCK, &vec![BLOCK; blocks], None);
        assert_eq!(calls, blocks);
        assert!(bytes == Concatenated(file_contents(blocks * BLOCK)));
    }

    #[test]
    fn empty_reads_are_not_mistaken_for_the_end_of_the_file() {
        let read = |empty_reads: usize| {
            let calls = RefCell::new(0);
            let once = async |_, _| {
                *calls.borrow_mut() += 1;
                Ok(if *calls.borrow() > empty_reads { file_contents(619) } else { Vec::new() })
            };
            block_on(read_all(0, BLOCK, Some(619), async || Ok(619), once))
        };
        assert_eq!(read(3).expect("it reads"), Concatenated(file_contents(619)));
        assert_eq!(read(usize::MAX).expect_err("bounded").kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_known_file_length_saves_the_read_that_confirms_eof() {
        let size = 2 * BLOCK + 7;
        let known = Some(2 * BLOCK as u64 + 7);
        assert_eq!(
            read_scripted(size, 4 * BLOCK, &[], known),
            (1, FromOneCall(file_contents(size)))
        );
        assert_eq!(
            read_scripted(size, 4 * BLOCK, &[BLOCK + 7], known),
            (2, Concatenated(file_contents(size)))
        );
        assert_eq!(
            read_scripted(3 * BLOCK, 4 * BLOCK, &[size + 1], known),
            (3, Concatenated(file_contents(3 * BLOCK)))
        );
    }

    /// Writes `len` bytes. Each call returns the next entry of `responses`; after those, a call
    /// writes all remaining bytes. Returns the start offset of each call, and the result.
    fn write_scripted(
        len: usize,
        responses: &[Result<usize, i32>],
    ) -> (Vec<usize>, io::Result<()>) {
        let calls = RefCell::new(Vec::new());
        let once = async |done: usize| {
            let response = responses.get(calls.borrow().len()).copied();
            calls.borrow_mut().push(done);
            response.unwrap_or(Ok(len - done)).map_err(io::Error::from_raw_os_error)
        };
        let result = block_on(write_all(len, once));
        (calls.take(), result)
    }

    #[test]
    fn write_all_completes_short_and_interrupted_writes() {
        type WriteResultsAndExpectedOffsets = (&'static [Result<usize, i32>], &'static [usize]);
        let cases: [WriteResultsAndExpectedOffsets; 4] = [
            (&[], &[0]),
            (&[Ok(BLOCK)], &[0, BLOCK]),
            // A partly written block is written again from its start.
            (&[Ok(2 * BLOCK + 512), Ok(BLOCK)], &[0, 2 * BLOCK, 3 * BLOCK]),
            (&[Err(libc::EINTR), Ok(BLOCK), Err(libc::EAGAIN)], &[0, 0, BLOCK, BLOCK]),
        ];
        for (responses, calls) in cases {
            let (from, result) = write_scripted(4 * BLOCK, responses);
            assert_eq!(from, calls, "{responses:?}");
            result.expect("it writes");
        }
    }

    #[test]
    fn a_read_or_write_fails_on_errors_or_lack_of_progress() {
        // After a short write, the next call reports the cause.
        let (from, result) = write_scripted(4 * BLOCK, &[Ok(2 * BLOCK), Err(libc::ENOSPC)]);
        assert_eq!(from, [0, 2 * BLOCK]);
        assert_eq!(result.expect_err("no space").raw_os_error(), Some(libc::ENOSPC));
        let (_, result) = write_scripted(4 * BLOCK, &[Ok(BLOCK), Ok(BLOCK - 1)]);
        assert_eq!(result.expect_err("no block").kind(), io::ErrorKind::WriteZero);
        // Retries are bounded. Both reads and writes then return the error of the last call.
        let (from, result) = write_scripted(BLOCK, &[Err(libc::EINTR); IO_ATTEMPTS_MAX]);
        assert_eq!(from.len(), IO_ATTEMPTS_MAX);
        assert_eq!(result.expect_err("interrupted").raw_os_error(), Some(libc::EINTR));
        let (from, result) =
            write_scripted((IO_ATTEMPTS_MAX + 1) * BLOCK, &[Ok(BLOCK); IO_ATTEMPTS_MAX]);
        assert_eq!(from.len(), IO_ATTEMPTS_MAX);
        assert_eq!(result.expect_err("too slow").kind(), io::ErrorKind::WriteZero);
        let once = async |_, _| Err::<Vec<u8>, _>(io::Error::from_raw_os_error(libc::EIO));
        let error =
            block_on(read_all(0, BLOCK, None, async || Ok(0), once)).expect_err("an error ends it");
        assert_eq!(error.raw_os_error(), Some(libc::EIO));
        let once = async |_, _| Err::<Vec<u8>, _>(io::Error::from_raw_os_error(libc::EINTR));
        let error =
            block_on(read_all(0, BLOCK, None, async || Ok(0), once)).expect_err("interrupted");
        assert_eq!(error.raw_os_error(), Some(libc::EINTR));
    }
}
