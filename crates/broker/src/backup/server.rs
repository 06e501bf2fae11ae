//! Serves the requests on the control socket of a running broker.

use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use corelog::Client;
use corelog::internal::proven;
use corelog::repair::Scrubber;

use super::progress::{Measurement, Work};
use super::socket::{self, ControlCommand};
use super::{scrub, write_backup};
use crate::log::events;
use crate::losses::requests::execute;
use crate::shared_state::SharedState;

/// The pause after a failed accept, usually for lack of descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long shutdown waits for an interrupted backup to report its outcome.
const SHUTDOWN_REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit on concurrent commands, each of which occupies a thread.
const CONCURRENT_COMMANDS_MAX: usize = 16;

/// The server of the control socket, which listens until it is dropped. Drop it before closing the
/// engine, because afterwards the socket's path may belong to the next broker.
pub(crate) struct ControlServer {
    listener: Arc<UnixListener>,
    path: PathBuf,
    stop: Option<mpsc::Sender<()>>,
    /// Disconnected when all threads have ended.
    threads_finished: Option<oneshot::Receiver<()>>,
}

/// The state that the server's threads share.
struct ControlContext {
    client: Client,
    scrubber: Arc<Scrubber>,
    shared: Arc<SharedState>,
    _threads_finished_sender: oneshot::Sender<()>,
}

impl ControlServer {
    /// Starts the server. On failure it logs the error and returns `None`, because the broker can
    /// serve without the socket.
    pub(crate) fn start(
        client: Client,
        scrubber: Arc<Scrubber>,
        shared: &Arc<SharedState>,
    ) -> Option<ControlServer> {
        let report = |error: &io::Error| {
            events::log_control_socket_unavailable(&shared.data_dir.join(socket::FILE_NAME), error);
        };
        ControlServer::listen(client, scrubber, shared).inspect_err(report).ok()
    }

    fn listen(
        client: Client,
        scrubber: Arc<Scrubber>,
        shared: &Arc<SharedState>,
    ) -> io::Result<ControlServer> {
        let path = std::path::absolute(shared.data_dir.join(socket::FILE_NAME))?;
        let listener = Arc::new(socket::bind(&shared.data_dir)?);
        let (stop, stopped) = mpsc::channel();
        let (running, ended) = oneshot::channel();
        let server = ControlServer {
            listener: Arc::clone(&listener),
            path,
            stop: Some(stop),
            threads_finished: Some(ended),
        };
        let context = Arc::new(ControlContext {
            client,
            scrubber,
            shared: Arc::clone(shared),
            _threads_finished_sender: running,
        });
        thread::Builder::new().name("broker-control".to_owned()).spawn(move || {
            loop {
                match listener.accept() {
                    Ok((peer, _)) => context.serve(peer),
                    Err(_) => match stopped.recv_timeout(ACCEPT_RETRY_DELAY) {
                        Err(mpsc::RecvTimeoutError::Timeout) => {}
                        _ => break,
                    },
                }
            }
        })?;
        Ok(server)
    }

    /// Stops listening and runs `close`. Then waits briefly, so that a backup that `close`
    /// interrupted can log its outcome and reply.
    pub(crate) fn stop_and_close_engine<T>(mut self, close: impl FnOnce() -> T) -> T {
        let ended = self.threads_finished.take();
        drop(self);
        let closed = close();
        let _ = ended.map(|ended| ended.recv_timeout(SHUTDOWN_REPLY_TIMEOUT));
        closed
    }
}

impl Drop for ControlServer {
    fn drop(&mut self) {
        // If the removal fails, the next start replaces the socket file.
        let _ = proven::remove_file(&self.path);
        self.stop = None;
        // Wakes the thread in `accept`.
        let _ = rustix::net::shutdown(&*self.listener, rustix::net::Shutdown::Both);
    }
}

impl ControlContext {
    fn measure(&self, work: Work) -> Measurement {
        let ControlContext { client, scrubber, shared, .. } = self;
        match work {
            Work::Scrub => Measurement::of_scrub(client, scrubber, shared.is_tiered),
            Work::Backup => Measurement::of_backup(client),
            Work::FullLossSearch => Measurement::of_full_loss_search(client),
        }
    }

    /// Handles one request. Commands run on their own threads, so that a second backup request is
    /// refused at once. The engine runs one backup at a time, which bounds the number of backup
    /// threads.
    fn serve(self: &Arc<Self>, peer: UnixStream) {
        if let Err(error) = self.start_command(&peer) {
            events::log_control_request_refused(&error);
            socket::send(&peer, &format!("error the broker refused the request: {error}\n"));
        }
    }

    fn start_command(self: &Arc<Self>, peer: &UnixStream) -> io::Result<()> {
        let command = socket::read_request(peer)?;
        let is_backup = matches!(command, ControlCommand::Backup(_));
        if !is_backup && Arc::strong_count(self) > CONCURRENT_COMMANDS_MAX {
            let why = "too many commands are waiting; retry when they have finished";
            return Err(io::Error::other(why));
        }
        let context = Arc::clone(self);
        let peer = peer.try_clone()?;
        let run = move || context.execute(command).map(|reply| socket::send(&peer, &reply));
        thread::Builder::new().name("broker-command".to_owned()).spawn(run).map(drop)
    }

    /// Runs `command` and returns the reply, or `None` if the broker is stopping.
    fn execute(&self, command: ControlCommand) -> Option<String> {
        let SharedState { cluster, data_dir: data, tier, .. } = &*self.shared;
        let cluster = cluster.as_ref();
        Some(match command {
            ControlCommand::Scrub => scrub::encode(self.scrubber.scrub_now()?),
            ControlCommand::Losses(request) => {
                serde_json::to_string(&execute(&self.client, cluster, data, &request)).ok()? + "\n"
            }
            ControlCommand::Progress(work) => {
                serde_json::to_string(&self.measure(work)).ok()? + "\n"
            }
            ControlCommand::Backup(request) => {
                let began = Instant::now();
                events::log_backup_started(&request.destination);
                let outcome = write_backup(&self.client, cluster, data, tier.as_ref(), &request);
                match &outcome {
                    Ok(report) => events::log_backup_completed(report, began.elapsed()),
                    Err(error) => events::log_backup_failed(&request.destination, error),
                }
                socket::encode_backup_reply(&outcome)
            }
        })
    }
}
