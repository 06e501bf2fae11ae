//! The structure and the dates of a certificate chain, read with the verifier that clients use.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::client::verify_server_cert_signed_by_trust_anchor as verify;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};

/// Warnings begin this long before the expiry, or in the last fifth of a shorter lifetime.
/// Automatic renewal usually happens earlier, when a third of the lifetime is left.
const EXPIRY_WARNING_PERIOD_MAX: Duration = Duration::from_secs(14 * 24 * 3600);

/// The expiry of a certificate chain, and how long before it warnings begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(crate) expiry: SystemTime,
    warning_period: Duration,
}

impl Validity {
    /// Returns the validity of the leaf certificate, or of its issuer if that is in the chain and
    /// expires earlier. The other certificates are ignored, because clients may not need them, as
    /// with a cross-signed root.
    pub(super) fn from_chain(
        chain: &[CertificateDer<'_>],
        provider: &CryptoProvider,
    ) -> Result<Self, String> {
        let malformed = |index: usize| {
            format!(
                "certificate {} of {} is malformed; get the chain from its issuer again",
                index + 1,
                chain.len()
            )
        };
        let leaf = ParsedCertificate::try_from(&chain[0]).map_err(|_| malformed(0))?;
        let end = not_after(&leaf).ok_or_else(|| malformed(0))?;
        let algorithms = provider.signature_verification_algorithms.all;
        let mut issuer_end = None;
        for (index, certificate) in chain.iter().enumerate().skip(1) {
            // Unlike `ParsedCertificate`, a root store accepts X.509 version 1, which old root
            // certificates use.
            let mut roots = RootCertStore::empty();
            roots.add(certificate.clone()).map_err(|_| malformed(index))?;
            if verify(&leaf, &roots, &[], end, algorithms).is_ok()
                && let Ok(issuer) = ParsedCertificate::try_from(certificate)
            {
                issuer_end = issuer_end.max(not_after(&issuer));
            }
        }
        let lifetime =
            Duration::from_secs(end.as_secs() - not_before(&leaf).map_or(0, |it| it.as_secs()));
        let end = issuer_end.map_or(end, |issuer| issuer.min(end));
        let expiry = UNIX_EPOCH + Duration::from_secs(end.as_secs());
        Ok(Validity { expiry, warning_period: EXPIRY_WARNING_PERIOD_MAX.min(lifetime / 5) })
    }

    pub(super) fn is_expiring(self) -> bool {
        SystemTime::now() + self.warning_period > self.expiry
    }

    pub(super) fn is_expired(self) -> bool {
        SystemTime::now() > self.expiry
    }

    pub(super) fn expiry_date(self) -> humantime::Rfc3339Timestamp {
        humantime::format_rfc3339_seconds(self.expiry)
    }
}

fn not_before(certificate: &ParsedCertificate<'_>) -> Option<UnixTime> {
    validity_bound_violated_at(certificate, Duration::ZERO)
}

fn not_after(certificate: &ParsedCertificate<'_>) -> Option<UnixTime> {
    validity_bound_violated_at(certificate, Duration::MAX)
}

/// Returns the start or the end of the validity period, whichever `time` is outside of. rustls
/// exposes these dates only in its errors.
fn validity_bound_violated_at(
    certificate: &ParsedCertificate<'_>,
    time: Duration,
) -> Option<UnixTime> {
    match verify(certificate, &RootCertStore::empty(), &[], UnixTime::since_unix_epoch(time), &[]) {
        Err(Error::InvalidCertificate(
            CertificateError::ExpiredContext { not_after: bound, .. }
            | CertificateError::NotValidYetContext { not_before: bound, .. },
        )) => Some(bound),
        _ => None,
    }
}
