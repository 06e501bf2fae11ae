//! A test client that encodes frames by hand, independently of the protocol code of this broker and
//! of Apache Iggy.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};

use corelog::internal::format::checksum::xxh3;
use corelog_testkit::wait::WAIT_TIMEOUT;

/// The length of a frame header, in bytes.
pub(crate) const HEADER_LEN: usize = 256;

/// The root password of every test broker.
pub(crate) const PASSWORD: &str = "iggy";

static NEXT_CLIENT_ID: AtomicU64 = AtomicU64::new(1);

pub(crate) struct Client {
    socket: TcpStream,
    pub(crate) tls: Option<rustls::ClientConnection>,
    pub(crate) id: u128,
    session_number: u64,
    pub(crate) request_number: u64,
}

/// A frame received from the broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) header: Vec<u8>,
    pub(crate) body: Vec<u8>,
}

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Client {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let id = u128::from(NEXT_CLIENT_ID.fetch_add(1, Ordering::Relaxed)) | 1 << 100;
        Client { socket, tls: None, id, session_number: 0, request_number: 0 }
    }

    /// Connects and logs in as root.
    pub(crate) fn connect_as_root(address: SocketAddr) -> Client {
        let mut client = Client::connect(address);
        client.log_in(PASSWORD).expect_ok();
        client
    }

    /// Returns another handle to the connection's socket.
    pub(crate) fn socket(&self) -> TcpStream {
        self.socket.try_clone().unwrap()
    }

    fn write_all(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).write_all(bytes),
            None => self.socket.write_all(bytes),
        }
    }

    fn read_exact(&mut self, into: &mut [u8]) -> std::io::Result<()> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).read_exact(into),
            None => self.socket.read_exact(into),
        }
    }

    /// Sends bytes without framing them.
    pub(crate) fn send_raw(&mut self, bytes: &[u8]) {
        self.write_all(bytes).unwrap();
    }

    /// Like [`Client::send_raw`], but returns false if the connection is closed.
    pub(crate) fn try_send_raw(&mut self, bytes: &[u8]) -> bool {
        self.write_all(bytes).is_ok()
    }

    /// Like [`Client::query`], but returns an error if the connection is closed.
    pub(crate) fn try_query(&mut self, code: u32, body: &[u8]) -> std::io::Result<Reply> {
        let frame = self.encode_frame(2, code, body);
        self.write_all(&frame)?;
        self.try_receive()
    }

    /// Like [`Client::execute`], but returns an error if the connection is closed. It does not
    /// advance the request number.
    pub(crate) fn try_execute(&mut self, operation: u8, body: &[u8]) -> std::io::Result<Reply> {
        let frame = self.encode_frame(operation, 0, body);
        self.write_all(&frame)?;
        self.try_receive()
    }

    pub(crate) fn receive(&mut self) -> Reply {
        self.try_receive().unwrap()
    }

    pub(crate) fn try_receive(&mut self) -> std::io::Result<Reply> {
        let mut header = vec![0; HEADER_LEN];
        self.read_exact(&mut header)?;
        let size = u32::from_le_bytes(header[48..52].try_into().unwrap()) as usize;
        let mut body = vec![0; size - HEADER_LEN];
        self.read_exact(&mut body)?;
        Ok(Reply { header, body })
    }

    /// Encodes a request frame.
    pub(crate) fn encode_frame(&self, operation: u8, code: u32, body: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; HEADER_LEN];
        frame[48..52].copy_from_slice(&((HEADER_LEN + body.len()) as u32).to_le_bytes());
        frame[60] = 5;
        frame[128..144].copy_from_slice(&self.id.to_le_bytes());
        if !matches!(operation, 2 | 160..) {
            frame[144..160].copy_from_slice(&u128::from(xxh3(body)).to_le_bytes());
        }
        if operation != 1 {
            frame[168..176].copy_from_slice(&self.request_number.max(1).to_le_bytes());
            frame[184..192].copy_from_slice(&self.session_number.max(1).to_le_bytes());
        }
        frame[176] = operation;
        frame[196..200].copy_from_slice(&code.to_le_bytes());
        frame.extend_from_slice(body);
        frame
    }

    /// Sends an operation and returns its reply. Each catalog change and logout gets a new request
    /// number.
    pub(crate) fn execute(&mut self, operation: u8, body: &[u8]) -> Reply {
        if (128..160).contains(&operation) || operation == 3 {
            self.request_number += 1;
        }
        let frame = self.encode_frame(operation, 0, body);
        self.send_raw(&frame);
        self.receive()
    }

    /// Sends a query, which is a non-replicated operation selected by `code`, and returns its
    /// reply.
    pub(crate) fn query(&mut self, code: u32, body: &[u8]) -> Reply {
        let frame = self.encode_frame(2, code, body);
        self.send_raw(&frame);
        self.receive()
    }

    pub(crate) fn log_in(&mut self, password: &str) -> Reply {
        self.log_in_as(&["iggy", password])
    }

    /// Logs in as a client that is not a released SDK.
    pub(crate) fn log_in_as(&mut self, secret: &[&str]) -> Reply {
        self.log_in_with("1.0", secret)
    }

    /// Logs in with `secret`, which is either a user name and a password, or a token.
    pub(crate) fn log_in_with(&mut self, sdk_version: &str, secret: &[&str]) -> Reply {
        self.try_log_in_with(sdk_version, secret).unwrap()
    }

    pub(crate) fn try_log_in_with(
        &mut self,
        sdk_version: &str,
        secret: &[&str],
    ) -> std::io::Result<Reply> {
        let mut body = 11_264_u32.to_le_bytes().to_vec();
        for text in ["test", sdk_version].iter().chain(secret) {
            body.push(text.len() as u8);
            body.extend_from_slice(text.as_bytes());
        }
        body.extend_from_slice(&[0; 4]);
        self.request_number = 0;
        let reply = self.try_execute(1, &body)?;
        if reply.body.len() > 16 {
            self.session_number = u64::from_le_bytes(reply.body[8..16].try_into().unwrap());
        }
        Ok(reply)
    }
}

impl Client {
    /// Logs out, and logs in again as root with the same client id.
    pub(crate) fn log_out_and_in(&mut self) {
        assert_eq!(self.execute(3, &[]).status(), 0);
        self.log_in(PASSWORD).expect_ok();
    }
}

impl Reply {
    /// Returns the header's `command` field: 8 for a reply, 13 for an eviction.
    pub(crate) fn frame_kind(&self) -> u8 {
        self.header[60]
    }

    pub(crate) fn operation(&self) -> u8 {
        self.header[208]
    }

    pub(crate) fn status(&self) -> u32 {
        u32::from_le_bytes(self.header[216..220].try_into().unwrap())
    }

    /// Asserts that this frame is an eviction, and returns its reason code.
    pub(crate) fn eviction_reason(&self) -> u8 {
        assert_eq!(self.frame_kind(), 13, "no eviction: {self:?}");
        self.header[255]
    }

    /// The error code in the result section, which is the list of error codes at the start of the
    /// body. It is 0 on success.
    pub(crate) fn body_error_code(&self) -> u32 {
        assert_eq!((self.frame_kind(), self.status()), (8, 0), "{self:?}");
        let number = |at: usize| u32::from_le_bytes(self.body[at..at + 4].try_into().unwrap());
        if number(0) == 0 { 0 } else { number(8) }
    }

    /// Asserts that the body starts with an empty list of error codes, and returns the payload
    /// after it.
    pub(crate) fn expect_ok(&self) -> &[u8] {
        assert_eq!(self.body_error_code(), 0, "{self:?}");
        &self.body[4..]
    }
}

/// Encodes an identifier that refers to a resource by name.
pub(crate) fn encode_string_id(name: &str) -> Vec<u8> {
    let mut bytes = vec![2, name.len() as u8];
    bytes.extend_from_slice(name.as_bytes());
    bytes
}

/// Encodes a name with its length prefix.
pub(crate) fn encode_name(name: &str) -> Vec<u8> {
    encode_string_id(name)[1..].to_vec()
}

/// Concatenates the pieces of a request body.
pub(crate) fn join<const N: usize>(pieces: [&[u8]; N]) -> Vec<u8> {
    pieces.concat()
}
