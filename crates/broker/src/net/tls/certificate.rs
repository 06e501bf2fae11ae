//! The broker's certificate chain and private key: loaded from PEM files, checked, and replaced at runtime.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use arc_swap::ArcSwap;
use corelog::internal::format::checksum::xxh3;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::{CertificateError, CipherSuite, Error, RootCertStore, ServerConfig};

use super::validity::Validity;
use crate::log::events;

/// The hashes of the certificate file and the key file. `None` for a file that cannot be read.
pub(super) type CertificateAndKeyFileHashes = [Option<u64>; 2];

const MISSING_FILE_ERROR: &str =
    "tls_cert and tls_key must be set together; one PEM file may serve as both";

/// The maximum size of a PEM file, far more than any chain needs.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The error for a file that cannot be used. `why` must contain nothing of the key.
fn file_error(option: &str, path: &Path) -> impl FnOnce(String) -> String {
    move |why| format!("{option}: cannot use {}: {why}", path.display())
}

/// The reloadable certificate and key that new connections use.
pub(crate) struct Certificate {
    chain_path: PathBuf,
    key_path: PathBuf,
    current: ArcSwap<LoadedCertificate>,
}

struct LoadedCertificate {
    config: Arc<ServerConfig>,
    /// Whether it is a CA certificate, which `openssl req -x509` creates by default. Iggy's clients
    /// reject such a server certificate, but other clients accept it.
    is_ca_certificate: bool,
    validity: Validity,
    file_hashes: CertificateAndKeyFileHashes,
}

impl Certificate {
    /// Loads the certificate chain and its key. Returns `None` if TLS is not configured.
    pub(crate) fn load(chain: Option<&Path>, key: Option<&Path>) -> Result<Option<Self>, String> {
        let (chain, key) = match (chain, key) {
            (None, None) => return Ok(None),
            (Some(chain), Some(key)) => (chain.to_owned(), key.to_owned()),
            _ => return Err(MISSING_FILE_ERROR.to_owned()),
        };
        let current = ArcSwap::from_pointee(load(&chain, &key)?);
        Ok(Some(Certificate { chain_path: chain, key_path: key, current }))
    }

    /// Reads the files again. After an error the previous certificate stays in use.
    pub(crate) fn reload(&self) -> Result<(), String> {
        let loaded = load(&self.chain_path, &self.key_path)?;
        // Reject an expired chain only while the current chain is still valid. Otherwise accept it,
        // as startup would.
        if !self.validity().is_expired() {
            self.check_expiry(loaded.validity)?;
        }
        self.current.store(Arc::new(loaded));
        self.log_loaded();
        Ok(())
    }

    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().config)
    }

    pub(crate) fn chain_path(&self) -> &Path {
        &self.chain_path
    }

    pub(crate) fn validity(&self) -> Validity {
        self.current.load().validity
    }

    /// Returns the reason why the broker is not ready, if the certificate has expired.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        self.check_expiry(self.validity()).err()
    }

    fn check_expiry(&self, validity: Validity) -> Result<(), String> {
        if !validity.is_expired() {
            return Ok(());
        }
        let why = format!(
            "the certificate or its issuer expired at {}; renew it",
            validity.expiry_date()
        );
        Err(file_error("tls_cert", &self.chain_path)(why))
    }

    /// Returns the hashes of the two PEM files, if they differ from those of the loaded certificate
    /// and key.
    pub(super) fn file_hashes_if_changed(&self) -> Option<CertificateAndKeyFileHashes> {
        let found =
            hash_pem_files([&read_pem_file(&self.chain_path), &read_pem_file(&self.key_path)]);
        (found != self.current.load().file_hashes).then_some(found)
    }

    /// Logs the certificate that is served.
    pub(crate) fn log_loaded(&self) {
        events::log_tls_loaded(&self.chain_path);
        if self.current.load().is_ca_certificate {
            events::log_server_certificate_is_ca(&self.chain_path);
        }
    }
}

fn hash_pem_files(files: [&Result<Vec<u8>, String>; 2]) -> CertificateAndKeyFileHashes {
    files.map(|file| file.as_deref().ok().map(xxh3))
}

fn load(chain_path: &Path, key_path: &Path) -> Result<LoadedCertificate, String> {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    // Prefer AES-128, the fastest suite on CPUs with AES instructions. Clients list AES-256 first.
    provider.cipher_suites.sort_by_key(|it| it.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    let chain = read_pem_file(chain_path);
    let key = read_pem_file(key_path);
    let file_hashes = hash_pem_files([&chain, &key]);
    let chain =
        chain.and_then(|text| parse_chain(&text)).map_err(file_error("tls_cert", chain_path))?;
    let is_ca_certificate = validate_leaf_and_check_is_ca(&chain[0], &provider)
        .map_err(file_error("tls_cert", chain_path))?;
    let validity =
        Validity::from_chain(&chain, &provider).map_err(file_error("tls_cert", chain_path))?;
    let key = key.and_then(|text| parse_key(&text)).map_err(file_error("tls_key", key_path))?;
    let config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| match error {
            Error::InconsistentKeys(_) => format!(
                "it is not the key of the first certificate in {}; the broker's own must come first",
                chain_path.display()
            ),
            _ => "the key is not supported; use RSA of 2,048 to 8,192 bits, ECDSA P-256, P-384 or \
                  P-521, or Ed25519"
                .to_owned(),
        });
    let mut config = config.map_err(file_error("tls_key", key_path))?;
    config.ignore_client_order = true;
    // Connections are long-lived, and a session cache would be a lock that all shards share.
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    Ok(LoadedCertificate { config: Arc::new(config), is_ca_certificate, validity, file_hashes })
}

/// Parses a PEM chain, which must have at least one certificate.
fn parse_chain(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let chain = CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|error| describe_pem_error(&error))?;
    // The parser skips a certificate whose BEGIN line is damaged, or joined to the previous line.
    let ends =
        text.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"-----END CERTIFICATE-"));
    match chain.len() {
        0 => Err("it has no PEM certificate (-----BEGIN CERTIFICATE-----)".to_owned()),
        len if len < ends.count() => {
            Err("each certificate needs -----BEGIN CERTIFICATE----- on a line of its own"
                .to_owned())
        }
        _ => Ok(chain),
    }
}

fn parse_key(text: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(text).map_err(|error| match error {
        _ if String::from_utf8_lossy(text).contains("ENCRYPTED") => {
            "the key is encrypted; decrypt it with `openssl pkey`".to_owned()
        }
        pem::Error::NoItemsFound => {
            "it has no PEM private key (-----BEGIN PRIVATE KEY-----)".to_owned()
        }
        error => describe_pem_error(&error),
    })
}

/// Describes a PEM error without the parser's own message, which may quote the key file.
fn describe_pem_error(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => "a PEM section has no END line; is it truncated?",
        _ => "it is not valid PEM",
    }
    .to_owned()
}

/// Reads a PEM file, and strips any byte order mark.
fn read_pem_file(path: &Path) -> Result<Vec<u8>, String> {
    let read = || {
        let metadata = fs::metadata(path)?;
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            return Err(io::Error::other("expected a PEM file of at most 1 MiB"));
        }
        let mut bytes = Vec::new();
        File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(&bytes).to_vec())
    };
    read().map_err(|error| error.to_string())
}

/// Runs the checks of a client that do not depend on the issuer. Returns true if `certificate` is a
/// CA certificate.
fn validate_leaf_and_check_is_ca(
    certificate: &CertificateDer<'_>,
    provider: &CryptoProvider,
) -> Result<bool, String> {
    let parsed = ParsedCertificate::try_from(certificate)
        .map_err(|_| "expected an X.509 version 3 certificate; issue it with a subjectAltName")?;
    let roots = RootCertStore::empty();
    let algorithms = provider.signature_verification_algorithms;
    let now = UnixTime::now();
    let date = |time: UnixTime| {
        humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(time.as_secs()))
    };
    match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms.all) {
        Err(Error::InvalidCertificate(problem)) => match problem {
            CertificateError::ExpiredContext { not_after, .. } => {
                Err(format!("the certificate expired at {}; renew it", date(not_after)))
            }
            CertificateError::NotValidYetContext { not_before, .. } => Err(format!(
                "the certificate is not valid before {}; check the clock",
                date(not_before)
            )),
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                Err("the certificate's extended key usage lacks serverAuth".to_owned())
            }
            CertificateError::Other(other) => Ok(other.to_string().contains("CaUsedAsEndEntity")),
            _ => Ok(false),
        },
        _ => Ok(false),
    }
}
