//! The TLS state of one connection. No I/O: the socket supplies and drains its ciphertext.

use std::io::{self, BufRead, IoSlice, Write};
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use rustls::{AlertDescription, Error, InvalidMessage, ServerConfig, ServerConnection};

use crate::limits::RECEIVE_CHUNK_BYTES;

/// The most ciphertext that is received, or waits to be sent, at a time.
const CIPHERTEXT_BUFFER_BYTES_MAX: usize = 64 << 10;

pub(in crate::net) struct TlsStream {
    connection: ServerConnection,
    /// Received ciphertext, which has been processed up to `ciphertext_bytes_consumed`.
    received_ciphertext: Vec<u8>,
    ciphertext_bytes_consumed: usize,
}

impl TlsStream {
    pub(in crate::net) fn new(config: Arc<ServerConfig>) -> io::Result<TlsStream> {
        let mut connection = ServerConnection::new(config).map_err(io::Error::other)?;
        connection.set_buffer_limit(Some(CIPHERTEXT_BUFFER_BYTES_MAX));
        Ok(TlsStream { connection, received_ciphertext: Vec::new(), ciphertext_bytes_consumed: 0 })
    }

    pub(in crate::net) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Returns an empty buffer for the ciphertext of about `plaintext_len` bytes. The previous
    /// buffer must be fully consumed.
    pub(in crate::net) fn prepare_receive_buffer(&mut self, plaintext_len: usize) -> &mut Vec<u8> {
        debug_assert_eq!(self.ciphertext_bytes_consumed, self.received_ciphertext.len());
        // TLS records add about 0.2 % overhead. Resize the buffer each time, so that an idle
        // connection does not keep a large one.
        let len = (plaintext_len + plaintext_len / 256)
            .next_multiple_of(RECEIVE_CHUNK_BYTES)
            .min(CIPHERTEXT_BUFFER_BYTES_MAX);
        if self.received_ciphertext.capacity() != len {
            self.received_ciphertext = Vec::with_capacity(len);
        }
        self.received_ciphertext.clear();
        self.ciphertext_bytes_consumed = 0;
        &mut self.received_ciphertext
    }

    /// Processes some of the received ciphertext. False if there is none.
    pub(in crate::net) fn process_ciphertext_if_any(&mut self) -> io::Result<bool> {
        let mut rest = &self.received_ciphertext[self.ciphertext_bytes_consumed..];
        if rest.is_empty() {
            return Ok(false);
        }
        match self.connection.read_tls(&mut rest)? {
            // The client has sent `close_notify`, so discard the rest.
            0 => self.ciphertext_bytes_consumed = self.received_ciphertext.len(),
            read => self.ciphertext_bytes_consumed += read,
        }
        self.connection.process_new_packets().map_err(|error| error_with_hint(&error))?;
        Ok(true)
    }

    /// Decrypts up to `limit` bytes. Returns `None` if more must be received first, and 0 if the
    /// client has closed.
    pub(in crate::net) fn decrypt(
        &mut self,
        into: &mut impl BufMut,
        limit: usize,
    ) -> io::Result<Option<usize>> {
        let mut got = 0;
        while got < limit {
            let mut reader = self.connection.reader();
            match reader.fill_buf() {
                Ok([]) => break,
                Ok(plaintext) => {
                    let len = plaintext.len().min(limit - got);
                    into.put_slice(&plaintext[..len]);
                    reader.consume(len);
                    got += len;
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                Err(_) => {
                    if !self.process_ciphertext_if_any()? {
                        return Ok((got > 0).then_some(got));
                    }
                }
            }
        }
        Ok(Some(got))
    }

    /// Encrypts a prefix of `views`, and returns its length.
    pub(in crate::net) fn encrypt(&mut self, views: &[Bytes]) -> io::Result<usize> {
        let slices: Vec<IoSlice<'_>> = views.iter().map(|view| IoSlice::new(view)).collect();
        self.connection.writer().write_vectored(&slices)
    }

    pub(in crate::net) fn has_ciphertext_to_send(&self) -> bool {
        self.connection.wants_write()
    }

    pub(in crate::net) fn write_ciphertext(&mut self, to: &mut impl Write) -> io::Result<usize> {
        self.connection.write_tls(to)
    }

    pub(in crate::net) fn queue_close_notify(&mut self) {
        self.connection.send_close_notify();
    }
}

fn error_with_hint(error: &Error) -> io::Error {
    use AlertDescription::{BadCertificate, CertificateUnknown, DecryptError, UnknownCA};
    let hint = match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "; the client does not seem to use TLS"
        }
        Error::AlertReceived(BadCertificate | CertificateUnknown | DecryptError | UnknownCA) => {
            "; the client rejects the certificate: check its tls_ca_file and tls_domain, and the \
             certificate's subjectAltName and chain"
        }
        _ => "",
    };
    io::Error::new(io::ErrorKind::InvalidData, format!("{error}{hint}"))
}

/// True if `bytes` begin with a record that holds exactly a ClientHello.
pub(in crate::net) fn is_client_hello(bytes: &[u8]) -> bool {
    let len = |high: u8, low: u8| usize::from(high) << 8 | usize::from(low);
    matches!(*bytes, [22, 3, 0..=4, a, b, 1, 0, c, d, ..] if len(a, b) == len(c, d) + 4)
}
