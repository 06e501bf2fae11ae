//! TLS certificates that are generated for one test run.

use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

/// PEM files of a new CA and of a server certificate for `localhost` and `127.0.0.1`.
pub struct CertificateFiles {
    /// The CA certificate that clients must trust.
    pub ca: PathBuf,
    /// The server's certificate.
    pub server_certificate: PathBuf,
    /// The server's private key.
    pub key: PathBuf,
}

impl CertificateFiles {
    /// Writes the files into `directory`.
    ///
    /// # Panics
    /// When they cannot be written.
    pub fn generate(directory: &Path) -> CertificateFiles {
        let mut ca = CertificateParams::default();
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.distinguished_name.push(DnType::CommonName, "Corelog test CA");
        let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
        let key = KeyPair::generate().unwrap();
        let names = ["localhost", "127.0.0.1"].map(String::from);
        let leaf = CertificateParams::new(names).unwrap().signed_by(&key, &ca).unwrap();
        let write = |name: &str, pem: String| {
            let path = directory.join(name);
            std::fs::write(&path, pem).unwrap();
            path
        };
        CertificateFiles {
            ca: write("ca.pem", ca.pem()),
            server_certificate: write("leaf.pem", leaf.pem()),
            key: write("key.pem", key.serialize_pem()),
        }
    }
}
