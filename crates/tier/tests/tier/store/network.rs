//! Dead connections, slow servers and slow links.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Barrier};

use corelog::Bytes;
use corelog_io::task::join_all;
use corelog_testkit::wait::until;
use corelog_tier::{ObjectStore, StoreErrorKind};
use futures_lite::future::block_on;

use super::mock::{self, object_response};

#[test]
fn a_read_succeeds_when_every_pooled_connection_is_dead() {
    let all_connected = Barrier::new(6);
    let store = mock::store_with_responder(move |connection, head| {
        match (connection, head.starts_with("put")) {
            (_, true) => {
                all_connected.wait();
                object_response(head, "")
            }
            (..6, false) => String::new(),
            _ => object_response(head, "abcdef"),
        }
    });
    assert!(
        block_on(join_all((0..6).map(|_| store.put("a", "x".into())))).iter().all(Result::is_ok)
    );
    let range = store.get_range("a", 1..4);
    let whole = store.get("a");
    assert_eq!(block_on(range).unwrap(), "bcd");
    assert_eq!(block_on(whole).unwrap().0, "abcdef");
}

#[test]
fn a_stalled_read_resumes_unless_the_object_has_changed() {
    let [same, changed] = ["abcdef", "ABCDEF"].map(|later| {
        let store = mock::store_with_responder(move |_, head| match head.contains("bytes=1-") {
            true => object_response(head, "abcdef").trim_end_matches("ef").to_owned(),
            false => object_response(head, later),
        });
        store.get_range("a", 1..6)
    });
    assert_eq!(block_on(same).unwrap(), "bcdef");
    assert_eq!(block_on(changed).unwrap_err().kind, StoreErrorKind::Unavailable);
}

#[test]
fn a_slow_reply_is_used_although_the_hedged_request_fails() {
    let has_failed = Barrier::new(2);
    let store = mock::store_at(mock::spawn_mock_server(move |connection, socket| {
        if connection == 0 {
            return mock::respond_to_requests(socket, |head| {
                has_failed.wait();
                object_response(head, "abcdef")
            });
        }
        // This returns when the client has read the reply and closed the connection.
        mock::respond_to_requests(socket, |_| {
            "HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n".to_owned()
        });
        has_failed.wait();
    }));
    assert_eq!(block_on(store.get_range("a", 0..2)).unwrap(), "ab");
}

#[test]
fn the_limit_on_uploads_in_flight_delays_upload_parts_but_not_manifests() {
    let arrived = Arc::new(AtomicUsize::new(0));
    let released = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&arrived);
    let limit = Arc::clone(&released);
    let store = mock::store_with_responder(move |_, head| {
        if head.contains("partnumber") {
            let number = count.fetch_add(1, SeqCst);
            until("released", || limit.load(SeqCst), |limit| number < *limit);
        }
        object_response(head, "<Result><UploadId>1</UploadId></Result>")
    });
    let mut upload = block_on(store.upload("a")).unwrap();
    let part = Bytes::from(vec![0; 8 << 20]);
    let parts: Vec<_> = (0..12).map(|_| upload.part(part.clone())).collect();
    until("four parts", || arrived.load(SeqCst), |parts| *parts >= 4);
    block_on(store.put_if("manifest", part, None)).unwrap();
    assert_eq!(arrived.load(SeqCst), 4);
    released.store(6, SeqCst);
    until("six parts at once", || arrived.load(SeqCst), |parts| *parts == 12);
    released.store(12, SeqCst);
    assert!(block_on(join_all(parts)).iter().all(Result::is_ok));
}

#[test]
fn a_listing_of_a_million_objects_is_complete() {
    const PAGE_LEN: usize = 1000;
    let pages = corelog_testkit::sample_or_full_size(10, 1000);
    let store = mock::store_with_responder(move |_, head| {
        let token = head.split_once("continuation-token=").map_or("0", |it| it.1);
        let page: usize = token.split(['&', ' ']).next().unwrap().parse().unwrap();
        let object = |number| {
            let modified = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>{page}/{number}</Key><Size>1</Size>{modified}</Contents>")
        };
        let mut body = String::from_iter((0..PAGE_LEN).map(object));
        if page + 1 < pages {
            body += &format!("<NextContinuationToken>{}</NextContinuationToken>", page + 1);
        }
        object_response(head, &format!("<ListBucketResult>{body}</ListBucketResult>"))
    });
    assert_eq!(block_on(store.list("")).unwrap().len(), pages * PAGE_LEN);
}
