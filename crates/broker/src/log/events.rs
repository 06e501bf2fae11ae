//! The broker's log events. Their names, targets, levels and fields are stable, and
//! `docs/broker.md` lists them; the message text may change. Disabled events are not formatted.
//! Each kind is rate-limited, and the next logged event reports the number of dropped ones in
//! `suppressed`.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::rate_limit::RateLimiter;
use crate::BackupReport;
use crate::limits::MemoryShortage;
use corelog::PartitionId;
use corelog::consumers::ConsumerKey;
use corelog::internal::{ClientId, Resolved, RetentionHold};

/// Logs the event `$name`, if its level is enabled and its rate limit allows it.
macro_rules! log_event {
    ($events:expr, $name:ident, $level:ident, { $($fields:tt)* }, $text:literal) => {
        if ::tracing::enabled!(target: "corelog::broker", ::tracing::Level::$level)
            && let Some(suppressed) = $events.$name.admit_and_take_suppressed_count()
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

/// Logs the events of one broker. Each field is the rate limiter of the event with that name.
#[derive(Default)]
pub(crate) struct EventLogger {
    broker_listening: RateLimiter,
    broker_draining: RateLimiter,
    broker_stopped: RateLimiter,
    connection_refused: RateLimiter,
    connection_lost: RateLimiter,
    connection_ended: RateLimiter,
    frame_passed_over: RateLimiter,
    logged_in: RateLimiter,
    login_refused: RateLimiter,
    member_silent: RateLimiter,
    append_refused: RateLimiter,
    poll_failed: RateLimiter,
    poll_timed_out: RateLimiter,
    password_changed: RateLimiter,
    password_ignored: RateLimiter,
    scrape_failed: RateLimiter,
    change_failed: RateLimiter,
    topic_option_refused: RateLimiter,
    data_on_tmpfs: RateLimiter,
    data_inside_existing: RateLimiter,
    data_above_existing: RateLimiter,
    limit_adjusted: RateLimiter,
    memory_insufficient: RateLimiter,
    consumer_blocks_retention: RateLimiter,
    consumer_blocks_deletion: RateLimiter,
    partition_read_only: RateLimiter,
    backup_started: RateLimiter,
    backup_completed: RateLimiter,
    backup_failed: RateLimiter,
    control_unavailable: RateLimiter,
    control_refused: RateLimiter,
    permission_denied: RateLimiter,
    permission_unused: RateLimiter,
    user_change_failed: RateLimiter,
    traffic_unencrypted: RateLimiter,
    tls_loaded: RateLimiter,
    tls_not_reloaded: RateLimiter,
    tls_ca_certificate: RateLimiter,
    tls_expiring: RateLimiter,
    tls_expired: RateLimiter,
    option_ignored: RateLimiter,
}

impl EventLogger {
    pub(crate) fn log_broker_listening(&self, address: SocketAddr, shards: usize) {
        log_event!(self, broker_listening, INFO, { %address, shards, }, "accepting connections");
    }

    pub(crate) fn log_draining_connections(&self, connections: usize) {
        log_event!(self, broker_draining, INFO, { connections, },
            "shutting down: waiting for in-flight requests");
    }

    /// `left` is the number of connections that were still open when the drain ended.
    pub(crate) fn log_broker_stopped(&self, left: usize) {
        log_event!(self, broker_stopped, INFO, { left, }, "finished draining connections");
    }

    pub(crate) fn log_configured_password_ignored(&self) {
        log_event!(
            self,
            password_ignored,
            WARN,
            {},
            "the configured root password is outdated and is ignored; to reset the password, configure a \
             new one, or in a cluster run `corelog-broker cluster reset-password`"
        );
    }

    /// Logs a connection that was refused because a connection limit was reached.
    pub(crate) fn log_connection_refused(&self, peer: SocketAddr, why: &dyn Display) {
        log_event!(self, connection_refused, WARN, { %peer, why = %why, },
            "connection refused");
    }

    pub(crate) fn log_accept_failed(&self, error: &dyn Display) {
        log_event!(self, connection_lost, WARN, { error = %error, }, "failed to accept a connection");
    }

    /// A connection was closed by the broker or by an error, rather than cleanly by its client.
    pub(crate) fn log_abnormal_disconnect(&self, peer: SocketAddr, why: &dyn Display) {
        log_event!(self, connection_ended, WARN, { %peer, why = %why, }, "connection closed");
    }

    pub(crate) fn log_invalid_frame_ignored(&self, peer: SocketAddr, error: &dyn Display) {
        log_event!(self, frame_passed_over, WARN, { %peer, error = %error, },
            "ignored a frame with an invalid header");
    }

    pub(crate) fn log_login_succeeded(
        &self,
        peer: SocketAddr,
        user: &str,
        sdk: &str,
        sdk_version: &str,
    ) {
        log_event!(self, logged_in, INFO, { %peer, sdk, sdk_version, user, }, "client logged in");
    }

    pub(crate) fn log_login_refused(&self, peer: SocketAddr, why: &'static str) {
        log_event!(self, login_refused, WARN, { %peer, why, }, "login rejected");
    }

    pub(crate) fn log_permission_denied(
        &self,
        peer: SocketAddr,
        user: &str,
        command: &'static str,
        on: Option<Resolved>,
    ) {
        let stream = on.map(|on| on.stream.id);
        let topic = on.and_then(|on| Some(on.topic?.id));
        log_event!(self, permission_denied, WARN, { %peer, user, command, stream, topic, },
            "the user lacks the permission, or its login was revoked");
    }

    pub(crate) fn log_grants_on_missing_resources(&self, user: &str, grants: usize) {
        log_event!(self, permission_unused, WARN, { user, grants, },
            "permissions name streams or topics that do not exist and will never apply; grant them \
             again after creating those");
    }

    /// Logs a change to a user. This event is not rate-limited, so that one user cannot hide
    /// another's changes by flooding the log. Each change needs an fsync, which limits the rate
    /// anyway.
    pub(crate) fn log_user_changed(&self, peer: SocketAddr, by: &str, user: &str, change: &str) {
        tracing::info!(name: "user_changed", target: "corelog::broker", { %peer, by, user, change },
            "user changed");
    }

    pub(crate) fn log_user_change_failed(&self, error: &dyn Display) {
        log_event!(self, user_change_failed, ERROR, { error = %error, }, "user change failed");
    }

    pub(crate) fn log_traffic_unencrypted(&self, address: SocketAddr) {
        log_event!(self, traffic_unencrypted, WARN, { %address, },
            "listening beyond loopback without TLS: passwords and messages cross the network \
             unencrypted; set --tls-cert and --tls-key");
    }

    pub(crate) fn log_tls_loaded(&self, path: &Path) {
        log_event!(self, tls_loaded, INFO, { path = %path.display(), },
            "new connections use this TLS certificate");
    }

    pub(crate) fn log_tls_reload_failed(&self, error: &dyn Display) {
        log_event!(self, tls_not_reloaded, ERROR, { error = %error, },
            "the previous TLS certificate stays in use");
    }

    pub(crate) fn log_tls_expiring(&self, path: &Path, expiry: &dyn Display) {
        log_event!(self, tls_expiring, WARN, { path = %path.display(), expiry = %expiry, },
            "the TLS certificate or its issuer expires soon; renew the files");
    }

    pub(crate) fn log_tls_expired(&self, path: &Path, expiry: &dyn Display) {
        log_event!(self, tls_expired, ERROR, { path = %path.display(), expiry = %expiry, },
            "the TLS certificate or its issuer has expired, so clients cannot connect; renew the files");
    }

    pub(crate) fn log_option_ignored(&self, why: &str) {
        log_event!(self, option_ignored, WARN, { why, }, "an option has no effect");
    }

    pub(crate) fn log_server_certificate_is_ca(&self, path: &Path) {
        log_event!(self, tls_ca_certificate, WARN, { path = %path.display(), },
            "Iggy clients reject a CA certificate as a server's; issue one with \
             basicConstraints=CA:FALSE");
    }

    pub(crate) fn log_group_member_timed_out(&self, client: ClientId) {
        log_event!(self, member_silent, WARN, { %client, },
            "consumer group member timed out; rebalancing its groups");
    }

    pub(crate) fn log_append_refused(&self, partition: PartitionId, error: &dyn Display) {
        log_event!(self, append_refused, WARN, { %partition, error = %error, },
            "append failed");
    }

    pub(crate) fn log_poll_failed(&self, partition: PartitionId, error: &dyn Display) {
        log_event!(self, poll_failed, WARN, { %partition, error = %error, }, "poll failed");
    }

    pub(crate) fn log_poll_timed_out(&self, peer: SocketAddr) {
        log_event!(self, poll_timed_out, WARN, { %peer, }, "a poll timed out waiting for the object store");
    }

    pub(crate) fn log_catalog_change_failed(&self, error: &dyn Display) {
        log_event!(self, change_failed, ERROR, { error = %error, }, "catalog change failed");
    }

    pub(crate) fn log_topic_option_refused(&self, error: &dyn Display) {
        log_event!(self, topic_option_refused, WARN, { error = %error, },
            "a topic was not created or updated");
    }

    pub(crate) fn log_data_on_tmpfs(&self, path: &Path) {
        log_event!(self, data_on_tmpfs, WARN, { path = %path.display(), },
            "the data directory is on tmpfs, so a reboot or unmount loses all messages; set --data to a directory on a disk");
    }

    pub(crate) fn log_data_dir_inside_another(&self, path: &Path, existing: &Path) {
        log_event!(self, data_inside_existing, WARN, { path = %path.display(), existing = %existing.display(), },
            "the data directory is inside an existing one, whose messages are not served; check --data");
    }

    pub(crate) fn log_data_dir_contains_another(&self, path: &Path, existing: &Path) {
        log_event!(self, data_above_existing, WARN, { path = %path.display(), existing = %existing.display(), },
            "the new data directory contains an existing one, whose messages are not served; check --data");
    }

    pub(crate) fn log_limit_adjusted(&self, change: &str) {
        log_event!(self, limit_adjusted, INFO, { change, }, "adjusted a limit to fit this machine");
    }

    pub(crate) fn log_memory_insufficient(&self, shortage: &MemoryShortage) {
        let MemoryShortage { limit_bytes, needed_bytes, breakdown: uses } = shortage;
        log_event!(self, memory_insufficient, WARN, { limit_bytes, needed_bytes, uses = uses.as_str(), },
            "these settings can exceed the memory limit under load; lower them or raise the limit");
    }

    pub(crate) fn log_consumer_blocks_retention(
        &self,
        partition: PartitionId,
        consumer: ConsumerKey,
        consumer_name: Option<&str>,
    ) {
        log_event!(self, consumer_blocks_retention, WARN, { %partition, %consumer, consumer_name, },
            "this consumer blocks the topic's retention; let it catch up, delete the group or a \
             single consumer's offset, or start with --retention-ignores-consumers");
    }

    pub(crate) fn log_consumer_blocks_deletion(
        &self,
        partition: PartitionId,
        RetentionHold { consumer, offset, bytes, .. }: RetentionHold,
        consumer_name: Option<&str>,
    ) {
        log_event!(self, consumer_blocks_deletion, WARN,
            { %partition, %consumer, consumer_name, offset, bytes, },
            "segments are not deleted because this consumer has not read them; let it catch up, or \
             delete the group or a single consumer's offset, and repeat the request");
    }

    pub(crate) fn log_partition_read_only(&self, partition: PartitionId, accept: &Path) {
        log_event!(self, partition_read_only, ERROR, { %partition, accept = %accept.display(), },
            "the partition may have lost journaled batches and stays read-only; restore the \
             journal and restart, or accept the loss with `corelog-broker losses`");
    }

    pub(crate) fn log_backup_started(&self, path: &Path) {
        log_event!(self, backup_started, INFO, { path = %path.display(), }, "backup started");
    }

    pub(crate) fn log_backup_completed(&self, report: &BackupReport, took: Duration) {
        let BackupReport { ref path, partitions, linked_bytes, copied_bytes, .. } = *report;
        let BackupReport { downloaded_bytes, omitted_messages, omitted_bytes, .. } = *report;
        let took_ms = took.as_millis() as u64;
        log_event!(self, backup_completed, INFO,
            { path = %path.display(), partitions, linked_bytes, copied_bytes, took_ms,
              downloaded_bytes, omitted_messages, omitted_bytes, },
            "backup completed");
    }

    pub(crate) fn log_backup_failed(&self, path: &Path, error: &str) {
        log_event!(self, backup_failed, ERROR, { path = %path.display(), error, }, "backup failed");
    }

    pub(crate) fn log_control_socket_unavailable(&self, path: &Path, error: &dyn Display) {
        log_event!(self, control_unavailable, WARN, { path = %path.display(), error = %error, },
            "cannot create the control socket; online backups need a restart after this is fixed");
    }

    pub(crate) fn log_control_request_refused(&self, error: &dyn Display) {
        log_event!(self, control_refused, WARN, { error = %error, }, "control request refused");
    }

    pub(crate) fn log_root_password_changed(&self, user: &str, tokens: usize) {
        log_event!(self, password_changed, WARN, { user, tokens, },
            "root password changed; its tokens stay valid");
    }

    pub(crate) fn log_scrape_failed(&self, error: &dyn Display) {
        log_event!(self, scrape_failed, WARN, { error = %error, }, "failed to collect metrics");
    }
}
