//! The broker's own events. Names, targets, levels and fields stay what they are (`docs/broker.md`
//! lists them); the text is for people. Nothing is formatted where nobody wants it, and of one kind
//! a few go out in a second: the next one says in `suppressed` how many were kept back.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use super::pace::Pace;
use crate::BackupReport;
use crate::limits::Shortage;
use corelog::PartitionId;
use corelog::consumers::{ClientId, ConsumerKey};
use corelog::stats::RetentionHold;
use corelog::streams::Resolved;

/// Tells one event of the kind `$name`, if somebody wants it and not too many were told.
macro_rules! tell {
    ($events:expr, $name:ident, $level:ident, { $($fields:tt)* }, $text:literal) => {
        if ::tracing::enabled!(target: "corelog::broker", ::tracing::Level::$level)
            && let Some(suppressed) = $events.$name.allow()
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

/// The way to `tracing` for one broker.
#[derive(Default)]
pub(crate) struct Events {
    broker_listening: Pace,
    broker_draining: Pace,
    broker_stopped: Pace,
    connection_refused: Pace,
    connection_lost: Pace,
    connection_ended: Pace,
    frame_passed_over: Pace,
    logged_in: Pace,
    login_refused: Pace,
    member_silent: Pace,
    append_refused: Pace,
    poll_failed: Pace,
    poll_timed_out: Pace,
    password_changed: Pace,
    password_ignored: Pace,
    scrape_failed: Pace,
    change_failed: Pace,
    data_on_tmpfs: Pace,
    data_inside_existing: Pace,
    data_above_existing: Pace,
    limit_adjusted: Pace,
    memory_insufficient: Pace,
    consumer_blocks_retention: Pace,
    consumer_blocks_deletion: Pace,
    partition_read_only: Pace,
    backup_started: Pace,
    backup_completed: Pace,
    backup_failed: Pace,
    control_unavailable: Pace,
    control_refused: Pace,
    permission_denied: Pace,
    permission_unused: Pace,
    user_change_failed: Pace,
    traffic_unencrypted: Pace,
    tls_loaded: Pace,
    tls_not_reloaded: Pace,
    tls_ca_certificate: Pace,
    tls_expiring: Pace,
    tls_expired: Pace,
    variable_unknown: Pace,
    option_ignored: Pace,
}

impl Events {
    pub(crate) fn broker_listening(&self, address: SocketAddr, shards: usize) {
        tell!(self, broker_listening, INFO, { %address, shards, }, "accepting connections");
    }

    pub(crate) fn broker_draining(&self, connections: usize) {
        tell!(self, broker_draining, INFO, { connections, },
            "shutting down: waiting for in-flight requests");
    }

    /// `left`: connections that were cut off.
    pub(crate) fn broker_stopped(&self, left: usize) {
        tell!(self, broker_stopped, INFO, { left, }, "finished draining connections");
    }

    pub(crate) fn password_ignored(&self) {
        tell!(
            self,
            password_ignored,
            WARN,
            {},
            "the configured root password differs from the cluster's and is ignored; `corelog-broker cluster reset-password` sets it"
        );
    }

    /// By a limit.
    pub(crate) fn connection_refused(&self, peer: SocketAddr, why: &dyn Display) {
        tell!(self, connection_refused, WARN, { %peer, why = %why, },
            "connection refused");
    }

    /// Before it was one.
    pub(crate) fn connection_lost(&self, error: &dyn Display) {
        tell!(self, connection_lost, WARN, { error = %error, }, "failed to accept a connection");
    }

    /// Not by its client, or not in order.
    pub(crate) fn connection_ended(&self, peer: SocketAddr, why: &dyn Display) {
        tell!(self, connection_ended, WARN, { %peer, why = %why, }, "connection closed");
    }

    pub(crate) fn frame_passed_over(&self, peer: SocketAddr, error: &dyn Display) {
        tell!(self, frame_passed_over, WARN, { %peer, error = %error, },
            "ignored a frame with an invalid header");
    }

    pub(crate) fn logged_in(&self, peer: SocketAddr, user: &str, sdk: &str, sdk_version: &str) {
        tell!(self, logged_in, INFO, { %peer, sdk, sdk_version, user, }, "client logged in");
    }

    pub(crate) fn login_refused(&self, peer: SocketAddr, why: &'static str) {
        tell!(self, login_refused, WARN, { %peer, why, }, "login rejected");
    }

    pub(crate) fn permission_denied(
        &self,
        peer: SocketAddr,
        user: &str,
        command: &'static str,
        on: Option<Resolved>,
    ) {
        let (stream, topic) = (on.map(|on| on.stream.id), on.and_then(|on| Some(on.topic?.id)));
        tell!(self, permission_denied, WARN, { %peer, user, command, stream, topic, },
            "the user lacks the permission, or its login was revoked");
    }

    pub(crate) fn permission_unused(&self, user: &str, grants: usize) {
        tell!(self, permission_unused, WARN, { user, grants, },
            "permissions name streams or topics that do not exist and will never apply; grant them \
             again after creating those");
    }

    /// Not paced, or one user could hide another's changes. Each takes a sync, which limits the rate.
    pub(crate) fn user_changed(&self, peer: SocketAddr, by: &str, user: &str, change: &str) {
        tracing::info!(name: "user_changed", target: "corelog::broker", { %peer, by, user, change },
            "user changed");
    }

    pub(crate) fn user_change_failed(&self, error: &dyn Display) {
        tell!(self, user_change_failed, ERROR, { error = %error, }, "user change failed");
    }

    pub(crate) fn traffic_unencrypted(&self, address: SocketAddr) {
        tell!(self, traffic_unencrypted, WARN, { %address, },
            "listening beyond loopback without TLS: passwords and messages cross the network \
             unencrypted; set --tls-cert and --tls-key");
    }

    pub(crate) fn tls_loaded(&self, path: &Path) {
        tell!(self, tls_loaded, INFO, { path = %path.display(), },
            "new connections use this TLS certificate");
    }

    pub(crate) fn tls_not_reloaded(&self, error: &dyn Display) {
        tell!(self, tls_not_reloaded, ERROR, { error = %error, },
            "the previous TLS certificate stays in use");
    }

    pub(crate) fn tls_expiring(&self, path: &Path, expiry: &dyn Display) {
        tell!(self, tls_expiring, WARN, { path = %path.display(), expiry = %expiry, },
            "the TLS certificate or its issuer expires soon; renew the files");
    }

    pub(crate) fn tls_expired(&self, path: &Path, expiry: &dyn Display) {
        tell!(self, tls_expired, ERROR, { path = %path.display(), expiry = %expiry, },
            "the TLS certificate or its issuer has expired, so clients cannot connect; renew the files");
    }

    pub(crate) fn variable_unknown(&self, variable: &str, suggestion: Option<&str>) {
        tell!(self, variable_unknown, WARN, { variable, suggestion, },
            "this environment variable is ignored; see corelog-broker --help");
    }

    pub(crate) fn option_ignored(&self, why: &str) {
        tell!(self, option_ignored, WARN, { why, }, "an option has no effect");
    }

    pub(crate) fn tls_ca_certificate(&self, path: &Path) {
        tell!(self, tls_ca_certificate, WARN, { path = %path.display(), },
            "Iggy clients reject a CA certificate as a server's; issue one with \
             basicConstraints=CA:FALSE");
    }

    pub(crate) fn member_silent(&self, client: ClientId) {
        tell!(self, member_silent, WARN, { %client, },
            "consumer group member timed out; rebalancing its groups");
    }

    pub(crate) fn append_refused(&self, partition: PartitionId, error: &dyn Display) {
        tell!(self, append_refused, WARN, { %partition, error = %error, },
            "append failed");
    }

    pub(crate) fn poll_failed(&self, partition: PartitionId, error: &dyn Display) {
        tell!(self, poll_failed, WARN, { %partition, error = %error, }, "poll failed");
    }

    pub(crate) fn poll_timed_out(&self, peer: SocketAddr) {
        tell!(self, poll_timed_out, WARN, { %peer, }, "a poll timed out waiting for the object store");
    }

    pub(crate) fn change_failed(&self, error: &dyn Display) {
        tell!(self, change_failed, ERROR, { error = %error, }, "catalog change failed");
    }

    pub(crate) fn data_on_tmpfs(&self, path: &Path) {
        tell!(self, data_on_tmpfs, WARN, { path = %path.display(), },
            "the data directory is on tmpfs, so a reboot or unmount loses all messages; set --data to a directory on a disk");
    }

    pub(crate) fn data_inside_existing(&self, path: &Path, existing: &Path) {
        tell!(self, data_inside_existing, WARN, { path = %path.display(), existing = %existing.display(), },
            "the data directory is inside an existing one, whose messages are not served; check --data");
    }

    pub(crate) fn data_above_existing(&self, path: &Path, existing: &Path) {
        tell!(self, data_above_existing, WARN, { path = %path.display(), existing = %existing.display(), },
            "the new data directory contains an existing one, whose messages are not served; check --data");
    }

    pub(crate) fn limit_adjusted(&self, change: &str) {
        tell!(self, limit_adjusted, INFO, { change, }, "adjusted a limit to fit this machine");
    }

    pub(crate) fn memory_insufficient(&self, shortage: &Shortage) {
        let Shortage { limit_bytes, needed_bytes, uses } = shortage;
        tell!(self, memory_insufficient, WARN, { limit_bytes, needed_bytes, uses = uses.as_str(), },
            "these settings can exceed the memory limit under load; lower them or raise the limit");
    }

    pub(crate) fn consumer_blocks_retention(
        &self,
        partition: PartitionId,
        consumer: ConsumerKey,
        consumer_name: Option<&str>,
    ) {
        tell!(self, consumer_blocks_retention, WARN, { %partition, %consumer, consumer_name, },
            "this consumer blocks the topic's retention; advance or delete its offset, or start \
             with --retention-ignores-consumers");
    }

    pub(crate) fn consumer_blocks_deletion(
        &self,
        partition: PartitionId,
        RetentionHold { consumer, offset, bytes, .. }: RetentionHold,
        consumer_name: Option<&str>,
    ) {
        tell!(self, consumer_blocks_deletion, WARN,
            { %partition, %consumer, consumer_name, offset, bytes, },
            "segments are not deleted because this consumer has not read them; advance or delete \
             its offset, and repeat the request");
    }

    pub(crate) fn partition_read_only(&self, partition: PartitionId, accept: &Path) {
        tell!(self, partition_read_only, ERROR, { %partition, accept = %accept.display(), },
            "the partition may have lost journaled batches and stays read-only; restore the \
             journal and restart, or accept the loss with `corelog-broker losses`");
    }

    pub(crate) fn backup_started(&self, path: &Path) {
        tell!(self, backup_started, INFO, { path = %path.display(), }, "backup started");
    }

    pub(crate) fn backup_completed(&self, report: &BackupReport, took: Duration) {
        let BackupReport { ref path, partitions, linked_bytes, copied_bytes, .. } = *report;
        let BackupReport { downloaded_bytes, omitted_messages, omitted_bytes, .. } = *report;
        let took_ms = took.as_millis() as u64;
        tell!(self, backup_completed, INFO,
            { path = %path.display(), partitions, linked_bytes, copied_bytes, took_ms,
              downloaded_bytes, omitted_messages, omitted_bytes, },
            "backup completed");
    }

    pub(crate) fn backup_failed(&self, path: &Path, error: &str) {
        tell!(self, backup_failed, ERROR, { path = %path.display(), error, }, "backup failed");
    }

    pub(crate) fn control_unavailable(&self, path: &Path, error: &dyn Display) {
        tell!(self, control_unavailable, WARN, { path = %path.display(), error = %error, },
            "cannot create the control socket; online backups need a restart after this is fixed");
    }

    pub(crate) fn control_refused(&self, error: &dyn Display) {
        tell!(self, control_refused, WARN, { error = %error, }, "control request refused");
    }

    pub(crate) fn password_changed(&self, user: &str, tokens: usize) {
        tell!(self, password_changed, WARN, { user, tokens, },
            "root password changed; its tokens stay valid");
    }

    pub(crate) fn scrape_failed(&self, error: &dyn Display) {
        tell!(self, scrape_failed, WARN, { error = %error, }, "failed to collect metrics");
    }
}
