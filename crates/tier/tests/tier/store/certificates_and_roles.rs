//! CA certificates, and credentials from an instance role.

use std::process::Command;

use corelog_tier::{ObjectStore, Store};
use futures_lite::future::block_on;

use super::mock::{self, object_response, respond_to_requests, spawn_mock_server};
use crate::support::CREDENTIALS;

#[test]
fn http_needs_no_ca_certificates() {
    if std::env::var_os("SSL_CERT_FILE").is_some_and(|file| file == "/dev/null") {
        let store = mock::store_with_responder(|_, head| object_response(head, "plain"));
        assert_eq!(block_on(store.get("a")).unwrap().0, "plain");
        return;
    }
    // Run in a child process, because these variables replace the system's certificates for the
    // whole process.
    let mut again = Command::new(std::env::current_exe().unwrap());
    again.env("SSL_CERT_FILE", "/dev/null").env_remove("SSL_CERT_DIR");
    let output = again.arg("http_needs_no_ca").output().unwrap();
    let output = String::from_utf8_lossy(&output.stdout);
    assert!(output.contains("ok. 1 passed"), "{output}");
}

#[test]
fn credentials_role_in_the_url_selects_the_instance_role_even_if_access_keys_are_set() {
    let credentials = r#"{"AccessKeyId": "role", "SecretAccessKey": "secret",
        "Token": "temporary", "Expiration": "2999-01-01T00:00:00Z"}"#;
    let address = spawn_mock_server(move |_, socket| {
        respond_to_requests(socket, |head| match head {
            _ if head.contains("security-credentials/name") => object_response(head, credentials),
            _ if head.contains("/latest/") => object_response(head, "name"),
            _ => object_response(head, head),
        });
    });
    let own = format!("http://{address}");
    // The mock is also the proxy, so that no request can reach a real metadata service.
    let variables =
        [("AWS_METADATA_ENDPOINT", &*own), ("AWS_PROXY_URL", &*own), ("AWS_SESSION_TOKEN", "old")];
    let url = format!("s3://test?endpoint={own}&credentials=role");
    let store = Store::open_with(&url, variables.into_iter().chain(CREDENTIALS)).unwrap();
    let head = String::from_utf8(block_on(store.get("a")).unwrap().0.into()).unwrap();
    assert!(head.contains("credential=role/") && head.contains("token: temporary"), "{head}");
}
