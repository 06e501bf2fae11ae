//! The disk and wire encodings of openraft's types. They are defined here so that a new version of
//! openraft cannot change them.
//!
//! postcard is positional: fields and variants must keep their order, and new variants go last. Use
//! this module with `#[serde(with = "crate::codec")]` or through [`ViaCodec`]. `crates/README.md`
//! lists the encodings.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{EntryPayload, Membership};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entry::{Addresses, Command, Entry, LeaderId, LogId, SnapshotMeta, Types, Vote};

/// A type that is serialised by converting it to another type, `Form`.
pub(crate) trait Codec {
    type Form: Serialize + DeserializeOwned;

    fn to_form(&self) -> Self::Form;

    fn from_form(form: Self::Form) -> Self;
}

/// A wrapper that makes serde encode a value through its `Codec`.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct ViaCodec<T: Codec>(#[serde(with = "self")] pub(crate) T);

pub(crate) fn serialize<T: Codec, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.to_form().serialize(to)
}

pub(crate) fn deserialize<'de, T: Codec, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::Form::deserialize(from).map(T::from_form)
}

/// Decodes `bytes`. Their checksum has been verified, so a failure indicates a newer release and
/// not corruption.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|_| newer_release_error(what))
}

pub(crate) fn newer_release_error(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        format!("{what} is from a newer release; upgrade this node"),
    )
}

/// Implements [`Codec`] for each listed type, given its conversions to and from its serialised
/// form.
macro_rules! codecs {
    ($(for<$($param:ident),*> $type:ty as $form:ty { $value:pat => $to:expr; $coded:pat => $from:expr; })*) => {$(
        impl<$($param: Codec),*> Codec for $type {
            type Form = $form;

            fn to_form(&self) -> $form {
                let $value = self;
                $to
            }

            fn from_form($coded: $form) -> Self {
                $from
            }
        }
    )*};
}

type MaybeLogId = ViaCodec<Option<LogId>>;
type Members = Membership<u64, Addresses>;

#[derive(Serialize, Deserialize)]
pub(crate) enum EncodedEntryPayload {
    Blank,
    Command(Command),
    Members(ViaCodec<Members>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendRejection {
    Conflict(ViaCodec<LogId>),
    HigherVote(ViaCodec<Vote>),
}

/// The serialised reason for rejecting a leadership transfer. Each variant holds the expected
/// value, then the actual one.
#[derive(Serialize, Deserialize)]
pub(crate) enum LeaderTransferRejection {
    Vote(ViaCodec<Vote>, ViaCodec<Vote>),
    Log(MaybeLogId, MaybeLogId),
}

codecs! {
    for<> () as () { () => (); () => (); }
    for<T> Option<T> as Option<T::Form> {
        it => it.as_ref().map(T::to_form);
        form => form.map(T::from_form);
    }
    for<T, E> Result<T, E> as Result<T::Form, E::Form> {
        it => it.as_ref().map(T::to_form).map_err(E::to_form);
        form => form.map(T::from_form).map_err(E::from_form);
    }
    for<> LogId as (u64, u64, u64) {
        it => (it.leader_id.term, it.leader_id.node_id, it.index);
        (term, node_id, index) => LogId::new(LeaderId { term, node_id }, index);
    }
    for<> Vote as (u64, u64, bool) {
        it => (it.leader_id.term, it.leader_id.node_id, it.committed);
        (term, node_id, committed) => Vote { leader_id: LeaderId { term, node_id }, committed };
    }
    for<> Members as (Vec<BTreeSet<u64>>, BTreeMap<u64, Addresses>) {
        it => (it.get_joint_config().clone(), it.nodes().map(|(id, at)| (*id, at.clone())).collect());
        // The only membership that openraft rejects here is the empty one of a new node.
        (voters, nodes) => Membership::new(voters, nodes).unwrap_or_default();
    }
    // The string field is reserved, and always empty.
    for<> SnapshotMeta as (MaybeLogId, MaybeLogId, ViaCodec<Members>, String) {
        SnapshotMeta { last_log_id: last, last_membership: it } =>
            (ViaCodec(*last), ViaCodec(*it.log_id()), ViaCodec(it.membership().clone()), String::new());
        (ViaCodec(last_log_id), ViaCodec(changed), ViaCodec(members), _) =>
            SnapshotMeta { last_log_id, last_membership: StoredMembershipOf::<Types>::new(changed, members) };
    }
    for<> Entry as (ViaCodec<LogId>, EncodedEntryPayload) {
        it => (ViaCodec(it.log_id), match it.payload.clone() {
            EntryPayload::Blank => EncodedEntryPayload::Blank,
            EntryPayload::Normal(command) => EncodedEntryPayload::Command(command),
            EntryPayload::Membership(members) => EncodedEntryPayload::Members(ViaCodec(members)),
        });
        (ViaCodec(log_id), payload) => Entry { log_id, payload: match payload {
            EncodedEntryPayload::Blank => EntryPayload::Blank,
            EncodedEntryPayload::Command(command) => EntryPayload::Normal(command),
            EncodedEntryPayload::Members(members) => EntryPayload::Membership(members.0),
        }};
    }
    for<> AppendEntriesRequest<Types> as (ViaCodec<Vote>, MaybeLogId, Vec<<Entry as Codec>::Form>, MaybeLogId) {
        it => {
            let entries = it.entries.iter().map(Entry::to_form).collect();
            (ViaCodec(it.vote), ViaCodec(it.prev_log_id), entries, ViaCodec(it.leader_commit))
        };
        (ViaCodec(vote), ViaCodec(prev_log_id), entries, ViaCodec(leader_commit)) => {
            let entries = entries.into_iter().map(Entry::from_form).collect();
            AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }
        };
    }
    for<> AppendError<Types> as AppendRejection {
        it => match *it {
            Self::Conflict { log_id, hint: _ } => AppendRejection::Conflict(ViaCodec(log_id)),
            Self::HigherVote(vote) => AppendRejection::HigherVote(ViaCodec(vote)),
        };
        form => match form {
            AppendRejection::Conflict(ViaCodec(log_id)) => Self::Conflict { log_id, hint: None },
            AppendRejection::HigherVote(ViaCodec(vote)) => Self::HigherVote(vote),
        };
    }
    // The encoding omits which leader authorised a leadership transfer. The receiving voter fills
    // in the leader that it follows.
    for<> VoteRequest<Types> as (ViaCodec<Vote>, MaybeLogId, bool) {
        it => (ViaCodec(it.vote), ViaCodec(it.last_log_id), it.leadership_transfer_from.is_some());
        (ViaCodec(vote), ViaCodec(last_log_id), is_transfer) =>
            VoteRequest { vote, last_log_id, leadership_transfer_from: is_transfer.then_some(vote) };
    }
    for<> VoteResponse<Types> as (ViaCodec<Vote>, bool, MaybeLogId) {
        it => (ViaCodec(it.vote), it.vote_granted, ViaCodec(it.last_log_id));
        (vote, is_granted, last) => VoteResponse::new(vote.0, last.0, is_granted);
    }
    for<> TransferLeaderRequest<Types> as (ViaCodec<Vote>, u64, MaybeLogId) {
        it => (ViaCodec(*it.from_leader()), *it.to_node_id(), ViaCodec(it.last_log_id().copied()));
        (from, to, last) => TransferLeaderRequest::new(from.0, to, last.0);
    }
    for<> TransferLeaderError<Types> as LeaderTransferRejection {
        it => match *it {
            Self::VoteChanged { expected, actual } => LeaderTransferRejection::Vote(ViaCodec(expected), ViaCodec(actual)),
            Self::LogNotFlushed { expected, actual } => LeaderTransferRejection::Log(ViaCodec(expected), ViaCodec(actual)),
        };
        form => match form {
            LeaderTransferRejection::Vote(ViaCodec(expected), ViaCodec(actual)) => Self::VoteChanged { expected, actual },
            LeaderTransferRejection::Log(ViaCodec(expected), ViaCodec(actual)) => Self::LogNotFlushed { expected, actual },
        };
    }
}
