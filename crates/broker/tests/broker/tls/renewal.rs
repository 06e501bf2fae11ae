//! Certificates that are renewed without a signal, that expire, or whose chain is damaged.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::time::{Duration, UNIX_EPOCH};

use corelog_cluster::{Action, Credentials, administer};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;

use super::{Identity, directory};
use crate::exposition::metric_at;
use crate::observe::{get, until};
use crate::program::{Program, started};

/// A broker whose certificate is mounted as Kubernetes does it, behind a link to a directory.
struct Mounted {
    _program: Program,
    dir: TempDir,
    address: SocketAddr,
    http: SocketAddr,
}

impl Mounted {
    fn start(identity: &Identity) -> Mounted {
        Mounted::start_with(identity, "")
    }

    fn start_with(identity: &Identity, flags: &str) -> Mounted {
        let dir = directory();
        fs::write(dir.path().join("secret"), [b's'; 32]).unwrap();
        swap(&dir, identity);
        let mut program = started(&dir.path().join("data"), |command| {
            command.args(["--tls-cert", "live/cert.pem", "--tls-key", "live/key.pem"]);
            command
                .current_dir(&dir)
                .args(["--metrics", "127.0.0.1:0"])
                .args(flags.split_whitespace());
            command.stderr(fs::File::create(dir.path().join("log")).unwrap());
        });
        let mut lines = BufReader::new(program.0.stdout.as_mut().unwrap()).lines();
        let [http, address] = [(); 2]
            .map(|()| lines.next().unwrap().unwrap().rsplit(' ').next().unwrap().parse().unwrap());
        Mounted { _program: program, dir, address, http }
    }

    fn logged(&self, text: &str) -> usize {
        fs::read_to_string(self.dir.path().join("log")).unwrap().matches(text).count()
    }

    fn expiry(&self) -> u64 {
        metric_at(self.http, "corelog_broker_tls_certificate_expiry_timestamp_seconds", &[]) as u64
    }
}

fn swap(dir: &TempDir, identity: &Identity) {
    let version = tempfile::tempdir_in(dir).unwrap().keep();
    identity.write(&version);
    symlink(version, dir.path().join("next")).unwrap();
    fs::rename(dir.path().join("next"), dir.path().join("live")).unwrap();
}

fn expire_at(params: &mut CertificateParams, seconds: u64) {
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
}

/// A lasting certificate, followed by its issuer.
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
fn changed_files_are_loaded_unless_they_are_unusable() {
    let [first, second, third] = [(); 3].map(|()| Identity::new(|_| ()));
    let broker = Mounted::start(&first);
    swap(&broker.dir, &second);
    until("swapped", || second.is_served(broker.address));
    swap(&broker.dir, &with_issuer_until(1_000_000_000));
    until("refused", || broker.logged("its issuer expired at 2001") > 0);
    assert!(second.is_served(broker.address));
    third.write(&broker.dir.path().join("live"));
    until("overwritten", || broker.logged("tls_loaded") == 3);
    assert!(third.is_served(broker.address));
    assert_eq!(broker.logged("tls_expir"), 0);
}

#[test]
fn an_expiry_is_announced_and_fails_readiness_until_the_renewal() {
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
    let tomorrow = now() + 86_400;
    let mut first = with_issuer_until(tomorrow);
    // No client needs this one.
    first.cert += &Identity::new(|params| expire_at(params, 1_000_000_000)).cert;
    let broker = Mounted::start(&first);
    until("warned", || broker.logged("tls_expiring") == 1);
    assert_eq!((broker.expiry(), get(broker.http, "/ready").0), (tomorrow, 200));
    // On a busy machine, a certificate may expire before it is loaded.
    until("loaded", || {
        let soon = now() + 5;
        swap(&broker.dir, &Identity::new(|params| expire_at(params, soon)));
        until("expired", || now() >= soon);
        broker.expiry() == soon
    });
    until("reported", || broker.logged("tls_expired") == 1);
    let (status, reason) = get(broker.http, "/ready");
    assert!(status == 503 && reason.contains("expired at"), "{reason}");
    assert_eq!(get(broker.http, "/health").0, 200);
    swap(&broker.dir, &first);
    until("ready", || get(broker.http, "/ready").0 == 200);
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
        let mut program = started("data".as_ref(), |command| {
            command.current_dir(&dir).args([
                "--tls-cert",
                "cert.pem",
                "--tls-key",
                "key.pem",
                "--print-config",
            ]);
        });
        let error = std::io::read_to_string(program.0.stderr.take().unwrap()).unwrap();
        assert!(!program.0.wait().unwrap().success() && error.contains(expected), "{error}");
    }
}

#[test]
fn a_peer_follows_the_authority_that_is_renewed_with_the_certificate() {
    let [low, middle, high, _] = std::process::id().to_le_bytes();
    let peer = SocketAddr::from(([127, 128 | high, middle, low], 19_100));
    let name = |params: &mut CertificateParams| {
        params.subject_alt_names.push(rcgen::SanType::IpAddress(peer.ip()))
    };
    let [first, second] = [(); 2].map(|()| Identity::new(name));
    let flags = format!(
        "--cluster-listen {peer} --cluster-secret-file secret --cluster-tls-ca live/cert.pem"
    );
    let broker = Mounted::start_with(&first, &flags);
    let [secret, ca] = ["secret", "live/cert.pem"].map(|name| broker.dir.path().join(name));
    let credentials = Credentials::load(&secret, Some(&ca)).unwrap();
    let dial = || administer(&peer.to_string(), &credentials, &Action::Status, |_| ()).unwrap();
    dial();
    swap(&broker.dir, &second);
    until("swapped", || broker.logged("tls_loaded") == 2);
    dial();
    fs::write(&ca, "half written").unwrap();
    dial();
}
