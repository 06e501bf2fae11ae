//! Certificates and roles.

use std::process::Command;
use std::sync::Arc;

use corelog_tier::{ObjectStore, Store};
use futures_lite::future::block_on;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::mock::{self, listen, object, respond};
use crate::support::KEYS;

#[test]
fn http_needs_no_ca_certificates() {
    if std::env::var_os("SSL_CERT_FILE").is_some_and(|file| file == "/dev/null") {
        let store = mock::store(|_, head| object(head, "plain"));
        assert_eq!(block_on(store.get("a")).unwrap().0, "plain");
        return;
    }
    // These variables replace the system's certificates for a whole process.
    let mut again = Command::new(std::env::current_exe().unwrap());
    again.env("SSL_CERT_FILE", "/dev/null").env_remove("SSL_CERT_DIR");
    let output = again.args(["http_needs_no_ca", "a_ca_bundle_is_trusted"]).output().unwrap();
    let output = String::from_utf8_lossy(&output.stdout);
    assert!(output.contains("ok. 2 passed"), "{output}");
}

#[test]
fn a_ca_bundle_is_trusted() {
    let generate = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (own, other) = (generate(), generate().cert.pem());
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der()).into();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key).unwrap());
    let address = listen(move |_, socket| {
        let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
        respond(StreamOwned::new(tls, socket), |head| object(head, "private"));
    });
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let bundle = dir.path().join("bündel.pem");
    let open = || {
        let variables = KEYS.into_iter().chain([("AWS_CA_BUNDLE", bundle.to_str().unwrap())]);
        Store::open_with(&format!("s3://test?endpoint=https://{address}"), variables)
    };
    std::fs::write(&bundle, other.clone() + &own.cert.pem()).unwrap();
    assert_eq!(block_on(open().unwrap().get("a")).unwrap().0, "private");
    std::fs::write(&bundle, other).unwrap();
    assert!(block_on(open().unwrap().get("a")).unwrap_err().message.contains("certificate"));
    std::fs::write(&bundle, "junk").unwrap();
    assert!(open().unwrap_err().to_string().contains("AWS_CA_BUNDLE"));
    std::fs::remove_file(&bundle).unwrap();
    assert!(open().unwrap_err().to_string().contains("AWS_CA_BUNDLE"));
}

#[test]
fn a_role_is_used_although_keys_are_set() {
    let credentials = r#"{"AccessKeyId": "role", "SecretAccessKey": "secret",
        "Token": "temporary", "Expiration": "2999-01-01T00:00:00Z"}"#;
    let address = listen(move |_, socket| {
        respond(socket, |head| match head {
            _ if head.contains("security-credentials/name") => object(head, credentials),
            _ if head.contains("/latest/") => object(head, "name"),
            _ => object(head, head),
        });
    });
    let own = format!("http://{address}");
    // The mock is also the proxy, so that no request can reach a real metadata service.
    let variables =
        [("AWS_METADATA_ENDPOINT", &*own), ("AWS_PROXY_URL", &*own), ("AWS_SESSION_TOKEN", "old")];
    let url = format!("s3://test?endpoint={own}&credentials=role");
    let store = Store::open_with(&url, variables.into_iter().chain(KEYS)).unwrap();
    let head = String::from_utf8(block_on(store.get("a")).unwrap().0.into()).unwrap();
    assert!(head.contains("credential=role/") && head.contains("token: temporary"), "{head}");
}
