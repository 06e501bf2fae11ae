//! `extract --pipe`: writes payloads to one shell process, until the process exits or the selection
//! ends.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{ChildStdin, Command, ExitStatus, Stdio};

use crate::commands::extract::args::PayloadFraming;
use crate::commands::show::last_messages::visit_selection;
use crate::failure::Failure;
use crate::scan::select::Selection;
use crate::scan::visit::Order;
use crate::scan::walk::Flow;
use crate::session::Session;
use crate::source::discover::Partition;

/// Writes the selected payloads to `command`, which inherits standard output. Only the pipe and a
/// 64 KiB buffer hold unread data, so a slow command applies backpressure.
pub(super) fn pipe_payloads(
    session: &mut Session,
    partitions: &[Partition],
    selection: &Selection,
    command: &str,
    framing: PayloadFraming,
) -> Result<(), Failure> {
    let failed = |operation: &str, error: io::Error| Failure::PipeCommand {
        command: command.to_string(),
        why: format!("cannot {operation}: {error}"),
    };
    session.out.flush()?;
    let mut child = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::piped())
        .spawn()
        .map_err(|error| failed("start the shell", error))?;
    let Some(stdin) = child.stdin.take() else {
        return Err(failed("write to the command", io::Error::other("no pipe")));
    };
    let mut command_stdin = Some(BufWriter::with_capacity(1 << 16, stdin));
    let walked =
        visit_selection(session, partitions, selection, Order::Forwards, &mut |_, at, batch| {
            for frame in selection.messages(&batch, at.start_offset) {
                let Some(pipe) = &mut command_stdin else { return Ok(Flow::Stop) };
                match write_payload(pipe, frame.payload(), framing) {
                    Ok(()) => {}
                    // The command has closed its input.
                    Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                        close_broken_pipe(&mut command_stdin)
                    }
                    Err(error) => return Err(failed("write to the command", error)),
                }
            }
            Ok(Flow::Continue)
        });
    let flushed = match command_stdin.take().map(|mut pipe| pipe.flush()) {
        Some(Err(error)) if error.kind() != ErrorKind::BrokenPipe => {
            Err(failed("write to the command", error))
        }
        _ => Ok(()),
    };
    // The pipe is closed now, so the command will exit. Wait for it even if reading or writing
    // failed.
    let status = child.wait().map_err(|error| failed("wait for the command", error))?;
    walked?;
    flushed?;
    match describe_failure(status) {
        None => Ok(()),
        Some(why) => {
            session.report_failure(Failure::PipeCommand { command: command.to_string(), why })
        }
    }
}

fn write_payload(pipe: &mut impl Write, payload: &[u8], framing: PayloadFraming) -> io::Result<()> {
    match framing {
        PayloadFraming::Length => {
            // A payload's length is a u32 in its frame.
            let len = u32::try_from(payload.len()).map_err(io::Error::other)?;
            pipe.write_all(&len.to_le_bytes())?;
            pipe.write_all(payload)
        }
        PayloadFraming::Line => {
            pipe.write_all(payload)?;
            pipe.write_all(b"\n")
        }
    }
}

/// Closes a broken pipe and discards the buffered bytes.
fn close_broken_pipe(command_stdin: &mut Option<BufWriter<ChildStdin>>) {
    if let Some(pipe) = command_stdin.take() {
        drop(pipe.into_parts());
    }
}

/// Describes an unsuccessful exit status. Returns `None` on success.
fn describe_failure(status: ExitStatus) -> Option<String> {
    match (status.code(), status.signal()) {
        (Some(0), _) => None,
        (Some(code), _) => Some(format!("failed with exit code {code}")),
        (None, Some(signal)) => Some(format!("killed by signal {signal}")),
        (None, None) => Some(format!("failed with {status}")),
    }
}
