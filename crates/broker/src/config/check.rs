//! Validates the configuration without binding a port, locking the data directory or writing a
//! file.

use std::io::ErrorKind;

use corelog::Ack;
use corelog::internal::format::{JOURNAL_BYTES_MAX, JOURNAL_BYTES_MIN};
use corelog::internal::usable_cpus;

use super::options::option_index_of;
use super::{Command, Settings, TierCommand};
use crate::Error;

/// The engine's limit on the number of shards.
const SHARDS_MAX: usize = 1024;

impl Settings {
    /// Checks the options' ranges and their conflicts, without changing anything. Startup can still
    /// fail on an address or a data directory that is in use.
    ///
    /// # Errors
    /// The message names every option that is involved.
    pub fn check(&self) -> Result<(), Error> {
        let config = &self.broker;
        config.clients.validate().map_err(|(name, why)| format!("{name}: {why}"))?;
        config
            .engine
            .limits()
            .validate()
            .map_err(|error| prefix_engine_option_names(&error.to_string()))?;
        let absolute = |path| std::path::absolute(path).ok();
        let tier = config.tier.location.as_ref().and_then(|tier| absolute(tier.directory()?));
        let journal_sizes = JOURNAL_BYTES_MIN..=JOURNAL_BYTES_MAX;
        if let Some(shards) = config.shards.filter(|shards| !(1..=SHARDS_MAX).contains(shards)) {
            Err(format!(
                "shards = {shards} is not allowed: choose a value from 1 to {SHARDS_MAX}"
            ))?;
        }
        if let Some(bytes) =
            config.journal_bytes.filter(|it| !journal_sizes.contains(&(*it as u64)))
        {
            Err(format!(
                "journal_bytes = {bytes} is not allowed: choose a size from 256KiB to 4GiB"
            ))?;
        }
        if let Some(bytes) = config.memory_limit.filter(|bytes| *bytes < 32 << 20) {
            Err(format!("memory_limit must be at least 32MiB, got {bytes} bytes"))?;
        }
        if config.sync_interval.is_some_and(|interval| interval.as_millis() < 10) {
            Err(
                "sync_interval must be at least 10ms, or off; to sync every send, leave acknowledge at durable",
            )?;
        }
        if config.acknowledge != Ack::Durable && config.cluster.listen.is_some() {
            Err(
                "acknowledge must be durable with cluster_listen, because a cluster acknowledges only durable sends",
            )?;
        }
        if config.scrub_bytes_per_second.is_some_and(|limit| limit < 64 << 10) {
            Err(
                "scrub_bytes_per_second must be at least 64KiB; to stop scrubbing, set scrub_every to off",
            )?;
        }
        if tier.zip(absolute(&config.data)).is_some_and(|(tier, data)| tier.starts_with(data)) {
            Err("tier is inside the data directory: choose one outside it")?;
        }
        if let Some(bytes) = config.tier.cache_bytes.filter(|it| !(1 << 20..=1 << 40).contains(it))
        {
            Err(format!(
                "tier_cache_bytes = {bytes} is not allowed: choose a size from 1MiB to 1TiB"
            ))?;
        }
        if usable_cpus(config.cpus.as_deref()).is_ok_and(|usable| usable.is_empty()) {
            Err(
                "cpus: this process may use none of them; choose CPUs that are online and in its cpuset",
            )?;
        }
        // Skip these checks for `backup`, `tier take-over` and `tier hand-over`. They serve no
        // clients, and the user who runs them may have no access to the TLS key.
        let serves = matches!(self.command, None | Some(Command::PrintConfig));
        if serves || matches!(self.command, Some(Command::Tier(TierCommand::Restore { .. }))) {
            config.load_certificate()?;
            config.tier.open().map_err(|error| format!("tier: {error}"))?;
            crate::cluster::validate_and_load_credentials(config)?;
        }
        let listen = config.listen;
        if let Some(metrics) = config.metrics
            && listen.port() != 0
            && listen.port() == metrics.port()
            && listen.is_ipv4() == metrics.is_ipv4()
            && (listen == metrics || listen.ip().is_unspecified() || metrics.ip().is_unspecified())
        {
            Err(format!("listen ({listen}) and metrics ({metrics}) need different ports"))?;
        }
        if serves {
            config.check_encryption()?;
        }
        match config.data.read_dir() {
            Err(error) if error.kind() == ErrorKind::NotADirectory => {
                Err(format!("data: cannot use {}: {error}", config.data.display()).into())
            }
            _ => Ok(()),
        }
    }
}

/// Adds `engine_` to each name of an engine limit in the error message `text`, so that the message
/// names the broker's options.
fn prefix_engine_option_names(text: &str) -> String {
    let words = text.split(' ').map(|word| {
        let option = format!("engine_{word}");
        if option_index_of(&option).is_some() { option } else { word.to_owned() }
    });
    words.collect::<Vec<_>>().join(" ")
}
