//! Certificates that are renewed without a signal, that expire, or whose chain is damaged.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::time::{Duration, UNIX_EPOCH};

use corelog_cluster::{Action, Credentials, administer};
use corelog_testkit::broker::{BrokerHttpClient, Process, Signal};
use corelog_testkit::wait::until;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;

use super::TestCertificate;
use crate::launch::{ExpectExit, broker_launcher, temp_dir, unique_address};

const TLS_FLAGS: &str = "--tls-cert live/cert.pem --tls-key live/key.pem";
const CERT_EXPIRY_METRIC: &str = "corelog_broker_tls_certificate_expiry_timestamp_seconds";

/// A broker whose certificate is mounted as in Kubernetes: through a symbolic link to a directory.
struct BrokerWithSymlinkedCert {
    process: Process,
    dir: TempDir,
    address: SocketAddr,
    http: BrokerHttpClient,
}

impl BrokerWithSymlinkedCert {
    fn start(identity: &TestCertificate) -> BrokerWithSymlinkedCert {
        BrokerWithSymlinkedCert::start_with(identity, "")
    }

    fn start_with(identity: &TestCertificate, flags: &str) -> BrokerWithSymlinkedCert {
        let dir = temp_dir();
        fs::write(dir.path().join("secret"), [b's'; 32]).unwrap();
        swap_certificate(&dir, identity);
        let launcher = broker_launcher("data")
            .working_dir(&dir)
            .flags(TLS_FLAGS)
            .flags("--metrics 127.0.0.1:0");
        let program = launcher.flags(flags).start();
        BrokerWithSymlinkedCert {
            address: program.listen_address(),
            http: program.http(),
            process: program,
            dir,
        }
    }

    /// Waits until `text` has been logged `times` times.
    fn await_logged(&self, text: &str, times: usize) {
        until(text, || self.process.log(), |log| log.matches(text).count() == times);
    }
}

fn swap_certificate(dir: &TempDir, identity: &TestCertificate) {
    let version = tempfile::tempdir_in(dir).unwrap().keep();
    identity.write_pem_files(&version);
    symlink(version, dir.path().join("next")).unwrap();
    fs::rename(dir.path().join("next"), dir.path().join("live")).unwrap();
}

fn set_expiry(params: &mut CertificateParams, seconds: u64) {
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
}

/// Returns a long-lived certificate, followed by its issuer, which expires at `expiry`.
fn chain_with_issuer_expiring_at(expiry: u64) -> TestCertificate {
    let [key, issuer_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "issuer");
    set_expiry(&mut params, expiry);
    let issuer = params.self_signed(&issuer_key).unwrap();
    let leaf = CertificateParams::new(["localhost".to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &Issuer::new(params, issuer_key)).unwrap();
    TestCertificate {
        trust_anchor_der: issuer.der().clone(),
        cert_pem: leaf.pem() + &issuer.pem(),
        key_pem: key.serialize_pem(),
    }
}

#[test]
fn changed_certificate_files_are_loaded_unless_they_are_unusable() {
    let [first, second, third] = [(); 3].map(|()| TestCertificate::new(|_| ()));
    let broker = BrokerWithSymlinkedCert::start(&first);
    swap_certificate(&broker.dir, &second);
    until("swapped", || second.is_served_at(broker.address), |is_served| *is_served);
    swap_certificate(&broker.dir, &chain_with_issuer_expiring_at(1_000_000_000));
    broker.process.await_log("its issuer expired at 2001");
    assert!(second.is_served_at(broker.address));
    third.write_pem_files(&broker.dir.path().join("live"));
    broker.await_logged("tls_loaded", 3);
    assert!(third.is_served_at(broker.address));
    assert!(!broker.process.terminate().contains("tls_expir"));
}

#[test]
fn certificate_expiry_is_announced_and_fails_readiness_until_renewal() {
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let tomorrow = now() + 86_400;
    let mut first = chain_with_issuer_expiring_at(tomorrow);
    // Append an expired certificate that is not part of the chain.
    first.cert_pem += &TestCertificate::new(|params| set_expiry(params, 1_000_000_000)).cert_pem;
    let broker = BrokerWithSymlinkedCert::start(&first);
    broker.await_logged("tls_expiring", 1);
    broker.http.await_metric_value(CERT_EXPIRY_METRIC, tomorrow as f64);
    broker.http.await_status_and_body("/ready", 200, "");
    // The broker loads a certificate only while it is valid, so retry if this one expires before it
    // is loaded.
    let load = || {
        let soon = now() + 2;
        swap_certificate(&broker.dir, &TestCertificate::new(|params| set_expiry(params, soon)));
        broker.process.signal(Signal::HUP);
        broker
            .http
            .await_metric(CERT_EXPIRY_METRIC, |expiry| expiry != tomorrow as f64 || now() > soon)
    };
    until("a short-lived certificate", load, |expiry| *expiry != tomorrow as f64);
    broker.await_logged("tls_expired", 1);
    broker.http.await_status_and_body("/ready", 503, "expired at");
    assert_eq!(broker.http.get("/health").0, 200);
    swap_certificate(&broker.dir, &first);
    broker.http.await_status_and_body("/ready", 200, "");
}

#[test]
fn a_malformed_chain_is_refused() {
    let good = TestCertificate::new(|_| ());
    let other = TestCertificate::new(|_| ()).cert_pem;
    let dir = temp_dir();
    good.write_pem_files(dir.path());
    let shortened = other.replace(other.lines().nth(3).unwrap(), "");
    for (chain, expected) in [
        (format!("{}{shortened}", good.cert_pem), "certificate 2 of 2 is malformed"),
        (format!("{}{other}", good.cert_pem.trim_end()), "on a line of its own"),
    ] {
        fs::write(dir.path().join("cert.pem"), chain).unwrap();
        let launcher = broker_launcher("data")
            .working_dir(&dir)
            .flags("--tls-cert cert.pem --tls-key key.pem");
        launcher.arg("print-config").expect_exit(1, expected);
    }
}

#[test]
fn a_cluster_client_reloads_its_ca_file_and_connects_after_a_certificate_renewal() {
    let peer = unique_address(19_100);
    let name = |params: &mut CertificateParams| {
        params.subject_alt_names.push(rcgen::SanType::IpAddress(peer.ip()))
    };
    let [first, second] = [(); 2].map(|()| TestCertificate::new(name));
    let flags = format!(
        "--cluster-listen {peer} --cluster-secret-file secret --cluster-tls-ca live/cert.pem"
    );
    let broker = BrokerWithSymlinkedCert::start_with(&first, &flags);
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
