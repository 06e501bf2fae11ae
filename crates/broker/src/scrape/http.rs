//! The HTTP/1 server for metrics and probes. It has its own thread and runs before the engine
//! opens. A slow client occupies one connection until a two-second timeout, and uses no more memory
//! than the longest request.

use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::time::Duration;

use futures_lite::future::or;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{Instant, sleep, timeout_at};

use corelog::Client;
use corelog::internal::OpenProgress;
use corelog::stats::EngineStats;

use super::disks::{self, Disks};
use super::metric_families::MetricFamilies;
use super::recorder::EngineMetrics;
use super::topics::TopicMetrics;
use super::{broker, options_endpoint};
use crate::log::events;
use crate::shared_state::SharedState;
use crate::sync::lock;

/// Further connections wait in the listen backlog.
const CONNECTIONS_MAX: usize = 32;

/// The maximum size of a request in bytes.
const REQUEST_BYTES_MAX: usize = 8 << 10;

/// The time limit for receiving a request, and for sending a response.
const IO_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a request waits for the statistics of the shards and the disks.
const STATS_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failed accept, usually for lack of descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

const TEXT: &str = "text/plain; charset=utf-8";
const UNAVAILABLE: StatusCode = StatusCode::SERVICE_UNAVAILABLE;

/// Serves metrics until it is dropped.
pub(crate) struct MetricsServer {
    address: SocketAddr,
    listener: TcpListener,
    _stop: oneshot::Sender<()>,
    inner: Arc<MetricsServerState>,
}

struct MetricsServerState {
    io_timeout: Duration,
    started_at: Instant,
    /// The progress of recovery: the number of opened partitions, and the total.
    opened_and_total_partitions: Mutex<Option<(usize, usize)>>,
    running_broker: OnceLock<Arc<RunningBroker>>,
}

/// A broker that has completed its startup.
struct RunningBroker {
    client: Client,
    shared: Arc<SharedState>,
    engine_metrics: Mutex<EngineMetrics>,
    topics: Mutex<TopicMetrics>,
    disks: Disks,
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
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        listener.set_nonblocking(true)?;
        let accepting = {
            let _entered = runtime.enter();
            tokio::net::TcpListener::from_std(listener.try_clone()?)?
        };
        let inner = Arc::new(MetricsServerState {
            io_timeout,
            started_at: Instant::now(),
            opened_and_total_partitions: Mutex::default(),
            running_broker: OnceLock::new(),
        });
        let (_stop, stopped) = oneshot::async_channel();
        let state = Arc::clone(&inner);
        thread::Builder::new().name("broker-metrics".to_owned()).spawn(move || {
            LocalSet::new().block_on(&runtime, or(stopped, accept_connections(accepting, state)))
        })?;
        Ok(MetricsServer { address: listener.local_addr()?, listener, _stop, inner })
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
        self.inner.running_broker.get_or_init(|| {
            Arc::new(RunningBroker {
                disks: Disks::of_data_dir(&shared.data_dir),
                client,
                shared,
                engine_metrics,
                topics,
            })
        });
    }

    /// The address that the server listens on.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for MetricsServer {
    fn drop(&mut self) {
        // This frees the port at once, although the server's thread has yet to end.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

async fn accept_connections<T>(
    listener: tokio::net::TcpListener,
    state: Arc<MetricsServerState>,
) -> T {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let slot = Arc::clone(&slots).acquire_owned().await;
        let Ok((socket, _)) = listener.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let state = Arc::clone(&state);
        spawn_local(async move {
            state.serve_connection(socket).await;
            drop(slot);
        });
    }
}

/// Runs `work` on a thread of its own, so that a hung file system or a long rendering does not delay
/// the other probes. Without a free thread it runs here, where `spawn_blocking` would panic.
async fn run_on_thread<T: Send + 'static>(work: impl Fn() -> T + Send + Sync + 'static) -> T {
    let (sender, receiver) = oneshot::async_channel();
    let work = Arc::new(work);
    let job = Arc::clone(&work);
    let run = move || drop(sender.send(job()));
    let _ = thread::Builder::new().name("broker-scrape".to_owned()).spawn(run);
    receiver.await.unwrap_or_else(|_| work())
}

impl MetricsServerState {
    /// Serves one request. A failure affects only this client.
    async fn serve_connection(&self, mut socket: tokio::net::TcpStream) {
        let deadline = Instant::now() + self.io_timeout;
        let has_responded = &Notify::new();
        let service = service_fn(|request| async move {
            let response = self.respond(request).await;
            has_responded.notify_one();
            Ok::<_, Infallible>(response)
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.io_timeout)
            .max_buf_size(REQUEST_BYTES_MAX)
            .keep_alive(false)
            // A client that hangs up keeps its slot until its request's thread has ended.
            .half_close(true)
            .title_case_headers(true)
            .auto_date_header(false)
            .serve_connection(TokioIo::new(&mut socket), service);
        let send_timeout = async {
            has_responded.notified().await;
            sleep(self.io_timeout).await;
        };
        or(async { drop(connection.await) }, send_timeout).await;
        // Closing with unread input would reset the connection and lose the response.
        let _ = timeout_at(deadline, tokio::io::copy(&mut socket, &mut tokio::io::sink())).await;
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<String> {
        let response = Response::builder();
        let response = if matches!(*request.method(), Method::GET | Method::HEAD) {
            let (status, content_type, body) = self.get(request.uri().path()).await;
            response.status(status).header(CONTENT_TYPE, content_type).body(body)
        } else {
            let response = response.status(StatusCode::METHOD_NOT_ALLOWED);
            response.header(ALLOW, "GET, HEAD").body(String::new())
        };
        response.expect("the headers are valid")
    }

    /// Returns the status, the content type and the body.
    async fn get(&self, path: &str) -> (StatusCode, &'static str, String) {
        let text = |status, body: &str| (status, TEXT, body.to_owned());
        if let Some(scope) = path.strip_prefix("/options/") {
            return match options_endpoint::options_as_json(scope) {
                Some(json) => (StatusCode::OK, "application/json", json),
                None => text(StatusCode::BAD_REQUEST, "the scope must be topic, stream or user\n"),
            };
        }
        match (path, self.running_broker.get().cloned()) {
            ("/health", None) => text(StatusCode::OK, "starting\n"),
            ("/metrics" | "/serving" | "/ready" | "/leader", None) => {
                text(UNAVAILABLE, &self.startup_status())
            }
            ("/metrics", Some(broker)) => (
                StatusCode::OK,
                "text/plain; version=0.0.4; charset=utf-8",
                broker.render_metrics().await,
            ),
            ("/health" | "/serving", Some(broker)) => match broker.shared.is_stopping() {
                false => text(StatusCode::OK, "serving\n"),
                true => text(UNAVAILABLE, "stopping\n"),
            },
            ("/leader", Some(broker)) => {
                match broker.shared.is_standalone_or_serving_leader()
                    && !broker.shared.is_stopping()
                {
                    true => text(StatusCode::OK, "leader\n"),
                    false => text(UNAVAILABLE, "not the serving leader\n"),
                }
            }
            ("/ready", Some(broker)) => {
                let (status, verdict) = match broker.check_readiness().await {
                    Ok(()) => (StatusCode::OK, "ready".to_owned()),
                    Err(why) => (UNAVAILABLE, why),
                };
                text(status, &format!("{verdict}\n{}", broker.format_cluster_role_and_lag()))
            }
            _ => {
                let hint = "try /metrics, /health, /serving, /ready, /leader or /options/topic\n";
                text(StatusCode::NOT_FOUND, hint)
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
    async fn stats(&self, deadline: Instant) -> Result<EngineStats, String> {
        let stats = timeout_at(deadline, self.client.stats()).await;
        stats.map_err(|_| "timed out waiting for shard statistics")?.map_err(|it| it.to_string())
    }

    async fn check_readiness(&self) -> Result<(), String> {
        if self.shared.is_stopping() {
            return Err("stopping".to_owned());
        }
        let stats = self.stats(Instant::now() + STATS_TIMEOUT).await?;
        let shared = Arc::clone(&self.shared);
        let mut reasons =
            run_on_thread(move || shared.health.unready_reasons(&stats, &shared.data_dir)).await;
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
    async fn render_metrics(self: Arc<Self>) -> String {
        let deadline = Instant::now() + STATS_TIMEOUT;
        let sizes = self.client.known_figures();
        let volumes = self.disks.measure();
        let stats = self.stats(deadline).await;
        let stats = stats.inspect_err(|why| events::log_scrape_failed(why)).ok();
        let sizes = timeout_at(deadline, sizes).await.ok().and_then(Result::ok);
        let volumes = timeout_at(deadline, volumes).await.ok().and_then(Result::ok);
        run_on_thread(move || {
            let engine = stats.as_ref().map(|stats| lock(&self.engine_metrics).render(stats));
            let families = MetricFamilies::default();
            let catalog = self.client.catalog();
            disks::set_disk_metrics(&families, volumes.as_deref().unwrap_or_default());
            lock(&self.topics).update_and_export(
                &families,
                &catalog,
                &self.shared,
                sizes.as_deref(),
            );
            engine.unwrap_or_default()
                + &broker::render_broker_and_process_metrics(&self.shared, &catalog, stats.as_ref())
                + &families.render()
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use corelog_testkit::broker::BrokerHttpClient;
    use corelog_testkit::wait::WAIT_TIMEOUT;

    use super::*;

    fn start(io_timeout: Duration) -> MetricsServer {
        MetricsServer::start_with(TcpListener::bind("127.0.0.1:0").unwrap(), io_timeout).unwrap()
    }

    #[test]
    fn idle_connections_do_not_delay_a_health_check() {
        let server = start(Duration::from_secs(3600));
        let _idle = [(); 6].map(|()| TcpStream::connect(server.address()).unwrap());
        assert_eq!(BrokerHttpClient(server.address()).get("/health").0, 200);
    }

    #[test]
    fn incomplete_requests_time_out_and_free_their_slots() {
        let server = start(Duration::from_millis(20));
        let sockets =
            [(); CONNECTIONS_MAX + 1].map(|()| TcpStream::connect(server.address()).unwrap());
        (&sockets[0]).write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n").unwrap();
        for mut socket in &sockets {
            socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
            let ended = socket.read(&mut [0]).map_err(|error| error.kind());
            assert!(matches!(ended, Ok(0) | Err(io::ErrorKind::ConnectionReset)), "{ended:?}");
        }
    }

    #[test]
    fn only_well_formed_get_and_head_requests_are_accepted() {
        let server = start(Duration::from_secs(3600));
        for (request, status) in [
            (&b"GET /health?a=b HTTP/1.0"[..], " 200 "),
            (b"HEAD /health HTTP/1.1", " 200 "),
            (b"POST /health HTTP/1.1", " 405 "),
            (b"GET /health", " 400 "),
            (b"GET  / HTTP/1.1", " 400 "),
            (b"GET / HTTP/2", " 400 "),
            (b"GET /\xff HTTP/1.1", " 400 "),
        ] {
            let mut socket = TcpStream::connect(server.address()).unwrap();
            socket.write_all(&[request, b"\r\n\r\n"].concat()).unwrap();
            socket.shutdown(std::net::Shutdown::Write).unwrap();
            let response = io::read_to_string(socket).unwrap();
            assert!(response.contains(status), "{}: {response}", request.escape_ascii());
        }
    }
}
