//! Configures the S3 client from a URL and from `AWS_*` variables.

use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};

use crate::location::{Bucket, OpenError, endpoint};

/// The client, and the secrets that it was given.
pub(crate) fn client(
    bucket: &Bucket,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<(AmazonS3, Vec<String>), OpenError> {
    // The engine retries by itself. A request must fail soon enough for a poll to hear of it.
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: 2, retry_timeout: Duration::from_secs(5) };
    let options = ClientOptions::new()
        .with_timeout(Duration::from_secs(60))
        .with_pool_max_idle_per_host(crate::store::READS_MAX + crate::store::WRITES_MAX);
    let mut builder = AmazonS3Builder::new().with_client_options(options).with_retry(retry);
    let mut variables: Vec<_> = variables.into_iter().collect();
    // AWS_REGION then overrides AWS_DEFAULT_REGION.
    variables.sort();
    let mut secrets = Vec::new();
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        let (key, value) = (name.to_ascii_lowercase().parse::<Key>(), value.trim());
        let Some(key) = key.ok().filter(|_| !value.is_empty()) else { continue };
        if !value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            return Err(OpenError::Client(format!(
                "{name} has characters that a request cannot carry"
            )));
        }
        if ["KEY", "TOKEN", "PROXY"].iter().any(|word| name.contains(word))
            && !name.ends_with("_FILE")
        {
            secrets.push(value.to_owned());
        }
        builder = builder.with_config(key, value);
    }
    let has = |key| builder.get_config_value(&key).is_some();
    // Without keys the client would ask the instance metadata service.
    if !(bucket.uses_role || (has(Key::AccessKeyId) && has(Key::SecretAccessKey))) {
        return Err(OpenError::NoCredentials);
    }
    let inherited =
        [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    if let Some(url) = bucket.endpoint.clone().or(inherited) {
        let url = endpoint(&url)?;
        builder =
            builder.with_allow_http(url.starts_with("http:")).with_config(Key::S3Endpoint, url);
    }
    if let Some(region) = &bucket.region {
        builder = builder.with_region(region);
    }
    let built = builder.with_bucket_name(&bucket.name).with_disable_bulk_delete(true).build();
    let failed = |error| OpenError::Client(crate::backend::describe(&error, &secrets));
    Ok((built.map_err(failed)?, secrets))
}
