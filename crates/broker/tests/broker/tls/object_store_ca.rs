//! TLS to an object store with a private certificate authority.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;

use corelog_tier::{ObjectStore, Store};
use futures_lite::future::block_on;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

const AWS_CREDENTIAL_VARIABLES: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hunter2")];
const MOCK_STORE_RESPONSE: &[u8] =
    b"HTTP/1.1 200 OK\r\netag: 1\r\ncontent-length: 7\r\n\r\nprivate";

#[test]
fn the_store_client_trusts_the_certificates_in_aws_ca_bundle() {
    let generate = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let own = generate();
    let other = generate().cert.pem();
    let key = PrivatePkcs8KeyDer::from(own.signing_key.serialize_der()).into();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![own.cert.der().clone()], key).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = StreamOwned::new(tls, socket);
            if BufReader::new(&mut stream).lines().map_while(Result::ok).any(|line| line.is_empty())
            {
                let _ = stream.write_all(MOCK_STORE_RESPONSE);
            }
        }
    });
    let dir = crate::launch::temp_dir();
    let bundle = dir.path().join("bündel.pem");
    let open = || {
        let variables = AWS_CREDENTIAL_VARIABLES
            .into_iter()
            .chain([("AWS_CA_BUNDLE", bundle.to_str().unwrap())]);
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
