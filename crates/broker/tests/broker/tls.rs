//! The client port with TLS: traffic, failed handshakes, certificates and their reload.

mod object_store_ca;
mod renewal;

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corelog::machine::Runtime;
use corelog_broker::{Broker, Config};
use corelog_testkit::broker::Signal;
use corelog_testkit::wait::{WAIT_TIMEOUT, until};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::CertificateDer;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion};

use crate::client::{Client, PASSWORD};
use crate::launch::{broker_launcher, temp_dir};
use crate::messages::{PollFrom, send_body};
use crate::test_broker::TestBroker;

/// A self-signed certificate for localhost, and its key.
struct TestCertificate {
    trust_anchor_der: CertificateDer<'static>,
    cert_pem: String,
    key_pem: String,
}

impl TestCertificate {
    fn new(change: impl FnOnce(&mut CertificateParams)) -> TestCertificate {
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let cert = params.self_signed(&key).unwrap();
        TestCertificate {
            trust_anchor_der: cert.der().clone(),
            cert_pem: cert.pem(),
            key_pem: key.serialize_pem(),
        }
    }

    fn write_pem_files(&self, dir: &Path) {
        fs::write(dir.join("cert.pem"), &self.cert_pem).unwrap();
        fs::write(dir.join("key.pem"), &self.key_pem).unwrap();
    }

    /// A client that trusts only this certificate.
    fn connect_trusting_client(
        &self,
        address: SocketAddr,
        version: &'static SupportedProtocolVersion,
    ) -> Client {
        let mut roots = RootCertStore::empty();
        roots.add(self.trust_anchor_der.clone()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config =
            ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]);
        let config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
        let mut client = Client::connect(address);
        client.tls =
            Some(ClientConnection::new(config.into(), "localhost".try_into().unwrap()).unwrap());
        client
    }

    fn is_served_at(&self, address: SocketAddr) -> bool {
        self.connect_trusting_client(address, &TLS13).try_query(1, &[]).is_ok()
    }
}

fn start_tls_broker(change: impl Fn(&mut Config) + 'static) -> (TestBroker, TestCertificate) {
    let identity = TestCertificate::new(|_| ());
    let dir = temp_dir();
    identity.write_pem_files(dir.path());
    let broker = TestBroker::start_with(move |config| {
        config.tls_cert = Some(dir.path().join("cert.pem"));
        config.tls_key = Some(dir.path().join("key.pem"));
        config.metrics = Some("127.0.0.1:0".parse().unwrap());
        change(config);
    });
    (broker, identity)
}

#[test]
fn frames_of_every_size_work_on_glommio_and_ring_and_both_tls_versions() {
    for (runtime, version) in
        [(Runtime::Ring, &TLS13), (Runtime::Glommio, &TLS13), (Runtime::Ring, &TLS12)]
    {
        let (broker, identity) = start_tls_broker(move |config| config.runtime = Some(runtime));
        let mut client = identity.connect_trusting_client(broker.broker().listen(), version);
        assert_eq!(
            client.query(201, &[0; 100_000]).status(),
            40,
            "the body is skipped before a login"
        );
        client.log_in(PASSWORD).expect_ok();
        client.create_test_topic(1, &[]);
        let sizes = [1, 3400, 3500, 4096, 16_000, 16_384, 65_536, 300_000, 9_000_000];
        for (offset, size) in (0..).zip(sizes) {
            let text = "abcdefghijklmnopqrstuvw".repeat(size / 23 + 1)[..size].to_owned();
            client.send_ok(0, &[&text]);
            assert!(
                client.poll(0, PollFrom::Offset(offset), 1).messages == [(offset, text)],
                "{size}"
            );
        }
    }
}

#[test]
fn requests_that_share_tls_records_survive_a_migration_to_another_shard() {
    let (mut broker, identity) = start_tls_broker(|_| ());
    let mut client = identity.connect_trusting_client(broker.broker().listen(), &TLS13);
    client.log_in(PASSWORD).expect_ok();
    client.create_test_topic(2, &[]);
    for partition in [0, 1] {
        let body = |number: u32| send_body(partition, &number.to_string());
        let frames: Vec<u8> =
            (0..100).flat_map(|it| client.encode_frame(160, 0, &body(it))).collect();
        client.send_raw(&frames);
        (0..100).for_each(|_| assert_eq!(client.receive().status(), 0));
        let stored = client.poll(partition, PollFrom::First, 1000).messages;
        assert!(stored.into_iter().eq((0..100).map(|it| (it, it.to_string()))));
    }
    broker.http().await_metric("corelog_broker_connections_moved_total", |moves| moves >= 1.0);
    broker.begin_shutdown();
    assert!(client.try_receive().is_err());
}

#[test]
fn stalled_and_failed_handshakes_are_closed_and_block_no_other_client() {
    let (broker, identity) =
        start_tls_broker(|config| config.clients.login_timeout = Duration::from_secs(3));
    let address = broker.broker().listen();
    let endless = [&[22, 3, 1, 64, 0, 1, 255, 255, 255][..], &[0; 16_380]].concat();
    let beginnings: [&[u8]; 4] = [&[], &[22, 3, 1, 2, 0, 1], &endless, b"GET / HTTP/1.1\r\n\r\n"];
    let sockets = beginnings.map(|bytes| {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        socket.write_all(bytes).unwrap();
        socket
    });
    assert!(identity.is_served_at(address));
    assert!(!TestCertificate::new(|_| ()).is_served_at(address));
    drop(TcpStream::connect(address).unwrap());
    for mut socket in sockets {
        let ended = socket.read_to_end(&mut Vec::new());
        assert!(ended.is_ok() || ended.unwrap_err().kind() == std::io::ErrorKind::ConnectionReset);
    }
    broker.http().await_metric_value("corelog_broker_connections_ended_total", 7.0);
    broker
        .http()
        .await_metric_value(r#"corelog_broker_connections_ended_total{why="handshake"}"#, 5.0);
}

#[test]
fn a_bad_certificate_or_key_is_reported_before_anything_is_created() {
    let good = TestCertificate::new(|_| ());
    let other = TestCertificate::new(|_| ());
    let dir = temp_dir();
    let expired = TestCertificate::new(|params| params.not_after = date_time_ymd(2020, 1, 2));
    let early = TestCertificate::new(|params| params.not_before = date_time_ymd(2999, 1, 1));
    let encrypted = good.key_pem.replace("PRIVATE", "ENCRYPTED PRIVATE");
    let garbage = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    let mut config = Config::new(dir.path().join("data"));
    (config.listen, config.shards) = ("127.0.0.1:0".parse().unwrap(), Some(1));
    config.tls_cert = Some(dir.path().join("cert.pem"));
    let refused = |config: &Config| Broker::start(config.clone()).err().unwrap().to_string();
    assert!(refused(&config).contains("must be set together"));
    config.tls_key = Some(dir.path().join("key.pem"));
    assert!(refused(&config).contains("cert.pem: No such file"));
    for (cert, key, expected) in [
        (&good.key_pem[..], &good.cert_pem[..], "cert.pem: it has no PEM certificate"),
        (&good.cert_pem, &good.cert_pem, "key.pem: it has no PEM private key"),
        (&good.cert_pem, &other.key_pem, "key.pem: it is not the key of the first certificate"),
        (&good.cert_pem, &encrypted, "key.pem: the key is encrypted"),
        (&good.cert_pem, &good.key_pem[..100], "key.pem: a PEM section has no END line"),
        (garbage, &good.key_pem, "cert.pem: expected an X.509"),
        (&expired.cert_pem, &expired.key_pem, "cert.pem: the certificate expired at 2020-01-02"),
        (&early.cert_pem, &early.key_pem, "cert.pem: the certificate is not valid before 2999"),
    ] {
        TestCertificate {
            cert_pem: cert.to_owned(),
            key_pem: key.to_owned(),
            trust_anchor_der: good.trust_anchor_der.clone(),
        }
        .write_pem_files(dir.path());
        let error = refused(&config);
        assert!(error.contains(expected) && !error.contains(&good.key_pem[30..60]), "{error}");
    }
    assert!(!config.data.exists());
    // The key and the certificate in one file, with the BOM and CRLF line endings of a Windows
    // editor.
    let both = format!("\u{feff}{}{}", good.key_pem, good.cert_pem).replace('\n', "\r\n");
    fs::write(dir.path().join("cert.pem"), both).unwrap();
    config.tls_key.clone_from(&config.tls_cert);
    assert!(good.is_served_at(Broker::start(config).unwrap().listen()));
}

#[test]
fn sighup_replaces_the_certificate_unless_the_new_one_is_bad() {
    let first = TestCertificate::new(|_| ());
    let second = TestCertificate::new(|_| ());
    let dir = temp_dir();
    first.write_pem_files(dir.path());
    let program = broker_launcher("data")
        .working_dir(&dir)
        .flags("--tls-cert cert.pem --tls-key key.pem")
        .start();
    let address = program.listen_address();
    let mut open = first.connect_trusting_client(address, &TLS13);
    open.log_in(PASSWORD).expect_ok();
    fs::write(dir.path().join("cert.pem"), &second.cert_pem).unwrap();
    program.signal(Signal::HUP);
    program.await_log("tls_not_reloaded");
    assert!(first.is_served_at(address));
    second.write_pem_files(dir.path());
    program.signal(Signal::HUP);
    until("reloaded", || second.is_served_at(address), |is_served| *is_served);
    assert!(!first.is_served_at(address));
    assert_eq!(open.query(201, &[]).status(), 0);
    program.await_log("the client rejects the certificate");
    assert!(Client::connect(address).try_query(1, &[]).is_err());
    program.await_log("the client does not seem to use TLS");
    TestCertificate::new(|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained))
        .write_pem_files(dir.path());
    program.signal(Signal::HUP);
    program.await_log("tls_ca_certificate");
}

#[test]
fn without_tls_the_broker_warns_on_a_public_address_and_logs_tls_clients() {
    for (listen, is_warned) in [("127.0.0.1:0", false), ("0.0.0.0:0", true)] {
        let dir = temp_dir();
        let program = broker_launcher(&dir).args(["--listen", listen, "--allow-plaintext"]).start();
        let address = SocketAddr::from(([127, 0, 0, 1], program.listen_address().port()));
        program.signal(Signal::HUP);
        assert!(!TestCertificate::new(|_| ()).is_served_at(address));
        program.await_log("the client uses TLS, which is off");
        let log = program.terminate();
        assert_eq!(log.contains("traffic_unencrypted"), is_warned, "{log}");
    }
}
