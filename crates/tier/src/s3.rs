//! Configures the S3 client from a URL and from `AWS_*` variables.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{BackoffConfig, Certificate, ClientConfigKey, ClientOptions, RetryConfig};

use crate::download::Downloader;
use crate::location::{Bucket, OpenError, parse_endpoint};

const CA_BUNDLE_VARIABLE: &str = "AWS_CA_BUNDLE";
const CA_BUNDLE_BYTES_MAX: u64 = 16 << 20;

/// Builds the client. Also returns the secrets that it was given, so that error messages can hide
/// them.
pub(crate) fn build_client(
    bucket: &Bucket,
    variables: impl IntoIterator<Item = (String, String)>,
    max_retries: usize,
) -> Result<(Downloader, Vec<String>), OpenError> {
    let mut variables: Vec<_> = variables.into_iter().collect();
    // After sorting, AWS_REGION comes later and overrides AWS_DEFAULT_REGION.
    variables.sort();
    // Allow retries for a long time, because if one part of a multipart upload fails, the whole
    // segment must be uploaded again.
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries, retry_timeout: Duration::from_secs(120) };
    // The client's fixed timeout is disabled, because `Store` computes a timeout for each request
    // from the number of bytes to transfer.
    let mut options = ClientOptions::new()
        .with_timeout_disabled()
        .with_pool_idle_timeout(Duration::from_secs(15))
        .with_pool_max_idle_per_host(
            crate::store::READS_IN_FLIGHT_MAX + crate::store::WRITES_IN_FLIGHT_MAX,
        );
    let bundle =
        variables.iter().find(|(name, path)| name == CA_BUNDLE_VARIABLE && !path.trim().is_empty());
    if let Some((_, path)) = bundle {
        options = load_certificates(path.trim())?
            .into_iter()
            .fold(options, ClientOptions::with_root_certificate);
    }
    let mut builder = AmazonS3Builder::new().with_client_options(options).with_retry(retry);
    let mut secrets = Vec::new();
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        let key = name.to_ascii_lowercase().parse::<Key>();
        let value = value.trim();
        let Some(key) = key.ok().filter(|_| !value.is_empty()) else { continue };
        // If the URL requests an IAM role, skip static access keys, because the client would prefer
        // them to the role.
        if bucket.uses_iam_role
            && matches!(key, Key::AccessKeyId | Key::SecretAccessKey | Key::Token)
        {
            continue;
        }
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
    // Without access keys the client would query the instance metadata service for credentials.
    // That is allowed only if the URL requests a role.
    if !(bucket.uses_iam_role || (has(Key::AccessKeyId) && has(Key::SecretAccessKey))) {
        return Err(OpenError::NoCredentials);
    }
    let inherited =
        [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    let mut is_http = false;
    if let Some(url) = bucket.endpoint.clone().or(inherited) {
        let url = parse_endpoint(&url)?;
        is_http = url.starts_with("http:");
        builder = builder.with_allow_http(is_http).with_config(Key::S3Endpoint, url);
    }
    if let Some(region) = &bucket.region {
        builder = builder.with_region(region);
    }
    builder = builder.with_bucket_name(&bucket.name).with_disable_bulk_delete(true);
    let mut pooled = builder.clone().build();
    // Building the client fails on a system without CA certificates. A plain HTTP endpoint needs
    // none, so retry without loading them. The first attempt does load them, because a proxy or the
    // credential provider of an IAM role may use HTTPS.
    if pooled.is_err() && is_http {
        builder = builder.with_config(Key::Client(ClientConfigKey::NoSystemCertificates), "true");
        pooled = builder.clone().build();
    }
    let failed = |error| OpenError::Client(crate::backend::describe_error(&error, &secrets));
    let pooled = pooled.map_err(failed)?;
    let unpooled = builder
        .with_credentials(Arc::clone(pooled.credentials()))
        .with_config(Key::Client(ClientConfigKey::PoolMaxIdlePerHost), "0");
    Ok((Downloader::new(pooled, unpooled.build().map_err(failed)?), secrets))
}

fn load_certificates(path: &str) -> Result<Vec<Certificate>, OpenError> {
    let read = || -> Result<_, Box<dyn std::error::Error>> {
        let file = fs::metadata(path)?;
        if !file.is_file() || file.len() > CA_BUNDLE_BYTES_MAX {
            return Err("it is too long or not a regular file".into());
        }
        let found = Certificate::from_pem_bundle(&fs::read(path)?).unwrap_or_default();
        if found.is_empty() { Err("it has no valid certificate".into()) } else { Ok(found) }
    };
    read().map_err(|why| {
        OpenError::Client(format!(
            "cannot use {path:?}: {why}; set {CA_BUNDLE_VARIABLE} to a file of PEM certificates, or unset it"
        ))
    })
}
