//! The entry point of the fuzz target `peer`.

use std::io::Cursor;

use corelog::internal::format::checksum::xxh3;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::admin_action::AdminAttemptOutcome;
use crate::codec::ViaCodec;
use crate::entry::{StartOffsets, Types, Vote, batch_of};
use crate::net::frame::{Connection, Reader};
use crate::net::peers::{PeerQuery, QueryResponse};
use crate::net::{IO_TIMEOUT, Reply, Request};
use crate::replicate::snapshot::{ResumeOffsets, SnapshotMessage};
use crate::serve::read_append_request;
use crate::store::Checkpoint;

/// Decodes `input` as the raw bytes of a connection, and as the body of every kind of message.
///
/// # Panics
/// If an accepted message changes when it is encoded and decoded again.
pub async fn receive(input: &[u8]) {
    let _ = reader(input).receive::<Request>(IO_TIMEOUT).await;
    // The unframed second copy of `input` serves as the batch bytes that follow an append request.
    let stream = [&encode_frame(input), input].concat();
    round_trip::<Request>(&stream).await;
    round_trip::<PeerQuery>(&stream).await;
    round_trip::<QueryResponse>(&stream).await;
    round_trip::<ViaCodec<AppendEntriesRequest<Types>>>(&stream).await;
    round_trip::<ViaCodec<AppendResult<Types>>>(&stream).await;
    round_trip::<ViaCodec<Vote>>(&stream).await;
    round_trip::<Checkpoint>(&stream).await;
    round_trip::<Option<StartOffsets>>(&stream).await;
    round_trip::<ResumeOffsets>(&stream).await;
    round_trip::<SnapshotMessage>(&stream).await;
    if let Some(Reply::Admin(AdminAttemptOutcome::Done(status))) = round_trip(&stream).await {
        assert!(status.to_string().lines().count() > status.members.len());
    }
    if let Ok(request) = read_append_request(&mut reader(&stream)).await {
        for batch in request.entries.iter().filter_map(batch_of) {
            let received = batch.body.as_ref().map(|body| body.len() as u32);
            assert_eq!(received, (!batch.lacks_payload).then_some(batch.len));
        }
    }
}

async fn round_trip<T: Serialize + DeserializeOwned>(stream: &[u8]) -> Option<T> {
    let encode = |message: &T| postcard::to_stdvec(message).expect("it can be sent");
    let sent = encode(&reader(stream).receive(IO_TIMEOUT).await.ok()?);
    let again = reader(&encode_frame(&sent)).receive(IO_TIMEOUT).await.expect("it can be received");
    assert_eq!(encode(&again), sent);
    Some(again)
}

fn encode_frame(body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_le_bytes()[..], &xxh3(body).to_le_bytes(), body].concat()
}

fn reader(stream: &[u8]) -> Reader {
    Connection::new(Box::new(Cursor::new(stream.to_vec()))).reader
}
