//! Arguments of `bucket`.

use clap::Args;

/// List the partitions in a bucket of tiered storage, and check their objects. Nothing is written.
///
/// Without --verify, only the catalog, the manifests and the lengths of the objects are checked. S3
/// keys come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
///
/// Example: corelog-dump bucket --verify 's3://logs/node-1?region=eu-west-1'
#[derive(Debug, Args)]
pub(crate) struct BucketArgs {
    /// The broker's --tier: s3://BUCKET/PREFIX, or a directory.
    #[arg(value_name = "URL")]
    pub(crate) url: String,
    /// Download every segment and index, and verify their checksums and batches.
    #[arg(long)]
    pub(crate) verify: bool,
    /// Also list every segment, with its key.
    #[arg(long)]
    pub(crate) segments: bool,
    /// Check only the partition with this incarnation.
    #[arg(long, value_name = "N")]
    pub(crate) incarnation: Option<u64>,
    /// Print one JSON document instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}
