//! Creates topics with given ids, for harnesses that address partitions by id.

use corelog::error::ChangeError;
use corelog::{Client, TopicConfig};

/// Creates topic `topic` and its stream, unless they exist: a killed run may already have created
/// them. Ids are assigned from 0, so the caller must create lower ids first.
///
/// # Errors
/// The engine's error if a creation fails.
pub fn create_topic(
    client: &Client,
    stream: u32,
    topic: u32,
    config: TopicConfig,
) -> Result<(), ChangeError> {
    let catalog = client.catalog();
    if catalog.stream(stream).is_none() {
        catalog.create_stream(&format!("stream {stream}")).wait()?;
    }
    if catalog.topic(stream, topic).is_none() {
        let name = format!("topic {topic}");
        let ids = catalog.create_topic(stream, &name, config).wait()?;
        assert_eq!(ids, (stream, topic), "topics must be created in the order of their ids");
    }
    Ok(())
}
