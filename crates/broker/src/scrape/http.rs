//! The HTTP/1 server for metrics and probes. It has its own threads and runs before the engine
//! opens. A slow client occupies one thread until a two-second timeout, and uses no more memory
//! than the longest request.

use std::fmt::Write as _;
use std::future::Future;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use corelog::Client;
use corelog::internal::OpenProgress;
use corelog::stats::EngineStats;

use super::disks::{self, Disks};
use super::metric_families::MetricFamilies;
use super::recorder::EngineMetrics;
use super::topics::TopicMetrics;
use super::{broker, options_endpoint};
use crate::shared_state::SharedState;
use crate::sync::lock;

/// Each connection gets a thread, up to this many. Beyond that, the accepting thread serves it.
const CONNECTION_THREADS_MAX: usize = 32;

/// The maximum size of a request in bytes.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// The time limit for receiving a request, and for sending a response.
const IO_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a request waits for the statistics of the shards and the disks.
const STATS_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves metrics until it is dropped.
pub(crate) struct MetricsServer {
    address: SocketAddr,
    inner: Arc<MetricsServerState>,
}

struct MetricsServerState {
    listener: TcpListener,
    io_timeout: Duration,
    started_at: Instant,
    /// The progress of recovery: the number of opened partitions, and the total.
    opened_and_total_partitions: Mutex<Option<(usize, usize)>>,
    running_broker: OnceLock<RunningBroker>,
    is_stopped: AtomicBool,
}

/// A broker that has completed its startup.
struct RunningBroker {
    client: Client,
    shared: Arc<SharedState>,
    engine_metrics: Mutex<EngineMetrics>,
    topics: Mutex<TopicMetrics>,
    disks: Disks,
}

/// The status, the content type and the body.
type HttpResponse = (&'static str, &'static str, String);

/// A GET or HEAD request.
#[derive(Debug, PartialEq)]
struct HttpRequest {
    /// The path without its query.
    path: String,
    /// A HEAD request gets the head of the response to a GET, without the body.
    is_head: bool,
}

impl MetricsServer {
    /// Serves on `listener`. It reports a broker that is starting until
    /// [`MetricsServer::set_started`] is called.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub(crate) fn start(listener: TcpListener) -> io::Result<MetricsServer> {
        MetricsServer::start_with(listener, IO_TIMEOUT)
    }

    fn start_with(listener: TcpListener, io_timeout: Duration) -> io::Result<MetricsServer> {
        let address = listener.local_addr()?;
        let inner = Arc::new(MetricsServerState {
            listener,
            io_timeout,
            started_at: Instant::now(),
            opened_and_total_partitions: Mutex::default(),
            running_broker: OnceLock::new(),
            is_stopped: AtomicBool::new(false),
        });
        let server = MetricsServer { address, inner };
        let inner = Arc::clone(&server.inner);
        spawn_server_thread(move || run_accept_loop(&inner))?;
        Ok(server)
    }

    /// Returns the callback that records the progress of recovery, which `/ready` reports.
    pub(crate) fn recovery_progress_callback(
        &self,
    ) -> impl Fn(OpenProgress) -> ControlFlow<()> + use<> {
        let inner = Arc::clone(&self.inner);
        move |progress| {
            *lock(&inner.opened_and_total_partitions) = Some((progress.done, progress.partitions));
            ControlFlow::Continue(())
        }
    }

    /// Reports that the recovery of all `partitions` has ended.
    pub(crate) fn set_recovery_complete(&self, partitions: usize) {
        *lock(&self.inner.opened_and_total_partitions) = Some((partitions, partitions));
    }

    /// Records that startup is complete, so that requests report the running broker's state.
    pub(crate) fn set_started(&self, client: Client, shared: Arc<SharedState>) {
        let (engine_metrics, topics) = Default::default();
        self.inner.running_broker.get_or_init(|| RunningBroker {
            disks: Disks::of_data_dir(&shared.data_dir),
            client,
            shared,
            engine_metrics,
            topics,
        });
    }

    /// The address that the server listens on.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for MetricsServer {
    fn drop(&mut self) {
        self.inner.is_stopped.store(true, Ordering::Release);
        // This wakes the accepting thread, and frees the port even if a thread still serves a slow client.
        let _ = rustix::net::shutdown(&self.inner.listener, rustix::net::Shutdown::Both);
    }
}

fn spawn_server_thread(work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name("broker-metrics".to_owned()).spawn(work)
}

fn run_accept_loop(inner: &Arc<MetricsServerState>) {
    let mut threads: Vec<JoinHandle<()>> = Vec::new();
    loop {
        match inner.listener.accept() {
            _ if inner.is_stopped.load(Ordering::Acquire) => return,
            Ok((socket, _)) => {
                threads.retain(|thread| !thread.is_finished());
                let socket = Arc::new(socket);
                let inner = Arc::clone(inner);
                // A failure affects only this client.
                let work = move || drop(handle_connection(&socket, &inner));
                match (threads.len() < CONNECTION_THREADS_MAX)
                    .then(|| spawn_server_thread(work.clone()))
                {
                    Some(Ok(thread)) => threads.push(thread),
                    _ => work(),
                }
            }
            Err(_) => thread::sleep(Duration::from_millis(50)),
        }
    }
}

fn handle_connection(mut socket: &TcpStream, inner: &MetricsServerState) -> io::Result<()> {
    let deadline = Instant::now() + inner.io_timeout;
    let request = read_request(socket, deadline)?;
    let (status, kind, body) = match &request {
        Ok(request) => inner.respond(&request.path),
        Err(status) => (*status, TEXT, String::new()),
    };
    let mut head = format!("HTTP/1.1 {status}\r\nContent-Type: {kind}\r\n");
    if status == NOT_ALLOWED {
        head += "Allow: GET, HEAD\r\n";
    }
    let _ = write!(head, "Content-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    send(socket, head.as_bytes(), Instant::now() + inner.io_timeout)?;
    if !request.is_ok_and(|request| request.is_head) {
        send(socket, body.as_bytes(), Instant::now() + inner.io_timeout)?;
    }
    // Closing with unread input would reset the connection and lose the response.
    socket.shutdown(Shutdown::Write)?;
    while Instant::now() < deadline && socket.read(&mut [0; 512])? > 0 {}
    Ok(())
}

const TEXT: &str = "text/plain; charset=utf-8";

const OK: &str = "200 OK";
const UNAVAILABLE: &str = "503 Service Unavailable";
const BAD_REQUEST: &str = "400 Bad Request";
const NOT_ALLOWED: &str = "405 Method Not Allowed";
const TOO_LARGE: &str = "431 Request Header Fields Too Large";

/// Reads a request head. Returns the request, or the status to reject it with.
fn read_request(
    mut socket: &TcpStream,
    deadline: Instant,
) -> io::Result<Result<HttpRequest, &'static str>> {
    let mut head = [0; REQUEST_BYTES_MAX];
    let mut len = 0;
    while len < REQUEST_BYTES_MAX {
        socket.set_read_timeout(Some(time_left(deadline)?))?;
        match socket.read(&mut head[len..])? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            got => len += got,
        }
        if let Some(request) = parse_request(&head[..len]).transpose() {
            return Ok(request);
        }
    }
    Ok(Err(TOO_LARGE))
}

/// Returns `None` while `head` is incomplete.
fn parse_request(head: &[u8]) -> Result<Option<HttpRequest>, &'static str> {
    // A header takes at least three bytes, so this is enough space for all headers in `head`.
    let mut headers = vec![httparse::EMPTY_HEADER; head.len() / 3];
    let mut request = httparse::Request::new(&mut headers);
    if request.parse(head).map_err(|_| BAD_REQUEST)?.is_partial() {
        return Ok(None);
    }
    let is_head = match request.method {
        Some("GET") => false,
        Some("HEAD") => true,
        _ => return Err(NOT_ALLOWED),
    };
    let path = request.path.and_then(|path| path.split('?').next());
    Ok(path.map(|path| HttpRequest { path: path.to_owned(), is_head }))
}

fn send(mut socket: &TcpStream, mut bytes: &[u8], deadline: Instant) -> io::Result<()> {
    while !bytes.is_empty() {
        socket.set_write_timeout(Some(time_left(deadline)?))?;
        let written = socket.write(bytes)?;
        bytes = &bytes[written..];
    }
    Ok(())
}

fn time_left(deadline: Instant) -> io::Result<Duration> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}

impl MetricsServerState {
    fn respond(&self, path: &str) -> HttpResponse {
        if let Some(scope) = path.strip_prefix("/options/") {
            return match options_endpoint::options_as_json(scope) {
                Some(json) => (OK, "application/json", json),
                None => (BAD_REQUEST, TEXT, "the scope must be topic, stream or user\n".to_owned()),
            };
        }
        match (path, self.running_broker.get()) {
            ("/health", None) => (OK, TEXT, "starting\n".to_owned()),
            ("/metrics" | "/serving" | "/ready" | "/leader", None) => {
                (UNAVAILABLE, TEXT, self.startup_status())
            }
            ("/metrics", Some(broker)) => {
                (OK, "text/plain; version=0.0.4; charset=utf-8", broker.render_metrics())
            }
            ("/health" | "/serving", Some(broker)) => match broker.shared.is_stopping() {
                false => (OK, TEXT, "serving\n".to_owned()),
                true => (UNAVAILABLE, TEXT, "stopping\n".to_owned()),
            },
            ("/leader", Some(RunningBroker { shared, .. })) => {
                match shared.is_standalone_or_serving_leader() && !shared.is_stopping() {
                    true => (OK, TEXT, "leader\n".to_owned()),
                    false => (UNAVAILABLE, TEXT, "not the serving leader\n".to_owned()),
                }
            }
            ("/ready", Some(broker)) => match broker.check_readiness() {
                Ok(()) => (OK, TEXT, format!("ready\n{}", broker.format_cluster_role_and_lag())),
                Err(why) => {
                    (UNAVAILABLE, TEXT, format!("{why}\n{}", broker.format_cluster_role_and_lag()))
                }
            },
            _ => {
                let hint = "try /metrics, /health, /serving, /ready, /leader or /options/topic\n";
                ("404 Not Found", TEXT, hint.to_owned())
            }
        }
    }

    fn startup_status(&self) -> String {
        let progress = lock(&self.opened_and_total_partitions)
            .map_or_else(String::new, |(done, all)| format!(", {done} of {all} partitions opened"));
        format!("starting: {} s elapsed{progress}\n", self.started_at.elapsed().as_secs())
    }
}

impl RunningBroker {
    fn stats(&self) -> Result<EngineStats, String> {
        let stats = block_on_with_timeout(STATS_TIMEOUT, self.client.stats());
        stats.ok_or("timed out waiting for shard statistics")?.map_err(|error| error.to_string())
    }

    fn check_readiness(&self) -> Result<(), String> {
        if self.shared.is_stopping() {
            return Err("stopping".to_owned());
        }
        let mut reasons = self.shared.health.unready_reasons(&self.stats()?, &self.shared.data_dir);
        reasons.extend(self.shared.cluster.as_ref().and_then(|it| it.status().problem.clone()));
        reasons.extend(self.shared.tls.as_ref().and_then(|it| it.unready_reason()));
        if reasons.is_empty() { Ok(()) } else { Err(reasons.join("\n")) }
    }

    /// Returns the role and lag lines that a cluster node appends to its `/ready` response.
    fn format_cluster_role_and_lag(&self) -> String {
        let status = self.shared.cluster.as_ref().map(|cluster| cluster.status());
        status.map_or_else(String::new, |it| format!("role: {}\nlag: {}\n", it.role, it.lag))
    }

    /// Renders all metrics. If the shards' statistics time out, only the engine's series are
    /// omitted, and likewise for the disks. The other series matter most while a shard is stuck,
    /// and a failed scrape would report the broker as down.
    fn render_metrics(&self) -> String {
        let began = Instant::now();
        let partition_stats = self.client.known_figures();
        let volumes = self.disks.measure();
        let stats = self.stats().inspect_err(|why| self.shared.events.log_scrape_failed(why)).ok();
        let time_left = || STATS_TIMEOUT.saturating_sub(began.elapsed());
        let partition_stats =
            block_on_with_timeout(time_left(), partition_stats).and_then(Result::ok);
        let volumes = block_on_with_timeout(time_left(), volumes).and_then(Result::ok);
        let engine = stats.as_ref().map(|stats| lock(&self.engine_metrics).render(stats));
        let families = MetricFamilies::default();
        let catalog = self.client.catalog();
        disks::set_disk_metrics(&families, &volumes.unwrap_or_default());
        lock(&self.topics).update_and_export(
            &families,
            &catalog,
            &self.shared,
            partition_stats.as_deref(),
        );
        engine.unwrap_or_default()
            + &broker::render_broker_and_process_metrics(&self.shared, &catalog, stats.as_ref())
            + &families.render()
    }
}

/// Blocks on `future`, and returns `None` if it does not complete within `time`.
fn block_on_with_timeout<T>(time: Duration, future: impl Future<Output = T>) -> Option<T> {
    struct ThreadUnparkWaker(Thread);
    impl Wake for ThreadUnparkWaker {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let end = Instant::now() + time;
    let mut future = pin!(future);
    let waker = Waker::from(Arc::new(ThreadUnparkWaker(thread::current())));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        thread::park_timeout(time_left(end).ok()?);
    }
}

#[cfg(test)]
mod tests {
    use corelog_testkit::broker::BrokerHttpClient;

    use super::*;

    #[test]
    fn idle_connections_do_not_delay_a_health_check() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = MetricsServer::start_with(listener, Duration::from_secs(3600)).unwrap();
        let _idle = [(); 6].map(|()| TcpStream::connect(server.address()).unwrap());
        assert_eq!(BrokerHttpClient(server.address()).get("/health").0, 200);
    }

    #[test]
    fn only_well_formed_get_and_head_requests_are_accepted() {
        let metrics = |is_head| Ok(Some(HttpRequest { path: "/metrics".to_owned(), is_head }));
        assert_eq!(parse_request(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"), metrics(false));
        assert_eq!(parse_request(b"GET /metrics?a=b HTTP/1.0\r\n\r\n"), metrics(false));
        assert_eq!(parse_request(b"HEAD /metrics HTTP/1.1\r\n\r\n"), metrics(true));
        assert_eq!(parse_request(b"POST /metrics HTTP/1.1\r\n\r\n"), Err("405 Method Not Allowed"));
        for bad in ["GET /metrics\r\n\r\n", "GET  / HTTP/1.1\r\n\r\n", "GET / HTTP/2\r\n\r\n"] {
            assert_eq!(parse_request(bad.as_bytes()), Err("400 Bad Request"), "{bad}");
        }
        for incomplete in ["", "GET /metrics HTTP/1.1\r\nHost: x\r\n"] {
            assert_eq!(parse_request(incomplete.as_bytes()), Ok(None), "{incomplete}");
        }
        assert_eq!(parse_request(b"GET /\xff HTTP/1.1\r\n\r\n"), Err("400 Bad Request"));
    }

    #[test]
    fn blocking_on_a_pending_future_times_out() {
        assert_eq!(
            block_on_with_timeout(Duration::from_millis(5), std::future::pending::<()>()),
            None
        );
        assert_eq!(block_on_with_timeout(Duration::from_secs(9), std::future::ready(7)), Some(7));
    }
}
