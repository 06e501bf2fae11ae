//! A thread that reloads the certificate when its files change, and warns of its expiry.
//!
//! It compares contents, so it notices a swapped symbolic link or mount and needs no timestamps.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::certificate::{Certificate, CertificateAndKeyFileHashes};
use super::validity::Validity;
use crate::log::events;
use crate::periodic_thread::PeriodicThread;

const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Default)]
struct WatcherState {
    /// The hashes of the certificate file and the key file at the previous check, if they differed
    /// from those of the loaded files.
    file_hashes_awaiting_reload: Option<CertificateAndKeyFileHashes>,
    /// Whether the failure to load the files with `file_hashes_awaiting_reload` has been logged.
    has_logged_reload_failure: bool,
    /// The validity that the last warning was about, whether it had expired, and the time of that
    /// warning.
    last_expiry_warning: Option<((Validity, bool), Instant)>,
}

pub(crate) fn watch_certificate(certificate: Arc<Certificate>) -> io::Result<PeriodicThread> {
    let mut state = WatcherState::default();
    PeriodicThread::start("broker-tls", FILE_CHECK_INTERVAL, move || {
        state.reload_if_changed(&certificate);
        state.warn_if_expiring(&certificate);
        FILE_CHECK_INTERVAL
    })
}

impl WatcherState {
    /// Reloads changed files once they have been stable for one interval, because they are written
    /// one after the other. A failed reload is retried, because the certificate may become valid
    /// later.
    fn reload_if_changed(&mut self, certificate: &Certificate) {
        let changed = certificate.file_hashes_if_changed();
        if changed != self.file_hashes_awaiting_reload {
            (self.file_hashes_awaiting_reload, self.has_logged_reload_failure) = (changed, false);
        } else if changed.is_some()
            && let Err(error) = certificate.reload()
            && !std::mem::replace(&mut self.has_logged_reload_failure, true)
        {
            events::log_tls_reload_failed(&error);
        }
    }

    fn warn_if_expiring(&mut self, certificate: &Certificate) {
        let validity = certificate.validity();
        let is_expired = validity.is_expired();
        let subject = (validity, is_expired);
        let is_known = self
            .last_expiry_warning
            .is_some_and(|(was, at)| was == subject && at.elapsed() < EXPIRY_WARNING_INTERVAL);
        if is_known || !validity.is_expiring() {
            return;
        }
        self.last_expiry_warning = Some((subject, Instant::now()));
        match is_expired {
            true => events::log_tls_expired(certificate.chain_path(), &validity.expiry_date()),
            false => events::log_tls_expiring(certificate.chain_path(), &validity.expiry_date()),
        }
    }
}
