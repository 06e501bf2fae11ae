//! The warm-up, the measurement window, and the resources that clients and server use during the
//! window.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use corelog_interop::{MemoryUsage, cpu_seconds, device_read_bytes, memory_usage};
use hdrhistogram::Histogram;
use tokio::time::{sleep, timeout};

/// The time before the measurement window begins.
const WARM_UP: Duration = Duration::from_millis(700);

/// The interval between checks of the clients' progress.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// A request without a reply after this time counts as hung.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The limits of the measurement window. It ends when either is reached.
pub struct MeasurementLimit {
    pub payload_bytes: u64,
    pub time: Duration,
}

/// A client that makes one request at a time.
pub trait LoadClient: Send + 'static {
    /// Makes one request and waits for its reply.
    fn request(&mut self) -> impl Future<Output = ()> + Send;
}

/// The measurements of a workload in one round.
pub struct Measurement {
    pub requests: u64,
    /// The payload bytes transferred.
    pub payload_bytes: u64,
    pub elapsed_seconds: f64,
    /// The CPU time of the server process and of this process, in seconds.
    pub server_cpu_seconds: f64,
    pub client_cpu_seconds: f64,
    /// Bytes that the server process read from the device per payload byte, including the warm-up.
    pub read_amplification: f64,
    /// The server process's memory usage at the end.
    pub server_memory: MemoryUsage,
    pub latencies_us: Histogram<u64>,
}

/// The state that the clients share with the measuring task.
#[derive(Default)]
struct Progress {
    requests: AtomicU64,
    is_measuring: AtomicBool,
    is_stopping: AtomicBool,
}

/// Runs `clients` against process `pid` until the limit is reached, with `payload` bytes per
/// request. Returns the measurements and the clients.
///
/// # Panics
/// When a request gets no reply.
pub async fn measure<C: LoadClient>(
    limit: &MeasurementLimit,
    pid: u32,
    payload: u64,
    clients: Vec<C>,
) -> (Measurement, Vec<C>) {
    let progress = Arc::new(Progress::default());
    let read_before = device_read_bytes(pid);
    let tasks: Vec<_> = clients
        .into_iter()
        .map(|client| tokio::spawn(send_requests_until_stopped(client, progress.clone())))
        .collect();
    sleep(WARM_UP).await;
    let requests = || progress.requests.load(Ordering::Relaxed);
    progress.is_measuring.store(true, Ordering::Relaxed);
    let cpu = || (cpu_seconds(pid), cpu_seconds(std::process::id()));
    let begin = Instant::now();
    let before = requests();
    let cpu_before = cpu();
    while begin.elapsed() < limit.time && (requests() - before) * payload < limit.payload_bytes {
        sleep(PROGRESS_CHECK_INTERVAL).await;
    }
    progress.is_measuring.store(false, Ordering::Relaxed);
    let seconds = begin.elapsed().as_secs_f64();
    let requests = requests() - before;
    let cpu_after = cpu();
    progress.is_stopping.store(true, Ordering::Relaxed);
    let served = progress.requests.load(Ordering::Relaxed) * payload;
    let mut outcome = Measurement {
        requests,
        payload_bytes: requests * payload,
        elapsed_seconds: seconds,
        server_cpu_seconds: cpu_after.0 - cpu_before.0,
        client_cpu_seconds: cpu_after.1 - cpu_before.1,
        read_amplification: (device_read_bytes(pid) - read_before) as f64 / served as f64,
        server_memory: memory_usage(pid),
        latencies_us: Histogram::new(3).unwrap(),
    };
    let mut clients = Vec::new();
    for task in tasks {
        let (client, latencies) =
            timeout(REQUEST_TIMEOUT, task).await.expect("a request hangs").unwrap();
        outcome.latencies_us.add(latencies).unwrap();
        clients.push(client);
    }
    (outcome, clients)
}

async fn send_requests_until_stopped<C: LoadClient>(
    mut client: C,
    progress: Arc<Progress>,
) -> (C, Histogram<u64>) {
    let mut latencies = Histogram::new(3).unwrap();
    while !progress.is_stopping.load(Ordering::Relaxed) {
        let started = Instant::now();
        client.request().await;
        progress.requests.fetch_add(1, Ordering::Relaxed);
        if progress.is_measuring.load(Ordering::Relaxed) {
            latencies.record(started.elapsed().as_micros() as u64).unwrap();
        }
    }
    (client, latencies)
}
