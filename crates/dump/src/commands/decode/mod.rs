//! `decode`: decodes the hex bytes of a wire type and prints the value. The input is one value on
//! the command line, or one value per line of standard input.

pub(crate) mod args;
mod unhex;
pub(crate) mod value;

use std::io::{self, BufRead, Read, Write};

use corelog_format::BATCH_BYTES_MAX;

use self::value::DecodedValue;
use crate::commands::decode::args::{DecodeArgs, WireType};
use crate::failure::Failure;
use crate::output::json::{self, DynWriter};
use crate::session::Session;

/// The maximum length of an input line: the largest batch in hex, plus a little white space.
const LINE_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX as usize + 64;

/// Decodes standard input, or the value on the command line. If that value is invalid, the exit
/// code is 1.
pub(crate) fn run(session: &mut Session, args: &DecodeArgs) -> Result<(), Failure> {
    if args.reads_stdin() {
        return decode_stdin(session, args.wire_type);
    }
    if !try_decode_and_print_line(&mut session.out, args.wire_type, args.hex.join(" ").as_bytes())?
    {
        session.record_damage();
    }
    Ok(())
}

/// Decodes each line of standard input, and prints and flushes one line for it.
fn decode_stdin(session: &mut Session, wire_type: WireType) -> Result<(), Failure> {
    let mut input = io::stdin().lock();
    let mut line = Vec::new();
    loop {
        match next_line(&mut input, &mut line, LINE_BYTES_MAX).map_err(Failure::Stdin)? {
            ReadLineOutcome::EndOfInput => return Ok(()),
            ReadLineOutcome::Complete => {
                try_decode_and_print_line(&mut session.out, wire_type, &line)?;
            }
            ReadLineOutcome::TooLong => {
                let error = format!("the line is longer than {LINE_BYTES_MAX} bytes");
                json::write_line(&mut session.out, &DecodedValue::Error { error })?;
            }
        }
        session.out.flush()?;
    }
}

/// Decodes one line of hex, and prints its value or an error object. Returns whether the input was
/// valid.
fn try_decode_and_print_line(
    out: DynWriter<'_>,
    wire_type: WireType,
    line: &[u8],
) -> io::Result<bool> {
    let bytes = unhex::unhex(line);
    let value = match &bytes {
        Ok(bytes) => DecodedValue::decode(wire_type, bytes).map_err(|why| why.to_string()),
        Err(position) => Err(format!("invalid hex at character {position}")),
    };
    let is_valid = value.is_ok();
    json::write_line(out, &value.unwrap_or_else(|error| DecodedValue::Error { error }))?;
    Ok(is_valid)
}

/// The result of reading a line.
#[derive(Debug, PartialEq, Eq)]
enum ReadLineOutcome {
    /// A complete line was read, without its newline.
    Complete,
    /// The line was skipped because it exceeds the maximum length.
    TooLong,
    /// The end of the input.
    EndOfInput,
}

/// Reads the next line into `line`, unless it has more than `max` bytes.
fn next_line(
    input: &mut impl BufRead,
    line: &mut Vec<u8>,
    max: usize,
) -> io::Result<ReadLineOutcome> {
    line.clear();
    if input.by_ref().take(max as u64 + 1).read_until(b'\n', line)? == 0 {
        return Ok(ReadLineOutcome::EndOfInput);
    }
    if line.pop_if(|last| *last == b'\n').is_some() || line.len() <= max {
        return Ok(ReadLineOutcome::Complete);
    }
    input.skip_until(b'\n').map(|_| ReadLineOutcome::TooLong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_whole_and_overlong_lines_are_skipped() {
        // With a three-byte buffer, lines span several reads.
        let mut input = io::BufReader::with_capacity(3, &b"abcd\n\n0123456789\nxyz"[..]);
        let mut line = Vec::new();
        let mut next = || {
            let what = next_line(&mut input, &mut line, 5).expect("no error in memory");
            (what, String::from_utf8(line.clone()).expect("ASCII"))
        };
        assert_eq!(next(), (ReadLineOutcome::Complete, "abcd".to_string()));
        assert_eq!(next(), (ReadLineOutcome::Complete, String::new()));
        assert_eq!(next().0, ReadLineOutcome::TooLong);
        assert_eq!(next(), (ReadLineOutcome::Complete, "xyz".to_string()));
        assert_eq!(next().0, ReadLineOutcome::EndOfInput);
    }
}
