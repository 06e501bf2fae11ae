//! `decode`: decodes the hex bytes of a wire type and prints the value. The input is one value on
//! the command line, or one value per line of standard input.

pub(crate) mod args;
mod unhex;

use std::io::{self, BufRead, Write};

use corelog_format::{
    BATCH_BYTES_MAX, BATCH_HEADER_LEN, Batch, Consumer, FormatError, Identifier, Name,
    OptionalPartition, OptionsBlock, Partitioning, PollingStrategy, UnverifiedBatch, UserHeaders,
};
use serde::Serialize;
use serde_json::json;

use crate::commands::decode::args::{DecodeArgs, WireType};
use crate::failure::Failure;
use crate::output::json::{self, DynWriter, LazyJsonArray};
use crate::output::render::{self, BatchHeaderJson};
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
                let text = format!("the line is longer than {LINE_BYTES_MAX} bytes");
                write_error(&mut session.out, text)?;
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
    let error = match unhex::unhex(line) {
        Err(position) => format!("invalid hex at character {position}"),
        Ok(bytes) => match write_value(out, wire_type, &bytes) {
            Ok(written) => {
                written?;
                return out.write_all(b"\n").map(|()| true);
            }
            Err(why) => why.to_string(),
        },
    };
    write_error(out, error).map(|()| false)
}

fn write_error(out: DynWriter<'_>, why: String) -> io::Result<()> {
    json::write_line(out, &json!({"error": why}))
}

/// Decodes `bytes` and writes the value. The outer result is the decoder's, and the inner one the
/// writer's. Nothing is written if decoding fails.
fn write_value(
    out: DynWriter<'_>,
    wire_type: WireType,
    bytes: &[u8],
) -> Result<io::Result<()>, FormatError> {
    let value = match wire_type {
        WireType::Name => json!({"name": Name::decode(bytes)?.as_str()}),
        WireType::Identifier => render::identifier_json(&Identifier::decode(bytes)?),
        WireType::Consumer => render::consumer_json(&Consumer::decode(bytes)?),
        WireType::OptionalPartition => json!({"partition_id": OptionalPartition::decode(bytes)?.0}),
        WireType::Partitioning => render::partitioning_json(&Partitioning::decode(bytes)?),
        WireType::PollingStrategy => render::polling_strategy_json(PollingStrategy::decode(bytes)?),
        WireType::UserHeaders => {
            return Ok(json::write(out, &render::user_headers_json(UserHeaders::decode(bytes)?)));
        }
        WireType::OptionsBlock => return Ok(write_options(out, OptionsBlock::decode(bytes)?)),
        WireType::Batch => return Ok(write_batch(out, verify_batch(bytes)?)),
    };
    Ok(json::write(out, &value))
}

fn write_options(out: DynWriter<'_>, block: OptionsBlock<'_>) -> io::Result<()> {
    json::write(
        out,
        &LazyJsonArray(|| block.iter().map(|(key, value)| render::user_header_json(key, value))),
    )
}

/// Verifies a batch, and checks that all keys of its user headers are strings.
fn verify_batch(bytes: &[u8]) -> Result<Batch<'_>, FormatError> {
    let batch = UnverifiedBatch::new(bytes)?.verify()?;
    let mut end = BATCH_HEADER_LEN;
    for frame in batch.frames() {
        end += frame.bytes().len();
        let block = frame.user_headers().bytes();
        UserHeaders::decode(block).map_err(|why| why.inside((end - block.len()) as u64))?;
    }
    Ok(batch)
}

fn write_batch(out: DynWriter<'_>, batch: Batch<'_>) -> io::Result<()> {
    #[derive(Serialize)]
    struct DecodedBatch<M> {
        #[serde(flatten)]
        header: BatchHeaderJson,
        messages: M,
    }
    let header = batch.header();
    let messages =
        LazyJsonArray(|| batch.frames().map(|frame| render::message_json(header, &frame)));
    json::write(out, &DecodedBatch { header: header.into(), messages })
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

/// Reads the next line into `line`, storing at most `max` bytes.
fn next_line(
    input: &mut impl BufRead,
    line: &mut Vec<u8>,
    max: usize,
) -> io::Result<ReadLineOutcome> {
    line.clear();
    let mut any = false;
    let mut too_long = false;
    loop {
        let chunk = match input.fill_buf() {
            Ok(chunk) => chunk,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(e) => return Err(e),
        };
        let newline = chunk.iter().position(|byte| *byte == b'\n');
        let taken = newline.unwrap_or(chunk.len());
        too_long |= line.len() + taken > max;
        if !too_long {
            line.extend_from_slice(&chunk[..taken]);
        }
        any |= !chunk.is_empty();
        let at_end = chunk.is_empty();
        input.consume(taken + usize::from(newline.is_some()));
        if newline.is_some() || at_end {
            return Ok(match (any, too_long) {
                (false, _) => ReadLineOutcome::EndOfInput,
                (true, false) => ReadLineOutcome::Complete,
                (true, true) => ReadLineOutcome::TooLong,
            });
        }
    }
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
