//! A small message broker on tokio, with a line protocol.
//!
//! ```text
//! cargo run --release -p corelog --example embed_tokio -- [DIR [ADDRESS]]
//! ```
//!
//! The defaults are `log` and `127.0.0.1:7070`; try it with `nc 127.0.0.1 7070`. A stream is created
//! on first use. Each response ends with a line `OK ...` or `ERR reason`, and a read first returns a
//! line `MSG offset payload` per message.
//!
//! | request | effect | `OK` is followed by |
//! | --- | --- | --- |
//! | `APPEND stream payload` | stores the rest of the line durably | its offset |
//! | `READ stream from to` | reads the offsets from `from` up to, but excluding, `to` | the count |
//! | `WAIT stream from ms` | reads one message, and waits up to `ms` for it | the count |
//! | `NEXT stream consumer ms` | the same, after the consumer's position | the count |
//! | `COMMIT stream consumer offset` | records that `offset` is processed | the offset |
//! | `TRIM stream offset` | deletes the messages below `offset` | the offset |
//! | `END stream` | | the next offset |

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corelog::{Engine, Reader, TopicConfig};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Together, these limits bound the memory of the requests in flight.
const LINE_BYTES_MAX: u64 = 1 << 20;
const CONNECTIONS_MAX: usize = 512;

fn main() -> Result<()> {
    let mut args = std::env::args().skip(1);
    let dir = args.next().unwrap_or_else(|| "log".to_owned());
    run(Path::new(&dir), &args.next().unwrap_or_else(|| "127.0.0.1:7070".to_owned()))
}

/// Serves until the process ends. Everything that was acknowledged is durable, so it may be killed.
pub(crate) fn run(dir: &Path, address: &str) -> Result<()> {
    // Opening blocks, so it comes before the async runtime.
    let engine = Arc::new(Engine::open(dir)?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    runtime.block_on(async {
        let listener = TcpListener::bind(address).await?;
        println!("listening on {}", listener.local_addr()?);
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let permit = Arc::clone(&connections).acquire_owned().await?;
            let (socket, peer) = listener.accept().await?;
            let engine = Arc::clone(&engine);
            tokio::spawn(async move {
                if let Err(error) = serve(&engine, socket).await {
                    eprintln!("{peer}: {error}");
                }
                drop(permit);
            });
        }
    })
}

async fn serve(engine: &Engine, socket: TcpStream) -> Result<()> {
    socket.set_nodelay(true)?;
    let (input, output) = socket.into_split();
    let mut input = BufReader::new(input);
    let mut output = BufWriter::new(output);
    let mut line = Vec::new();
    while (&mut input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? > 0 {
        // Without its end, a line may be only part of a message.
        let request = line.strip_suffix(b"\n");
        let result = match request {
            Some(it) => execute(engine, it.strip_suffix(b"\r").unwrap_or(it), &mut output).await,
            None => Err("the line is incomplete, or longer than 1 MiB".into()),
        };
        let status = match result {
            Ok(number) => format!("OK {number}\n"),
            Err(error) => format!("ERR {}\n", error.to_string().replace('\n', " ")),
        };
        output.write_all(status.as_bytes()).await?;
        output.flush().await?;
        if request.is_none() {
            break;
        }
        line.clear();
    }
    Ok(())
}

/// Executes one request, and returns the number for its `OK` line.
async fn execute(
    engine: &Engine,
    request: &[u8],
    output: &mut (impl AsyncWrite + Unpin),
) -> Result<u64> {
    let mut parts = request.splitn(3, |byte| *byte == b' ');
    let [command, stream, rest] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let stream = str::from_utf8(stream)?;
    // For an existing topic this is only a lookup, so handles need no cache.
    let topic = || engine.topic_with("broker", stream, TopicConfig::default());
    if command == b"APPEND" {
        return Ok(topic().await?.append(rest).await?);
    }
    let timeout = |ms: &str| ms.parse().map(Duration::from_millis);
    match (command, &Vec::from_iter(str::from_utf8(rest)?.split_whitespace())[..]) {
        (b"READ", [from, to]) => {
            let offsets = from.parse::<u64>()?..to.parse()?;
            send_messages(topic().await?.read(offsets), u64::MAX, output).await
        }
        (b"WAIT", [from, ms]) => {
            let from = from.parse::<u64>()?;
            let timeout = timeout(ms)?;
            send_messages(topic().await?.read(from..).follow_for(timeout), 1, output).await
        }
        (b"NEXT", [consumer, ms]) => {
            let timeout = timeout(ms)?;
            let consumer = topic().await?.consumer(consumer).await?;
            send_messages(consumer.read().follow_for(timeout), 1, output).await
        }
        (b"COMMIT", [consumer, offset]) => {
            let offset = offset.parse()?;
            topic().await?.consumer(consumer).await?.commit(offset).await?;
            Ok(offset)
        }
        (b"TRIM", [offset]) => {
            let offset = offset.parse()?;
            topic().await?.trim(offset).await?;
            Ok(offset)
        }
        (b"END", []) => Ok(topic().await?.offsets().await?.end),
        _ => Err("unknown command, or wrong number of arguments".into()),
    }
}

/// Sends up to `count_max` messages, and returns their number. A slow client slows the reader down.
async fn send_messages(
    reader: Reader,
    count_max: u64,
    output: &mut (impl AsyncWrite + Unpin),
) -> Result<u64> {
    let mut messages = reader.into_stream();
    let mut count = 0;
    while count < count_max
        && let Some(record) = messages.next().await.transpose()?
    {
        output.write_all(format!("MSG {} ", record.offset()).as_bytes()).await?;
        output.write_all(record.payload()).await?;
        output.write_all(b"\n").await?;
        count += 1;
    }
    Ok(count)
}
