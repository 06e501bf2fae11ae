//! Tests of the `ObjectStore` contract and of credential handling.

mod backup;
mod certificates_and_roles;
mod directory;
mod mock;
mod network;

use std::io::{Read, Write};
use std::net::TcpListener;

use corelog::Bytes;
use corelog_io::task::join_all;
use corelog_tier::{ObjectStore, OpenError, Store, StoreErrorKind};
use futures_lite::future::block_on;

use crate::support::{Fixture, s3_test_endpoint};

/// Returns a fixture whose store has had its first conditional write. Until then, a local directory
/// store refuses other writes, because it may be an empty mount point.
fn fixture_with_initialized_store() -> Fixture {
    let fixture = Fixture::new();
    block_on(fixture.store.put_if("first", "x".into(), None)).unwrap();
    fixture
}

#[test]
fn objects_are_written_read_in_ranges_listed_and_deleted() {
    let fixture = fixture_with_initialized_store();
    let store = &fixture.store;
    block_on(async {
        assert_eq!(store.get("1/a").await.unwrap_err().kind, StoreErrorKind::NotFound);
        assert_eq!(store.get_range("1/a", 0..1).await.unwrap_err().kind, StoreErrorKind::NotFound);
        assert_eq!(store.list("1").await.unwrap(), []);
        for (key, bytes) in [("1/a", "abcdef"), ("1/empty", ""), ("10/b", "x")] {
            store.put(key, bytes.into()).await.unwrap();
        }
        for (range, bytes) in [(1..3, "bc"), (4..99, "ef"), (6..7, ""), (50..99, "")] {
            assert_eq!(store.get_range("1/a", range).await.unwrap(), bytes);
        }
        assert_eq!(store.get_range("1/empty", 0..1).await.unwrap(), "");
        store.delete("1/empty").await.unwrap();
        store.delete("1/empty").await.unwrap();
        assert_eq!(store.list("1").await.unwrap(), [("1/a".to_owned(), 6)]);
    });
}

#[test]
fn exactly_one_of_several_racing_conditional_writes_wins() {
    let fixture = fixture_with_initialized_store();
    let store = &fixture.store;
    let mut version = None;
    for round in 0..3 {
        let write =
            |writer| store.put_if("catalog", format!("{round} {writer}").into(), version.as_ref());
        let (won, lost): (Vec<_>, Vec<_>) =
            block_on(join_all((0..8).map(write))).into_iter().partition(Result::is_ok);
        assert!(
            lost.iter().all(|lost| lost.as_ref().unwrap_err().kind == StoreErrorKind::Conflict)
        );
        assert_eq!(won, [Ok(block_on(store.get("catalog")).unwrap().1)]);
        version = won[0].clone().ok();
    }
    let missing = block_on(store.put_if("other", Bytes::new(), version.as_ref()));
    assert_eq!(missing.unwrap_err().kind, StoreErrorKind::Conflict);
}

#[test]
fn an_upload_is_visible_only_when_it_is_finished() {
    let fixture = fixture_with_initialized_store();
    let store = &fixture.store;
    let parts = [vec![1; 5 << 20], vec![2; 5 << 20], vec![3; 7]];
    block_on(async {
        for (key, is_finished) in [("1/aborted.log", false), ("1/whole.log", true)] {
            let mut upload = store.upload(key).await.unwrap();
            let sent = join_all(parts.iter().map(|part| upload.part(part.clone().into()))).await;
            assert!(sent.iter().all(Result::is_ok));
            assert_eq!(store.list("1").await.unwrap(), []);
            if is_finished {
                upload.finish().await.unwrap();
            }
        }
        assert!(store.get("1/whole.log").await.unwrap().0 == parts.concat());
    });
}

#[test]
fn writes_to_an_empty_mount_point_are_refused() {
    let fixture = Fixture::new();
    std::fs::create_dir(fixture.path("mount")).unwrap();
    let store = Store::open(fixture.path("mount").to_str().unwrap()).unwrap();
    assert!(
        block_on(store.put("1/a.log", "x".into())).unwrap_err().message.contains("not mounted")
    );
    assert!(block_on(store.put_if("1/manifest", "x".into(), None)).is_err());
    assert!(block_on(store.upload("1/b.log")).is_err());
    assert_eq!(std::fs::read_dir(fixture.path("mount")).unwrap().count(), 0);
}

#[test]
fn opening_an_s3_store_without_keys_fails() {
    for variables in [&[][..], &[("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", " ")]] {
        let opened =
            Store::open_with("s3://logs?endpoint=http://127.0.0.1:1", variables.iter().copied());
        assert!(matches!(opened, Err(OpenError::NoCredentials)));
    }
}

#[test]
fn an_s3_error_shows_its_status_and_no_secret() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = format!("http://{}", server.local_addr().unwrap());
    // Like S3, this server repeats the signed headers in its reply.
    std::thread::spawn(move || {
        let mut socket = server.accept().unwrap().0;
        let mut request = [0; 4096];
        let len = socket.read(&mut request).unwrap();
        let request = String::from_utf8_lossy(&request[..len]);
        let body =
            format!("<Error><Code>InvalidAccessKeyId</Code><Request>{request}</Request></Error>");
        write!(socket, "HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            .unwrap();
    });
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"]
        .map(|name| (name, "hunter2"));
    for endpoint in [Some(own), s3_test_endpoint()].into_iter().flatten() {
        let store = Store::open_with(&format!("s3://test/a?endpoint={endpoint}"), keys).unwrap();
        let error = block_on(store.get("catalog")).unwrap_err();
        let text = format!("{error} {error:?} {store:?}");
        assert_eq!(error.kind, StoreErrorKind::Unavailable);
        assert!(text.contains("cannot read s3://test/a/catalog") && text.contains("403"), "{text}");
        assert!(!text.contains("hunter2") && !text.contains("Signature="), "{text}");
    }
}
