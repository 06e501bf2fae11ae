//! The baselines that a broker is compared with: an echo server and a no-op server. Each is a
//! separate single-threaded process, so that its CPU time can be measured separately from the
//! clients'.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::measurement::{LoadClient, Measurement, MeasurementLimit, measure};
use crate::workload::{FRAME_OR_BATCH_HEADER_BYTES, Workload};

/// The first argument, which makes this program run as a baseline server.
pub const SERVE_FLAG: &str = "--serve";

/// Byte positions in a request's header: the frame size, the operation, and the code of a query.
const FRAME_SIZE_POSITION: usize = 48;
const OPERATION_POSITION: usize = 176;
const QUERY_CODE_POSITION: usize = 196;
/// The values of those header fields that identify a send request and a poll request.
const SEND_OPERATION: u8 = 160;
const QUERY_OPERATION: u8 = 2;
const POLL_QUERY_CODE: u32 = 100;

/// A baseline server process. It is killed when this is dropped.
pub struct BaselineServer {
    process: Child,
    _output: BufReader<ChildStdout>,
    address: String,
}

impl BaselineServer {
    /// Starts the no-op server, which replays cached replies to sends and polls, and forwards all
    /// other requests to `broker`.
    pub fn start_no_op(broker: &str) -> BaselineServer {
        BaselineServer::start(&["nothing", broker])
    }

    fn start(args: &[&str]) -> BaselineServer {
        let mut process = Command::new(std::env::current_exe().unwrap())
            .arg(SERVE_FLAG)
            .args(args)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        BaselineServer { process, _output: output, address: line.trim().to_owned() }
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for BaselineServer {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Measures the exchange of dummy requests and replies that have the workload's frame sizes.
pub async fn measure_echo(workload: &Workload, limit: &MeasurementLimit) -> Measurement {
    let (request, reply) = workload.request_and_reply_sizes();
    let peer = BaselineServer::start(&["echo", &request.to_string(), &reply.to_string()]);
    let mut clients = Vec::new();
    for _ in 0..workload.clients {
        let socket = TcpStream::connect(peer.address()).await.unwrap();
        socket.set_nodelay(true).unwrap();
        clients.push(EchoClient { socket, request: vec![1; request], reply: vec![0; reply] });
    }
    measure(limit, peer.pid(), workload.payload_bytes_per_request(), clients).await.0
}

struct EchoClient {
    socket: TcpStream,
    request: Vec<u8>,
    reply: Vec<u8>,
}

impl LoadClient for EchoClient {
    async fn request(&mut self) {
        self.socket.write_all(&self.request).await.unwrap();
        self.socket.read_exact(&mut self.reply).await.unwrap();
    }
}

/// Runs a baseline server. `args` are `echo REQUEST REPLY` or `nothing BROKER`.
pub fn serve(args: &[String]) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let args = args.to_vec();
    runtime.block_on(async move {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        println!("{}", listener.local_addr().unwrap());
        loop {
            let socket = listener.accept().await.unwrap().0;
            socket.set_nodelay(true).unwrap();
            match &*args[0] {
                "echo" => tokio::spawn(serve_echo(socket, args[1].clone(), args[2].clone())),
                _ => tokio::spawn(serve_no_op(socket, args[1].clone())),
            };
        }
    });
}

async fn serve_echo(mut socket: TcpStream, request: String, reply: String) {
    let mut request = vec![0; request.parse().unwrap()];
    let reply = vec![1; reply.parse().unwrap()];
    while socket.read_exact(&mut request).await.is_ok() {
        if socket.write_all(&reply).await.is_err() {
            return;
        }
    }
}

/// Forwards a connection's first send and first poll to the broker, and replays those replies for
/// later sends and polls.
async fn serve_no_op(mut client: TcpStream, broker: String) {
    let mut broker = TcpStream::connect(broker).await.unwrap();
    broker.set_nodelay(true).unwrap();
    let mut frame = Vec::new();
    let mut cached_replies: [Option<Vec<u8>>; 2] = [None, None];
    while receive_frame_unless_closed(&mut client, &mut frame).await {
        let code = u32::from_le_bytes(
            frame[QUERY_CODE_POSITION..QUERY_CODE_POSITION + 4].try_into().unwrap(),
        );
        let cache_slot = match (frame[OPERATION_POSITION], code) {
            (SEND_OPERATION, _) => Some(&mut cached_replies[0]),
            (QUERY_OPERATION, POLL_QUERY_CODE) => Some(&mut cached_replies[1]),
            _ => None,
        };
        if let Some(Some(reply)) = &cache_slot {
            if client.write_all(reply).await.is_err() {
                return;
            }
            continue;
        }
        let mut reply = Vec::new();
        broker.write_all(&frame).await.unwrap();
        assert!(receive_frame_unless_closed(&mut broker, &mut reply).await);
        if client.write_all(&reply).await.is_err() {
            return;
        }
        if let Some(kept) = cache_slot {
            *kept = Some(reply);
        }
    }
}

/// Receives a frame. Returns false if the other side has closed the connection.
async fn receive_frame_unless_closed(socket: &mut TcpStream, frame: &mut Vec<u8>) -> bool {
    frame.resize(frame.len().max(FRAME_OR_BATCH_HEADER_BYTES), 0);
    if socket.read_exact(&mut frame[..FRAME_OR_BATCH_HEADER_BYTES]).await.is_err() {
        return false;
    }
    let size =
        u32::from_le_bytes(frame[FRAME_SIZE_POSITION..FRAME_SIZE_POSITION + 4].try_into().unwrap())
            as usize;
    frame.resize(size, 0);
    socket.read_exact(&mut frame[FRAME_OR_BATCH_HEADER_BYTES..]).await.is_ok()
}
