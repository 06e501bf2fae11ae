//! Users, permissions and personal access tokens through the SDK, with and without TLS.

use std::collections::BTreeMap;

use corelog_interop::{Broker, Transport, id, messages, offsets_and_payloads, over_tcp_and_tls};
use iggy::prelude::*;

over_tcp_and_tls!(
    a_user_can_be_created_updated_and_deleted,
    permissions_apply_at_once,
    tokens_survive_a_kill_and_work_until_deleted
);

const UNAUTHORIZED: u32 = 41;
const INVALID_CREDENTIALS: u32 = 42;
const INVALID_TOKEN: u32 = 53;

/// Returns the error code, or 0 for success.
fn error_code<T>(result: Result<T, IggyError>) -> u32 {
    result.map_or_else(|error| error.as_code(), |_| 0)
}

async fn user_names(client: &IggyClient) -> Vec<String> {
    client.get_users().await.unwrap().into_iter().map(|user| user.username).collect()
}

async fn update_user(
    root: &IggyClient,
    user: &str,
    name: Option<&str>,
    status: Option<UserStatus>,
) {
    root.update_user(&id(user), name, status, &UserUpdateOptions::default()).await.unwrap();
}

async fn a_user_can_be_created_updated_and_deleted(transport: Transport) {
    let mut broker = Broker::start_with_transport(transport);
    let root = broker.client().await;
    let created = root.create_user("ada", "first", UserStatus::Active, None).await.unwrap();
    assert_eq!(error_code(root.create_user("ada", "other", UserStatus::Active, None).await), 46);
    assert_eq!(user_names(&root).await, ["iggy", "ada"]);
    let ada = broker.endpoint().login("ada", "first").await.unwrap();
    assert_eq!(ada.get_user(&id("ada")).await.unwrap().unwrap().id, created.id);
    assert_eq!(error_code(ada.get_users().await), UNAUTHORIZED);
    assert_eq!(
        error_code(ada.change_password(&id("ada"), "wrong", "second").await),
        INVALID_CREDENTIALS
    );
    ada.change_password(&id("ada"), "first", "second").await.unwrap();
    update_user(&root, "ada", Some("grace"), Some(UserStatus::Inactive)).await;

    drop((root, ada));
    broker.kill_and_restart();
    let root = broker.client().await;
    let endpoint = broker.endpoint();
    assert!(root.get_user(&id("ada")).await.unwrap().is_none());
    let kept = root.get_user(&id("grace")).await.unwrap().unwrap();
    assert_eq!((kept.id, kept.created_at), (created.id, created.created_at));
    assert_eq!((kept.status, kept.permissions), (UserStatus::Inactive, None));
    assert_eq!(error_code(endpoint.login("grace", "second").await), INVALID_CREDENTIALS);
    update_user(&root, "grace", None, Some(UserStatus::Active)).await;
    assert_eq!(error_code(endpoint.login("grace", "first").await), INVALID_CREDENTIALS);
    let grace = endpoint.login("grace", "second").await.unwrap();

    root.delete_user(&id("grace")).await.unwrap();
    assert_ne!(error_code(grace.get_personal_access_tokens().await), 0, "on the open connection");
    assert_eq!(error_code(endpoint.login("grace", "second").await), INVALID_CREDENTIALS);
    assert_eq!(error_code(root.delete_user(&id("iggy")).await), 48);
    assert_eq!(user_names(&root).await, ["iggy"]);
}

async fn send_and_get_error_code(client: &IggyClient, topic: &str, text: &str) -> u32 {
    let to = Partitioning::partition_id(0);
    error_code(client.send_messages(&id("shop"), &id(topic), &to, &mut messages(&[text])).await)
}

async fn poll(client: &IggyClient, topic: &str) -> Result<Vec<String>, u32> {
    let me = Consumer::new(id("me"));
    let from = PollingStrategy::first();
    let polled = client.poll_messages(&id("shop"), &id(topic), Some(0), &me, &from, 9, false).await;
    let polled = polled.map_err(|error| error.as_code())?;
    Ok(offsets_and_payloads(&polled).into_iter().map(|(_, text)| text).collect())
}

async fn permissions_apply_at_once(transport: Transport) {
    let mut broker = Broker::start_with_transport(transport);
    let root = broker.client().await;
    let stream = root.create_stream("shop").await.unwrap().id as usize;
    let options = TopicCreateOptions { partitions_count: Some(1), ..TopicCreateOptions::default() };
    root.create_topic(&id("shop"), "bills", &options).await.unwrap();
    let topic = root.create_topic(&id("shop"), "orders", &options).await.unwrap().id as usize;
    let on_orders = |send_messages, poll_messages| {
        let flags = TopicPermissions { send_messages, poll_messages, ..Default::default() };
        let topics = Some(BTreeMap::from([(topic, flags)]));
        let streams =
            BTreeMap::from([(stream, StreamPermissions { topics, ..Default::default() })]);
        Some(Permissions { global: GlobalPermissions::default(), streams: Some(streams) })
    };
    root.create_user("ada", "first", UserStatus::Active, on_orders(true, false)).await.unwrap();
    let ada = broker.endpoint().login("ada", "first").await.unwrap();
    assert_eq!(send_and_get_error_code(&ada, "orders", "permitted").await, 0);
    assert_eq!(send_and_get_error_code(&ada, "bills", "denied").await, UNAUTHORIZED);
    assert_eq!(poll(&ada, "orders").await, Err(UNAUTHORIZED));

    root.update_permissions(&id("ada"), on_orders(false, true)).await.unwrap();
    assert_eq!(send_and_get_error_code(&ada, "orders", "denied").await, UNAUTHORIZED);
    assert_eq!(poll(&ada, "orders").await.unwrap(), ["permitted"]);
    assert_eq!(poll(&root, "bills").await, Ok(vec![]));

    drop((root, ada));
    broker.kill_and_restart();
    let root = broker.client().await;
    let kept = root.get_user(&id("ada")).await.unwrap().unwrap();
    assert_eq!(kept.permissions, on_orders(false, true));
    let ada = broker.endpoint().login("ada", "first").await.unwrap();
    poll(&ada, "orders").await.unwrap();
    root.update_permissions(&id("ada"), None).await.unwrap();
    assert_eq!(poll(&ada, "orders").await, Err(UNAUTHORIZED));
}

async fn tokens_survive_a_kill_and_work_until_deleted(transport: Transport) {
    let mut broker = Broker::start_with_transport(transport);
    let root = broker.client().await;
    let global = GlobalPermissions { read_streams: true, ..Default::default() };
    let reads = Some(Permissions { global, streams: None });
    root.create_user("ada", "first", UserStatus::Active, reads).await.unwrap();
    let ada = broker.endpoint().login("ada", "first").await.unwrap();
    let hour = IggyExpiry::ExpireDuration(IggyDuration::from(3600 * SEC_IN_MICRO));
    let brief = ada.create_personal_access_token("brief", hour).await.unwrap().token;
    let never = IggyExpiry::NeverExpire;
    let lasting = ada.create_personal_access_token("lasting", never).await.unwrap().token;
    assert_eq!(error_code(ada.create_personal_access_token("brief", hour).await), 51);
    assert!(root.get_personal_access_tokens().await.unwrap().is_empty(), "they are per user");

    drop((root, ada));
    broker.kill_and_restart();
    let endpoint = broker.endpoint();
    let by_brief = endpoint.login_with_token(&brief).await.unwrap();
    let by_lasting = endpoint.login_with_token(&lasting).await.unwrap();
    let listed = by_brief.get_personal_access_tokens().await.unwrap();
    let listed: Vec<_> = listed.iter().map(|it| (&*it.name, it.expiry_at.is_some())).collect();
    assert_eq!(listed, [("brief", true), ("lasting", false)]);
    by_brief.get_streams().await.unwrap();
    assert_eq!(error_code(by_brief.create_stream("shop").await), UNAUTHORIZED);

    by_lasting.delete_personal_access_token("brief").await.unwrap();
    assert_ne!(error_code(by_brief.get_streams().await), 0, "on the open connection");
    assert_eq!(error_code(endpoint.login_with_token(&brief).await), INVALID_TOKEN);
    by_lasting.get_streams().await.unwrap();
}
