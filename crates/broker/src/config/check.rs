//! Validates the configuration without binding a port, locking the data directory or writing a
//! file.

use std::io::ErrorKind;

use corelog::Ack;
use corelog::internal::format::{JOURNAL_BYTES_MAX, JOURNAL_BYTES_MIN};
use corelog::internal::usable_cpus;

use super::options::option_index_of;
use super::{ConfigError, Settings};

/// The engine's limit on the number of shards.
const SHARDS_MAX: usize = 1024;

impl Settings {
    /// Checks the options' ranges and their conflicts, without changing anything. Startup can still
    /// fail on an address or a data directory that is in use.
    ///
    /// # Errors
    /// [`ConfigError::Invalid`], which names every option that is involved.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.validate_options().map_err(ConfigError::Invalid)
    }

    fn validate_options(&self) -> Result<(), String> {
        let config = &self.broker;
        config.clients.validate().map_err(|(name, why)| format!("{name}: {why}"))?;
        config.engine.validate().map_err(|error| prefix_engine_option_names(&error.to_string()))?;
        if let Some(shards) = config.shards.filter(|shards| !(1..=SHARDS_MAX).contains(shards)) {
            return Err(format!(
                "shards = {shards} is not allowed: choose a value from 1 to {SHARDS_MAX}"
            ));
        }
        let sizes = JOURNAL_BYTES_MIN..=JOURNAL_BYTES_MAX;
        if let Some(bytes) = config.journal_bytes.filter(|size| !sizes.contains(&(*size as u64))) {
            return Err(format!(
                "journal_bytes = {bytes} is not allowed: choose a size from 256KiB to 4GiB"
            ));
        }
        if let Some(bytes) = config.memory_limit.filter(|bytes| *bytes < 32 << 20) {
            return Err(format!("memory_limit must be at least 32MiB, got {bytes} bytes"));
        }
        if config.sync_interval.is_some_and(|interval| interval.as_millis() < 10) {
            return Err("sync_interval must be at least 10ms, or off; to sync every send, leave acknowledge at durable".to_owned());
        }
        if config.acknowledge != Ack::Durable && config.cluster.listen.is_some() {
            return Err("acknowledge must be durable with cluster_listen, because a cluster acknowledges only durable sends".to_owned());
        }
        if config.scrub_bytes_per_second.is_some_and(|limit| limit < 64 << 10) {
            return Err("scrub_bytes_per_second must be at least 64KiB; to stop scrubbing, set scrub_every to off".to_owned());
        }
        let absolute = |path| std::path::absolute(path).ok();
        let tier = config.tier.location.as_ref().and_then(|tier| absolute(tier.directory()?));
        if tier.zip(absolute(&config.data)).is_some_and(|(tier, data)| tier.starts_with(data)) {
            return Err("tier is inside the data directory: choose one outside it".to_owned());
        }
        if let Some(bytes) =
            config.tier.cache_bytes.filter(|size| !(1 << 20..=1 << 40).contains(size))
        {
            return Err(format!(
                "tier_cache_bytes = {bytes} is not allowed: choose a size from 1MiB to 1TiB"
            ));
        }
        if usable_cpus(config.cpus.as_deref()).is_ok_and(|usable| usable.is_empty()) {
            return Err("cpus: this process may use none of them; choose CPUs that are online and in its cpuset".to_owned());
        }
        // Skip these checks for `backup`, `tier take-over` and `tier hand-over`. They serve no
        // clients, and the user who runs them may have no access to the TLS key.
        if self.backup.is_none() && self.take_over.is_none() && !self.hand_over {
            config.load_certificate().map_err(|error| error.to_string())?;
            config.tier.open().map_err(|error| format!("tier: {error}"))?;
            crate::cluster::validate_and_load_credentials(config)
                .map_err(|error| error.to_string())?;
        }
        let listen = config.listen;
        if let Some(metrics) = config.metrics
            && listen.port() != 0
            && listen.port() == metrics.port()
            && listen.is_ipv4() == metrics.is_ipv4()
            && (listen == metrics || listen.ip().is_unspecified() || metrics.ip().is_unspecified())
        {
            return Err(format!("listen ({listen}) and metrics ({metrics}) need different ports"));
        }
        if self.runs_server || self.print {
            config.check_encryption().map_err(|error| error.to_string())?;
        }
        match config.data.read_dir() {
            Err(error) if error.kind() == ErrorKind::NotADirectory => {
                Err(format!("data: cannot use {}: {error}", config.data.display()))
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
