//! The control socket: its address, and one request and reply per connection.
//!
//! It is a file in the data directory. An abstract socket would not reach a broker in another
//! network namespace, such as a container, and any local user could take its name first. An
//! abstract socket is used only if the file system is read-only, and a command then checks the
//! listener's uid.
//!
//! The request `back-up`, NUL, two digits for `--link` and `--refer-to-bucket`, an absolute path, NUL
//! gets `error TEXT` or `ok PARTITIONS LINKED COPIED DOWNLOADED OMITTED_MESSAGES OMITTED_BYTES IS_INSIDE
//! NEEDS_TAKE_OVER`, and a line feed. Releases up to 0.1.6, whose backups promise less, refuse it.
//! The request `scrub`, NUL gets `ok BYTES DAMAGED REPAIRED UNCHECKED`.
//! The request `losses`, NUL, JSON gets a line of JSON, and so does `progress`, NUL, JSON, which a
//! command on a terminal repeats while it waits. Each side closes its direction after writing.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use super::progress::{Measurement, Work};
use super::{BackupReport, BackupRequest, interrupted_message, io_error, permission_error};
use crate::Error;
use crate::losses::requests as losses;
use corelog::backup::BackupOptions;
use corelog::internal::format::names;
use corelog::internal::proven;

pub(crate) const FILE_NAME: &str = names::CONTROL_SOCKET;
pub(super) const SCRUB_COMMAND: &[u8] = b"scrub\0";
const LOSSES_COMMAND: &[u8] = b"losses\0";
const PROGRESS_COMMAND: &[u8] = b"progress\0";
const BACKUP_COMMAND: &[u8] = b"back-up\0";
/// Linux's limit on the length of a path, including the final NUL.
const PATH_MAX: usize = 4096;
/// Large enough for a `losses` request that names the longest possible list of data losses.
const LOSSES_REQUEST_BYTES_MAX: usize = 4 << 20;
const REPLY_BYTES_MAX: u64 = 64 << 20;
/// The time limit for sending a whole request or reply.
const IO_TIMEOUT: Duration = Duration::from_secs(2);

/// Calls `with` on the socket's address. If the path is too long for a socket address, it is
/// shortened through a descriptor of `data`.
fn with_socket_address<T>(
    data: &Path,
    with: impl FnOnce(&SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    if let Ok(address) = SocketAddr::from_pathname(data.join(FILE_NAME)) {
        return with(&address);
    }
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let dir = rustix::fs::open(data, flags, Mode::empty())?;
    with(&SocketAddr::from_pathname(format!("/proc/self/fd/{}/{FILE_NAME}", dir.as_raw_fd()))?)
}

/// The name of the abstract socket for `data`.
fn abstract_socket_name(data: &Path) -> io::Result<String> {
    fs::metadata(data).map(|dir| format!("corelog/{}/{}", dir.dev(), dir.ino()))
}

pub(super) fn bind(data: &Path) -> io::Result<UnixListener> {
    match bind_file(data) {
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {
            UnixListener::bind_addr(&SocketAddr::from_abstract_name(abstract_socket_name(data)?)?)
        }
        bound => bound,
    }
}

/// Binds the socket file. The caller holds the data directory's lock, so an existing socket is
/// stale and is replaced.
fn bind_file(data: &Path) -> io::Result<UnixListener> {
    let path = data.join(FILE_NAME);
    if fs::symlink_metadata(&path).is_ok_and(|found| found.file_type().is_socket()) {
        proven::remove_file(&path)?;
    }
    let listener = with_socket_address(data, UnixListener::bind_addr)?;
    // Some file systems have no permissions; `read_request` checks every peer regardless.
    let _ = fs::set_permissions(&path, fs::Permissions::from_mode(0o600));
    Ok(listener)
}

/// Connects to the broker that runs on `data`. Returns `None` if no broker listens.
pub(crate) fn connect(data: &Path) -> Result<Option<UnixStream>, Error> {
    with_socket_address(data, UnixStream::connect_addr).map(Some).or_else(|error| {
        match error.kind() {
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::ConnectionRefused => {
                Ok(connect_abstract(data).ok())
            }
            ErrorKind::PermissionDenied => Err(permission_error(data)),
            _ => Err(io_error("connect to", &data.join(FILE_NAME))(error)),
        }
    })
}

/// Connects to the abstract socket, if it belongs to root or to the owner of the catalog.
fn connect_abstract(data: &Path) -> io::Result<UnixStream> {
    // Non-blocking, so that another user's listener with a full queue cannot delay the command.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    let address = SocketAddrUnix::new_abstract_name(abstract_socket_name(data)?.as_bytes())?;
    rustix::net::connect(&socket, &address)?;
    let broker = UnixStream::from(socket);
    broker.set_nonblocking(false)?;
    let trusted = [0, fs::metadata(data.join(names::CATALOG_FILE))?.uid()];
    if trusted.contains(&uid_of(&broker)?) {
        Ok(broker)
    } else {
        Err(ErrorKind::PermissionDenied.into())
    }
}

/// Sends `request` and waits for the reply. `None` if the broker stops first.
pub(super) fn send_and_await_reply(mut broker: UnixStream, request: &[u8]) -> Option<String> {
    // A broker that refuses early resets the connection, but its reply can still be read.
    let _ = broker.write_all(request).and_then(|()| broker.shutdown(Shutdown::Write));
    let mut reply = Vec::new();
    let _ = broker.take(REPLY_BYTES_MAX).read_to_end(&mut reply);
    String::from_utf8_lossy(&reply).strip_suffix('\n').map(str::to_owned)
}

/// Requests a backup and waits for as long as it takes.
pub(super) fn request_backup(
    broker: UnixStream,
    request: &BackupRequest,
) -> Result<BackupReport, Error> {
    let BackupRequest { destination: to, options } = request;
    let digits = [options.link, options.refer_to_bucket].map(|it| b'0' + u8::from(it));
    let request = [BACKUP_COMMAND, &digits, to.as_os_str().as_bytes(), b"\0"].concat();
    let reply = send_and_await_reply(broker, &request).ok_or_else(|| interrupted_message(to))?;
    if let Some(text) = reply.strip_prefix("error ") {
        return Err(text.into());
    }
    let report = || {
        let mut numbers = reply.strip_prefix("ok ")?.split(' ');
        Some(BackupReport {
            path: to.to_owned(),
            partitions: numbers.next()?.parse().ok()?,
            linked_bytes: numbers.next()?.parse().ok()?,
            copied_bytes: numbers.next()?.parse().ok()?,
            downloaded_bytes: numbers.next()?.parse().ok()?,
            omitted_messages: numbers.next()?.parse().ok()?,
            omitted_bytes: numbers.next()?.parse().ok()?,
            is_inside_data_dir: numbers.next() == Some("1"),
            needs_take_over: numbers.next() == Some("1"),
        })
    };
    report().ok_or_else(|| format!("unexpected reply from the broker: {reply:?}").into())
}

/// Sends a `losses` request and waits for the reply. Returns `None` if the broker stops first.
pub(crate) fn send_losses_command(
    broker: UnixStream,
    request: &losses::Request,
) -> Option<losses::Reply> {
    let reply = send_and_await_reply(
        broker,
        &[LOSSES_COMMAND, &serde_json::to_vec(request).ok()?].concat(),
    )?;
    let refusal = |_| losses::Reply::Failed(reply.trim_start_matches("error ").to_owned());
    Some(serde_json::from_str(&reply).unwrap_or_else(refusal))
}

/// Requests the progress of `work` from the broker on `data`. Returns `None` if there is no broker,
/// or it refuses.
pub(super) fn request_progress(data: &Path, work: Work) -> Option<Measurement> {
    let request = [PROGRESS_COMMAND, &serde_json::to_vec(&work).ok()?].concat();
    serde_json::from_str(&send_and_await_reply(connect(data).ok()??, &request)?).ok()
}

pub(super) enum ControlCommand {
    Losses(losses::Request),
    Backup(BackupRequest),
    Scrub,
    Progress(Work),
}

/// Returns the peer's uid. This uses tokio, because a peer in another PID namespace has pid 0,
/// which rustix's credentials type cannot represent.
fn uid_of(peer: &UnixStream) -> io::Result<u32> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    peer.set_nonblocking(true)?;
    let credentials = tokio::net::UnixStream::from_std(peer.try_clone()?)?.peer_cred();
    peer.set_nonblocking(false)?;
    Ok(credentials?.uid())
}

/// Reads a request from `peer`, which must be root or this process's user.
pub(super) fn read_request(mut peer: &UnixStream) -> io::Result<ControlCommand> {
    let user = uid_of(peer)?;
    if user != 0 && user != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other(format!("uid {user} is neither the broker's user nor root")));
    }
    let began = Instant::now();
    let mut request = Vec::new();
    let mut chunk = [0; 1024];
    loop {
        let left = IO_TIMEOUT.saturating_sub(began.elapsed());
        if left.is_zero() {
            return Err(io::Error::other(format!("no complete request within {IO_TIMEOUT:?}")));
        }
        peer.set_read_timeout(Some(left))?;
        match peer.read(&mut chunk) {
            Ok(0) => break,
            Ok(len) => request.extend_from_slice(&chunk[..len]),
            Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {}
            Err(error) => return Err(error),
        }
        if request.starts_with(LOSSES_COMMAND) {
            if request.len() > LOSSES_REQUEST_BYTES_MAX {
                return Err(io::Error::other("too many losses; accept fewer at a time"));
            }
        } else if request.len() > BACKUP_COMMAND.len() + 2 + PATH_MAX {
            return Err(io::Error::other(format!("the path is longer than {PATH_MAX} bytes")));
        }
    }
    if let Some(json) = request.strip_prefix(LOSSES_COMMAND) {
        return Ok(ControlCommand::Losses(serde_json::from_slice(json)?));
    }
    if let Some(json) = request.strip_prefix(PROGRESS_COMMAND) {
        return Ok(ControlCommand::Progress(serde_json::from_slice(json)?));
    }
    if request == SCRUB_COMMAND {
        return Ok(ControlCommand::Scrub);
    }
    parse_backup_request(&request).map(ControlCommand::Backup).ok_or_else(|| {
        io::Error::other("unknown request; use the corelog-broker of the running broker's release")
    })
}

fn parse_backup_request(request: &[u8]) -> Option<BackupRequest> {
    let arguments = request.strip_prefix(BACKUP_COMMAND)?.strip_suffix(b"\0")?;
    let (digits, path) = arguments.split_first_chunk()?;
    let [link, refer_to_bucket] = digits.map(|digit| digit == b'1');
    let options = BackupOptions::default().link(link).refer_to_bucket(refer_to_bucket);
    let destination = PathBuf::from(OsStr::from_bytes(path));
    destination.is_absolute().then_some(BackupRequest { destination, options })
}

pub(super) fn encode_backup_reply(outcome: &Result<BackupReport, String>) -> String {
    match outcome {
        Ok(done) => {
            let numbers = [
                done.linked_bytes,
                done.copied_bytes,
                done.downloaded_bytes,
                done.omitted_messages,
                done.omitted_bytes,
                done.is_inside_data_dir.into(),
                done.needs_take_over.into(),
            ];
            format!("ok {}{}\n", done.partitions, numbers.map(|it| format!(" {it}")).concat())
        }
        Err(text) => format!("error {text}\n"),
    }
}

/// A peer that has disconnected misses the reply, but the outcome of a backup is also logged.
pub(super) fn send(mut peer: &UnixStream, reply: &str) {
    let _ =
        peer.set_write_timeout(Some(IO_TIMEOUT)).and_then(|()| peer.write_all(reply.as_bytes()));
}
