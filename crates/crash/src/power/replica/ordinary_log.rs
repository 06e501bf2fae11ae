//! Writes and reads the ordinary log that takes the replica's place in every third script.

use corelog::{Ack, Message, Result, Topic};

use super::script::{LogState, ORDINARY_BATCH_MESSAGES, PAYLOAD_BYTES};

pub(super) fn append(topic: &Topic, id: u128, ack: Ack) -> Result<()> {
    let count = ORDINARY_BATCH_MESSAGES as usize;
    let payload = vec![id as u8; if ack == Ack::Durable { 100 } else { PAYLOAD_BYTES / count }];
    let messages = (0..count).map(|_| Message::new(&payload).id(id));
    topic.with_ack(ack).append_all(messages).wait().map(drop)
}

/// Reads the whole log. The engine verifies each message's checksum.
pub(super) fn read(topic: &Topic) -> Result<LogState> {
    let offsets = topic.offsets().wait()?;
    let ids = topic.read(..).map(|record| Ok(record?.id())).collect::<Result<_>>()?;
    Ok(LogState { start: offsets.start, ids, durable: offsets.end })
}
