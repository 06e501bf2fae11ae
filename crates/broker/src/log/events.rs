//! The broker's log events. Their names, targets, levels and fields are stable, and
//! `docs/broker.md` lists them; the message text may change. Disabled events are not formatted.
//! Each kind is rate-limited, and the next logged event reports the number of dropped ones in
//! `suppressed`.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use super::rate_limit::RateLimiter;
use crate::BackupReport;
use crate::limits::MemoryShortage;
use corelog::PartitionId;
use corelog::consumers::ConsumerKey;
use corelog::internal::{ClientId, Resolved, RetentionHold};

/// Logs the event `$name`, if its level is enabled and its rate limit allows it.
macro_rules! log_event {
    ($name:ident, $level:ident, { $($fields:tt)* }, $text:literal) => {
        static LIMITER: LazyLock<RateLimiter> = LazyLock::new(RateLimiter::default);
        if ::tracing::enabled!(target: "corelog::broker", ::tracing::Level::$level)
            && let Some(suppressed) = LIMITER.admit_and_take_suppressed_count()
        {
            ::tracing::event!(
                name: stringify!($name),
                target: "corelog::broker",
                ::tracing::Level::$level,
                { $($fields)* suppressed },
                $text
            );
        }
    };
}

pub(crate) fn log_broker_listening(address: SocketAddr, shards: usize) {
    log_event!(broker_listening, INFO, { %address, shards, }, "accepting connections");
}

pub(crate) fn log_draining_connections(connections: usize) {
    log_event!(broker_draining, INFO, { connections, },
        "shutting down: waiting for in-flight requests");
}

/// `left` is the number of connections that were still open when the drain ended.
pub(crate) fn log_broker_stopped(left: usize) {
    log_event!(broker_stopped, INFO, { left, }, "finished draining connections");
}

pub(crate) fn log_configured_password_ignored() {
    log_event!(
        password_ignored,
        WARN,
        {},
        "the configured root password is outdated and is ignored; to reset the password, configure a \
         new one, or in a cluster run `corelog-broker cluster reset-password`"
    );
}

/// Logs a connection that was refused because a connection limit was reached.
pub(crate) fn log_connection_refused(peer: SocketAddr, why: &dyn Display) {
    log_event!(connection_refused, WARN, { %peer, why = %why, },
        "connection refused");
}

pub(crate) fn log_accept_failed(error: &dyn Display) {
    log_event!(connection_lost, WARN, { error = %error, }, "failed to accept a connection");
}

/// A connection was closed by the broker or by an error, rather than cleanly by its client.
pub(crate) fn log_abnormal_disconnect(peer: SocketAddr, why: &dyn Display) {
    log_event!(connection_ended, WARN, { %peer, why = %why, }, "connection closed");
}

pub(crate) fn log_invalid_frame_ignored(peer: SocketAddr, error: &dyn Display) {
    log_event!(frame_passed_over, WARN, { %peer, error = %error, },
        "ignored a frame with an invalid header");
}

pub(crate) fn log_login_succeeded(peer: SocketAddr, user: &str, sdk: &str, sdk_version: &str) {
    log_event!(logged_in, INFO, { %peer, sdk, sdk_version, user, }, "client logged in");
}

pub(crate) fn log_login_refused(peer: SocketAddr, why: &'static str) {
    log_event!(login_refused, WARN, { %peer, why, }, "login rejected");
}

pub(crate) fn log_permission_denied(
    peer: SocketAddr,
    user: &str,
    command: &'static str,
    on: Option<Resolved>,
) {
    let stream = on.map(|on| on.stream.id);
    let topic = on.and_then(|on| Some(on.topic?.id));
    log_event!(permission_denied, WARN, { %peer, user, command, stream, topic, },
        "the user lacks the permission, or its login was revoked");
}

pub(crate) fn log_grants_on_missing_resources(user: &str, grants: usize) {
    log_event!(permission_unused, WARN, { user, grants, },
        "permissions name streams or topics that do not exist and will never apply; grant them \
         again after creating those");
}

/// Logs a change to a user. This event is not rate-limited, so that one user cannot hide
/// another's changes by flooding the log. Each change needs an fsync, which limits the rate
/// anyway.
pub(crate) fn log_user_changed(peer: SocketAddr, by: &str, user: &str, change: &str) {
    tracing::info!(name: "user_changed", target: "corelog::broker", { %peer, by, user, change },
        "user changed");
}

pub(crate) fn log_user_change_failed(error: &dyn Display) {
    log_event!(user_change_failed, ERROR, { error = %error, }, "user change failed");
}

pub(crate) fn log_traffic_unencrypted(address: SocketAddr) {
    log_event!(traffic_unencrypted, WARN, { %address, },
        "listening beyond loopback without TLS: passwords and messages cross the network \
         unencrypted; set --tls-cert and --tls-key");
}

pub(crate) fn log_tls_loaded(path: &Path) {
    log_event!(tls_loaded, INFO, { path = %path.display(), },
        "new connections use this TLS certificate");
}

pub(crate) fn log_tls_reload_failed(error: &dyn Display) {
    log_event!(tls_not_reloaded, ERROR, { error = %error, },
        "the previous TLS certificate stays in use");
}

pub(crate) fn log_tls_expiring(path: &Path, expiry: &dyn Display) {
    log_event!(tls_expiring, WARN, { path = %path.display(), expiry = %expiry, },
        "the TLS certificate or its issuer expires soon; renew the files");
}

pub(crate) fn log_tls_expired(path: &Path, expiry: &dyn Display) {
    log_event!(tls_expired, ERROR, { path = %path.display(), expiry = %expiry, },
        "the TLS certificate or its issuer has expired, so clients cannot connect; renew the files");
}

pub(crate) fn log_option_ignored(why: &str) {
    log_event!(option_ignored, WARN, { why, }, "an option has no effect");
}

pub(crate) fn log_server_certificate_is_ca(path: &Path) {
    log_event!(tls_ca_certificate, WARN, { path = %path.display(), },
        "Iggy clients reject a CA certificate as a server's; issue one with \
         basicConstraints=CA:FALSE");
}

pub(crate) fn log_group_member_timed_out(client: ClientId) {
    log_event!(member_silent, WARN, { %client, },
        "consumer group member timed out; rebalancing its groups");
}

pub(crate) fn log_append_refused(partition: PartitionId, error: &dyn Display) {
    log_event!(append_refused, WARN, { %partition, error = %error, },
        "append failed");
}

pub(crate) fn log_poll_failed(partition: PartitionId, error: &dyn Display) {
    log_event!(poll_failed, WARN, { %partition, error = %error, }, "poll failed");
}

pub(crate) fn log_poll_timed_out(peer: SocketAddr) {
    log_event!(poll_timed_out, WARN, { %peer, }, "a poll timed out waiting for the object store");
}

pub(crate) fn log_catalog_change_failed(error: &dyn Display) {
    log_event!(change_failed, ERROR, { error = %error, }, "catalog change failed");
}

pub(crate) fn log_topic_option_refused(error: &dyn Display) {
    log_event!(topic_option_refused, WARN, { error = %error, },
        "a topic was not created or updated");
}

pub(crate) fn log_data_on_tmpfs(path: &Path) {
    log_event!(data_on_tmpfs, WARN, { path = %path.display(), },
        "the data directory is on tmpfs, so a reboot or unmount loses all messages; set --data to a directory on a disk");
}

pub(crate) fn log_data_dir_inside_another(path: &Path, existing: &Path) {
    log_event!(data_inside_existing, WARN, { path = %path.display(), existing = %existing.display(), },
        "the data directory is inside an existing one, whose messages are not served; check --data");
}

pub(crate) fn log_data_dir_contains_another(path: &Path, existing: &Path) {
    log_event!(data_above_existing, WARN, { path = %path.display(), existing = %existing.display(), },
        "the new data directory contains an existing one, whose messages are not served; check --data");
}

pub(crate) fn log_limit_adjusted(change: &str) {
    log_event!(limit_adjusted, INFO, { change, }, "adjusted a limit to fit this machine");
}

pub(crate) fn log_memory_insufficient(shortage: &MemoryShortage) {
    let MemoryShortage { limit_bytes, needed_bytes, breakdown: uses } = shortage;
    log_event!(memory_insufficient, WARN, { limit_bytes, needed_bytes, uses = uses.as_str(), },
        "these settings can exceed the memory limit under load; lower them or raise the limit");
}

pub(crate) fn log_consumer_blocks_retention(
    partition: PartitionId,
    consumer: ConsumerKey,
    consumer_name: Option<&str>,
) {
    log_event!(consumer_blocks_retention, WARN, { %partition, %consumer, consumer_name, },
        "this consumer blocks the topic's retention; let it catch up, delete the group or a \
         single consumer's offset, or start with --retention-ignores-consumers");
}

pub(crate) fn log_consumer_blocks_deletion(
    partition: PartitionId,
    RetentionHold { consumer, offset, bytes, .. }: RetentionHold,
    consumer_name: Option<&str>,
) {
    log_event!(consumer_blocks_deletion, WARN,
        { %partition, %consumer, consumer_name, offset, bytes, },
        "segments are not deleted because this consumer has not read them; let it catch up, or \
         delete the group or a single consumer's offset, and repeat the request");
}

pub(crate) fn log_partition_read_only(partition: PartitionId, accept: &Path) {
    log_event!(partition_read_only, ERROR, { %partition, accept = %accept.display(), },
        "the partition may have lost journaled batches and stays read-only; restore the \
         journal and restart, or accept the loss with `corelog-broker losses`");
}

pub(crate) fn log_backup_started(path: &Path) {
    log_event!(backup_started, INFO, { path = %path.display(), }, "backup started");
}

pub(crate) fn log_backup_completed(report: &BackupReport, took: Duration) {
    let BackupReport { ref path, partitions, linked_bytes, copied_bytes, .. } = *report;
    let BackupReport { downloaded_bytes, omitted_messages, omitted_bytes, .. } = *report;
    let took_ms = took.as_millis() as u64;
    log_event!(backup_completed, INFO,
        { path = %path.display(), partitions, linked_bytes, copied_bytes, took_ms,
          downloaded_bytes, omitted_messages, omitted_bytes, },
        "backup completed");
}

pub(crate) fn log_backup_failed(path: &Path, error: &str) {
    log_event!(backup_failed, ERROR, { path = %path.display(), error, }, "backup failed");
}

pub(crate) fn log_control_socket_unavailable(path: &Path, error: &dyn Display) {
    log_event!(control_unavailable, WARN, { path = %path.display(), error = %error, },
        "cannot create the control socket; online backups need a restart after this is fixed");
}

pub(crate) fn log_control_request_refused(error: &dyn Display) {
    log_event!(control_refused, WARN, { error = %error, }, "control request refused");
}

pub(crate) fn log_root_password_changed(user: &str, tokens: usize) {
    log_event!(password_changed, WARN, { user, tokens, },
        "root password changed; its tokens stay valid");
}

pub(crate) fn log_scrape_failed(error: &dyn Display) {
    log_event!(scrape_failed, WARN, { error = %error, }, "failed to collect metrics");
}
