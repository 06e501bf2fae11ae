//! A mock HTTP server on loopback, whose replies each test supplies.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use corelog_tier::Store;

use crate::support::CREDENTIALS;

/// Calls `serve` with each connection and its number, on a thread of its own.
pub(super) fn spawn_mock_server(
    serve: impl Fn(usize, TcpStream) + Send + Sync + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let serve = Arc::new(serve);
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for (number, socket) in listener.incoming().flatten().enumerate() {
            let serve = Arc::clone(&serve);
            thread::spawn(move || serve(number, socket));
        }
    });
    address
}

/// Responds to each request on `socket`. `reply` gets the request line and headers in lower case,
/// and returns the response.
pub(super) fn respond_to_requests(socket: impl Read + Write, reply: impl Fn(&str) -> String) {
    let mut socket = BufReader::new(socket);
    let mut exchange = || {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            socket.read_line(&mut head).ok().filter(|len| *len > 0)?;
        }
        head.make_ascii_lowercase();
        let len = header_value(&head, "content-length: ").map_or(0, |len| len.parse().unwrap());
        io::copy(&mut socket.by_ref().take(len), &mut io::sink()).ok()?;
        socket.get_mut().write_all(reply(&head).as_bytes()).ok()
    };
    while exchange().is_some() {}
}

fn header_value<'a>(head: &'a str, prefix: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(prefix))
}

/// A reply with `content`, or with the range of it that `head` requests.
pub(super) fn object_response(head: &str, content: &str) -> String {
    let (status, body) =
        match header_value(head, "range: bytes=").and_then(|range| range.split_once('-')) {
            Some((first, last)) => (
                format!("206 OK\r\ncontent-range: bytes {first}-{last}/{}", content.len()),
                &content[first.parse().unwrap()..=last.parse().unwrap()],
            ),
            None => ("200 OK".to_owned(), content),
        };
    let tag = corelog_format::checksum::xxh3(content.as_bytes());
    let len = body.len();
    format!("HTTP/1.1 {status}\r\netag: \"{tag}\"\r\ncontent-length: {len}\r\n\r\n{body}")
}

/// A store whose server calls `reply` with the connection's number and the request's head.
pub(super) fn store_with_responder(
    reply: impl Fn(usize, &str) -> String + Send + Sync + 'static,
) -> Store {
    store_at(spawn_mock_server(move |number, socket| {
        respond_to_requests(socket, |head| reply(number, head))
    }))
}

pub(super) fn store_at(address: SocketAddr) -> Store {
    Store::open_with(&format!("s3://test?endpoint=http://{address}"), CREDENTIALS).unwrap()
}
