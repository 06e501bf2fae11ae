//! Client requests that address streams and topics by numeric id, because their names may change
//! when the catalog is rebuilt.

use corelog_format::{BatchBuilder, HeaderValue, Message, OptionsBuilder, UnverifiedBatch};

use crate::client::{Client, encode_name, join};

/// Identifies a partition by its topic, numbered across all streams, and its partition number.
pub(crate) type TopicPartition = (u32, u32);

pub(crate) const TOPICS_PER_STREAM: u32 = 4096;

const ENCODED_CONSUMER: [u8; 7] = [1, 1, 4, 1, 0, 0, 0];

fn encode_numeric_id(id: u32) -> Vec<u8> {
    join([&[1, 4], &id.to_le_bytes()])
}

fn encode_topic_path(topic: u32) -> Vec<u8> {
    join([
        &encode_numeric_id(topic / TOPICS_PER_STREAM),
        &encode_numeric_id(topic % TOPICS_PER_STREAM),
    ])
}

fn encode_consumer_and_partition((topic, partition): TopicPartition) -> Vec<u8> {
    join([&ENCODED_CONSUMER, &encode_topic_path(topic), &[1], &partition.to_le_bytes()])
}

impl Client {
    pub(crate) fn create_stream(&mut self) {
        self.execute(128, &encode_name("shop")).expect_ok();
    }

    pub(crate) fn create_topic(&mut self, topic: &str, partitions: u32) {
        let mut options = OptionsBuilder::new();
        for (key, value) in [("segment_size", "1MiB"), ("durability", "persisted")] {
            options.push(key, HeaderValue::String(value)).unwrap();
        }
        let body = join([
            &encode_numeric_id(0),
            &partitions.to_le_bytes(),
            &encode_name(topic),
            options.block().bytes(),
        ]);
        self.execute(132, &body).expect_ok();
    }

    pub(crate) fn delete_topic(&mut self, topic: u32) {
        self.execute(134, &encode_topic_path(topic)).expect_ok();
    }

    /// Creates a user, logs in as that user and returns a new token.
    pub(crate) fn create_user_and_token(mut self, user: &str) -> String {
        self.execute(141, &join([&encode_name(user), &encode_name("a-secret"), &[1, 0]]))
            .expect_ok();
        assert_eq!(self.execute(3, &[]).status(), 0);
        assert!(self.logs_in_successfully(&[user, "a-secret"]));
        self.create_token()
    }

    pub(crate) fn create_token(&mut self) -> String {
        let reply = self.execute(146, &join([&encode_name("token"), &[0; 8]]));
        String::from_utf8(reply.expect_ok()[1..].to_vec()).unwrap()
    }

    /// Logs in with a name and a password, or with a token. Returns whether the login succeeded.
    pub(crate) fn logs_in_successfully(&mut self, secret: &[&str]) -> bool {
        let reply = self.log_in_with("1.0", secret);
        reply.frame_kind() == 8 && reply.status() == 0 && reply.body_error_code() == 0
    }

    /// Returns the message's offset, or the error status.
    pub(crate) fn send_and_get_offset(
        &mut self,
        (topic, partition): TopicPartition,
        payload: &str,
    ) -> Result<u64, u32> {
        let mut batch = BatchBuilder::new();
        batch.push(Message::new(payload.as_bytes())).unwrap();
        let to =
            join([&encode_topic_path(topic), &[2, 4], &partition.to_le_bytes(), &[1, 0, 0, 0]]);
        let body = join([&(to.len() as u32).to_le_bytes(), &to, &batch.finish().unwrap()]);
        let reply = self.execute(160, &body);
        match reply.status() {
            0 => Ok(u64::from_le_bytes(reply.body[16..24].try_into().unwrap())),
            status => Err(status),
        }
    }

    /// Returns batches with their offsets, or the error status.
    pub(crate) fn poll_batches_with_offsets(
        &mut self,
        log: TopicPartition,
        from: u64,
    ) -> Result<Vec<(u64, Vec<u8>)>, u32> {
        let body = join([
            &encode_consumer_and_partition(log),
            &[1],
            &from.to_le_bytes(),
            &[100, 0, 0, 0, 0],
        ]);
        let reply = self.query(100, &body);
        if reply.status() != 0 {
            return Err(reply.status());
        }
        let mut batches = Vec::new();
        let mut rest = &reply.body[16..];
        while !rest.is_empty() {
            let (batch, after) = UnverifiedBatch::split_first(rest).unwrap();
            batches.push((batch.header().base_offset, rest[..rest.len() - after.len()].to_vec()));
            rest = after;
        }
        Ok(batches)
    }

    pub(crate) fn store_offset(&mut self, log: TopicPartition, offset: u64) {
        self.execute(
            161,
            &join([&encode_consumer_and_partition(log), &offset.to_le_bytes(), &[1]]),
        )
        .expect_ok();
    }

    pub(crate) fn stored_offset(&mut self, log: TopicPartition) -> Option<u64> {
        let body = self.query(120, &encode_consumer_and_partition(log)).body;
        Some(u64::from_le_bytes(body.get(12..)?.try_into().unwrap()))
    }
}
