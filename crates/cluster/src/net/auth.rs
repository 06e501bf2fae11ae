//! Opens a connection: TLS if it is configured, and then each side proves that it has the secret.
//!
//! | from | bytes |
//! | --- | --- |
//! | dialler | magic, its node id, a nonce |
//! | acceptor | magic, a nonce |
//! | dialler | HMAC-SHA256 of its role, both greetings and the TLS session's exporter value |
//! | acceptor | the byte 1 and the same HMAC for its own role, or the byte 0 to refuse |

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_lc_rs::hmac;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ConnectionCommon, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::frame::{Connection, Duplex, with_timeout};
use crate::sync::{lock, random_bytes};
use crate::tasks::boxed;

/// The magic must not change with the cluster's feature level, because older releases reject any
/// other value.
const MAGIC: &[u8; 8] = b"CLGPEER1";
/// The handshake takes up to four round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
const SECRET_BYTES_MIN: usize = 16;
const CREDENTIAL_FILE_BYTES_MAX: u64 = 1 << 20;

/// A callback that returns the TLS configuration with the node's current certificate.
pub(crate) type CertificateProvider = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// A file of [`Credentials`] cannot be used. The message contains nothing of the secret.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {why}", path.display())]
pub struct CredentialsError {
    path: PathBuf,
    why: String,
}

/// The shared secret and TLS settings with which nodes and administrative clients authenticate each
/// other.
#[derive(Clone)]
pub struct Credentials {
    /// Outgoing connections use the first key. Incoming connections may use any of them.
    shared_secret_keys: Vec<hmac::Key>,
    tls_ca_file: Option<Arc<CaFile>>,
    certificate: Option<CertificateProvider>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

impl Credentials {
    /// Reads the shared `secret`, which has at least 16 bytes without the white space around it. With `ca`,
    /// a PEM file of the authorities that issue the nodes' certificates, connections use TLS. That file
    /// is read again for each connection, so that it can be renewed with the certificates.
    ///
    /// # Errors
    /// A file cannot be read or is invalid.
    pub fn load(secret: &Path, ca: Option<&Path>) -> Result<Credentials, CredentialsError> {
        let failed = |path: &Path, why| CredentialsError { path: path.to_owned(), why };
        let keys = vec![load_key(secret)?];
        let tls = ca
            .map(|ca| CaFile::load(ca).map(Arc::new).map_err(|why| failed(ca, why)))
            .transpose()?;
        Ok(Credentials { shared_secret_keys: keys, tls_ca_file: tls, certificate: None })
    }

    /// Also accepts peers that dial with the secret in the file `second`, so that a cluster can change
    /// its secret one node at a time.
    ///
    /// # Errors
    /// The file cannot be read or is invalid.
    pub fn accepting(mut self, second: &Path) -> Result<Credentials, CredentialsError> {
        self.shared_secret_keys.push(load_key(second)?);
        Ok(self)
    }

    /// Sets the node's certificate, which a node that uses TLS must have. `certificate` is called
    /// for each connection, so the certificate can be renewed.
    #[must_use]
    pub fn with_certificate(
        mut self,
        certificate: impl Fn() -> Arc<ServerConfig> + Send + Sync + 'static,
    ) -> Self {
        self.certificate = Some(Arc::new(certificate));
        self
    }

    pub(crate) fn lacks_certificate(&self) -> bool {
        self.tls_ca_file.is_some() && self.certificate.is_none()
    }

    pub(crate) async fn dial(&self, from: u64, address: &str) -> io::Result<Connection> {
        boxed(with_timeout(HANDSHAKE_TIMEOUT, async {
            let socket =
                TcpStream::connect(&super::dns_lookup::resolve(address).await?[..]).await?;
            socket.set_nodelay(true)?;
            let (mut stream, binding): (Box<dyn Duplex>, _) = match &self.tls_ca_file {
                None => (Box::new(socket), [0; 32]),
                Some(tls) => {
                    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
                    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
                        .map_err(permission_denied)?;
                    let stream =
                        tls.connector().connect(name, socket).await.map_err(|error| match error
                            .kind()
                        {
                            io::ErrorKind::InvalidData => {
                                permission_denied(format!("TLS handshake failed: {error}"))
                            }
                            _ => error,
                        })?;
                    let binding = channel_binding(stream.get_ref().1)?;
                    (Box::new(stream), binding)
                }
            };
            let hello = [&MAGIC[..], &from.to_le_bytes(), &random_bytes::<32>()?].concat();
            send(&mut stream, &hello).await?;
            let response: [u8; 40] = read_greeting(&mut stream).await?;
            let transcript = [&hello[..], &response, &binding].concat();
            send(
                &mut stream,
                hmac::sign(&self.shared_secret_keys[0], &[b"dial", &transcript[..]].concat())
                    .as_ref(),
            )
            .await?;
            if stream.read_u8().await? != 1 {
                return Err(permission_denied("the peer has another cluster secret"));
            }
            verify_peer_hmac(
                &self.shared_secret_keys[..1],
                &mut stream,
                &[b"accept", &transcript[..]].concat(),
            )
            .await?;
            Ok(Connection::new(stream))
        }))
        .await
    }

    pub(crate) async fn accept(&self, mut socket: TcpStream) -> io::Result<Connection> {
        boxed(with_timeout(HANDSHAKE_TIMEOUT, async {
            socket.set_nodelay(true)?;
            let (mut stream, binding): (Box<dyn Duplex>, _) =
                match self.tls_ca_file.as_ref().and(self.certificate.as_ref()) {
                    None => {
                        // Send the magic before reading, so that a client that expects TLS can
                        // detect the mismatch.
                        socket.write_all(MAGIC).await?;
                        (Box::new(socket), [0; 32])
                    }
                    Some(certificate) => {
                        let mut stream = TlsAcceptor::from(certificate()).accept(socket).await?;
                        stream.write_all(MAGIC).await?;
                        let binding = channel_binding(stream.get_ref().1)?;
                        (Box::new(stream), binding)
                    }
                };
            let nonce = random_bytes::<32>()?;
            send(&mut stream, &nonce).await?;
            let hello: [u8; 48] = read_greeting(&mut stream).await?;
            let transcript = [&hello[..], MAGIC, &nonce, &binding].concat();
            let key = verify_peer_hmac(
                &self.shared_secret_keys,
                &mut stream,
                &[b"dial", &transcript[..]].concat(),
            )
            .await;
            if key.is_err() {
                let _ = send(&mut stream, &[0]).await;
            }
            let proof = hmac::sign(key?, &[b"accept", &transcript[..]].concat());
            send(&mut stream, &[&[1], proof.as_ref()].concat()).await?;
            Ok(Connection::new(stream))
        }))
        .await
    }
}

/// Reads the peer's HMAC of `signed`, and returns the key among `keys` that produced it.
async fn verify_peer_hmac<'k>(
    keys: &'k [hmac::Key],
    stream: &mut Box<dyn Duplex>,
    signed: &[u8],
) -> io::Result<&'k hmac::Key> {
    let mut proof = [0; 32];
    stream.read_exact(&mut proof).await?;
    let key = keys.iter().find(|key| hmac::verify(key, signed, &proof).is_ok());
    key.ok_or_else(|| permission_denied("the peer has another cluster secret"))
}

fn load_key(secret: &Path) -> Result<hmac::Key, CredentialsError> {
    let key = read_credential_file(secret).and_then(|bytes| match bytes.trim_ascii() {
        secret if secret.len() >= SECRET_BYTES_MIN => Ok(hmac::Key::new(hmac::HMAC_SHA256, secret)),
        _ => Err(format!(
            "a secret needs at least {SECRET_BYTES_MIN} bytes; create one with `head -c 32 /dev/urandom | base64`"
        )),
    });
    key.map_err(|why| CredentialsError { path: secret.to_owned(), why })
}

async fn send(stream: &mut Box<dyn Duplex>, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn read_greeting<const N: usize>(stream: &mut Box<dyn Duplex>) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    // Check the first byte by itself, because a TLS alert is shorter than the magic.
    stream.read_exact(&mut bytes[..1]).await?;
    if bytes[0] == MAGIC[0] {
        stream.read_exact(&mut bytes[1..]).await?;
    }
    match bytes.starts_with(MAGIC) {
        true => Ok(bytes),
        false => Err(permission_denied(
            "the peer does not speak this cluster protocol, or only one side uses TLS",
        )),
    }
}

fn channel_binding<T>(session: &ConnectionCommon<T>) -> io::Result<[u8; 32]> {
    session
        .export_keying_material([0; 32], b"EXPORTER-corelog-cluster", None)
        .map_err(io::Error::other)
}

fn permission_denied(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_string())
}

/// Reads the file, and strips a UTF-8 byte order mark.
fn read_credential_file(path: &Path) -> Result<Vec<u8>, String> {
    let read = || {
        let metadata = path.metadata()?;
        let mut bytes = Vec::new();
        if !metadata.is_file() || metadata.len() > CREDENTIAL_FILE_BYTES_MAX {
            return Err(io::Error::other("expected a file of at most 1 MiB"));
        }
        File::open(path)?.read_to_end(&mut bytes)?;
        Ok(bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(&bytes).to_vec())
    };
    read().map_err(|error| error.to_string())
}

/// The file of trusted certificate authorities, with its last valid contents.
struct CaFile {
    path: PathBuf,
    last_valid_pem_and_connector: Mutex<(Vec<u8>, TlsConnector)>,
}

impl CaFile {
    fn load(path: &Path) -> Result<CaFile, String> {
        let pem = read_credential_file(path)?;
        let connector = connector(&pem)?;
        // Seed the random generator now. That takes 0.1 s of CPU time, which on a busy machine
        // would make the first handshake time out.
        aws_lc_rs::rand::fill(&mut [0]).map_err(|_| "cannot seed the random generator for TLS")?;
        Ok(CaFile {
            path: path.to_owned(),
            last_valid_pem_and_connector: Mutex::new((pem, connector)),
        })
    }

    fn connector(&self) -> TlsConnector {
        let mut last = lock(&self.last_valid_pem_and_connector);
        if let Ok(pem) = read_credential_file(&self.path)
            && pem != last.0
            && let Ok(connector) = connector(&pem)
        {
            *last = (pem, connector);
        }
        last.1.clone()
    }
}

fn connector(pem: &[u8]) -> Result<TlsConnector, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).flatten());
    if roots.is_empty() {
        return Err("it has no valid PEM certificate (-----BEGIN CERTIFICATE-----)".to_owned());
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13]);
    let builder = builder.map_err(|error| error.to_string())?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()).into())
}
