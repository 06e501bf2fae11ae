//! Certificates that are renewed without a signal, that expire, or whose chain is damaged.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::time::{Duration, UNIX_EPOCH};

use corelog_cluster::{Action, Credentials, administer};
use corelog_testkit::broker::{Http, Process, Signal};
use corelog_testkit::wait::until;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;

use super::Identity;
use crate::launch::{broker, directory, unique_address};

const TLS: &str = "--tls-cert live/cert.pem --tls-key live/key.pem";
const EXPIRY: &str = "corelog_broker_tls_certificate_expiry_timestamp_seconds";

/// A broker whose certificate is mounted as in Kubernetes: through a symbolic link to a directory.
struct MountedCertBroker {
    program: Process,
    dir: TempDir,
    address: SocketAddr,
    http: Http,
}

impl MountedCertBroker {
    fn start(identity: &Identity) -> MountedCertBroker {
        MountedCertBroker::start_with(identity, "")
    }

    fn start_with(identity: &Identity, flags: &str) -> MountedCertBroker {
        let dir = directory();
        fs::write(dir.path().join("secret"), [b's'; 32]).unwrap();
        swap_certificate(&dir, identity);
        let launcher = broker("data").dir(&dir).flags(TLS).flags("--metrics 127.0.0.1:0");
        let program = launcher.flags(flags).start();
        MountedCertBroker { address: program.listen(), http: program.http(), program, dir }
    }

    /// Waits until `text` has been logged `times` times.
    fn await_logged(&self, text: &str, times: usize) {
        until(text, || self.program.log(), |log| log.matches(text).count() == times);
    }
}

fn swap_certificate(dir: &TempDir, identity: &Identity) {
    let version = tempfile::tempdir_in(dir).unwrap().keep();
    identity.write(&version);
    symlink(version, dir.path().join("next")).unwrap();
    fs::rename(dir.path().join("next"), dir.path().join("live")).unwrap();
}

fn expire_at(params: &mut CertificateParams, seconds: u64) {
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
}

/// Returns a long-lived certificate, followed by its issuer, which expires at `expiry`.
fn with_issuer_until(expiry: u64) -> Identity {
    let [key, issuer_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "issuer");
    expire_at(&mut params, expiry);
    let issuer = params.self_signed(&issuer_key).unwrap();
    let leaf = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &Issuer::new(params, issuer_key)).unwrap();
    Identity {
        der: issuer.der().clone(),
        cert: leaf.pem() + &issuer.pem(),
        key: key.serialize_pem(),
    }
}

#[test]
fn changed_certificate_files_are_loaded_unless_they_are_unusable() {
    let [first, second, third] = [(); 3].map(|()| Identity::new(|_| ()));
    let broker = MountedCertBroker::start(&first);
    swap_certificate(&broker.dir, &second);
    until("swapped", || second.is_served(broker.address), |is_served| *is_served);
    swap_certificate(&broker.dir, &with_issuer_until(1_000_000_000));
    broker.program.await_log("its issuer expired at 2001");
    assert!(second.is_served(broker.address));
    third.write(&broker.dir.path().join("live"));
    broker.await_logged("tls_loaded", 3);
    assert!(third.is_served(broker.address));
    assert!(!broker.program.terminate().contains("tls_expir"));
}

#[test]
fn certificate_expiry_is_announced_and_fails_readiness_until_renewal() {
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let tomorrow = now() + 86_400;
    let mut first = with_issuer_until(tomorrow);
    // Append an expired certificate that is not part of the chain.
    first.cert += &Identity::new(|params| expire_at(params, 1_000_000_000)).cert;
    let broker = MountedCertBroker::start(&first);
    broker.await_logged("tls_expiring", 1);
    broker.http.await_value(EXPIRY, tomorrow as f64);
    broker.http.await_get("/ready", 200, "");
    // The broker loads a certificate only while it is valid, so retry if this one expires before it
    // is loaded.
    let load = || {
        let soon = now() + 2;
        swap_certificate(&broker.dir, &Identity::new(|params| expire_at(params, soon)));
        broker.program.signal(Signal::HUP);
        broker.http.await_metric(EXPIRY, |expiry| expiry != tomorrow as f64 || now() > soon)
    };
    until("a short-lived certificate", load, |expiry| *expiry != tomorrow as f64);
    broker.await_logged("tls_expired", 1);
    broker.http.await_get("/ready", 503, "expired at");
    assert_eq!(broker.http.get("/health").0, 200);
    swap_certificate(&broker.dir, &first);
    broker.http.await_get("/ready", 200, "");
}

#[test]
fn a_malformed_chain_is_refused() {
    let (good, other, dir) = (Identity::new(|_| ()), Identity::new(|_| ()).cert, directory());
    good.write(dir.path());
    let shortened = other.replace(other.lines().nth(3).unwrap(), "");
    for (chain, expected) in [
        (format!("{}{shortened}", good.cert), "certificate 2 of 2 is malformed"),
        (format!("{}{other}", good.cert.trim_end()), "on a line of its own"),
    ] {
        fs::write(dir.path().join("cert.pem"), chain).unwrap();
        let launcher = broker("data").dir(&dir).flags("--tls-cert cert.pem --tls-key key.pem");
        launcher.arg("--print-config").run().expect(1, expected);
    }
}

#[test]
fn a_peer_picks_up_a_ca_that_is_renewed_with_the_certificate() {
    let peer = unique_address(19_100);
    let name = |params: &mut CertificateParams| {
        params.subject_alt_names.push(rcgen::SanType::IpAddress(peer.ip()))
    };
    let [first, second] = [(); 2].map(|()| Identity::new(name));
    let flags = format!(
        "--cluster-listen {peer} --cluster-secret-file secret --cluster-tls-ca live/cert.pem"
    );
    let broker = MountedCertBroker::start_with(&first, &flags);
    let [secret, ca] = ["secret", "live/cert.pem"].map(|name| broker.dir.path().join(name));
    let credentials = Credentials::load(&secret, Some(&ca)).unwrap();
    let dial = || administer(&peer.to_string(), &credentials, &Action::Status, |_| ()).unwrap();
    dial();
    swap_certificate(&broker.dir, &second);
    broker.await_logged("tls_loaded", 2);
    dial();
    fs::write(&ca, "half written").unwrap();
    dial();
}
