//! The disk and wire encodings of openraft's types. They are defined here so that a new version of
//! openraft cannot change them.
//!
//! postcard is positional: fields and variants must keep their order, and new variants go last. Use
//! this module with `#[serde(with = "crate::codec")]` or through [`Coded`]. `crates/README.md`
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
pub(crate) struct Coded<T: Codec>(#[serde(with = "self")] pub(crate) T);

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

/// Serde functions for an optional last field of a message. Older releases neither send the field
/// nor read it.
pub(crate) mod optional_last_field {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<T: Serialize, S: Serializer>(
        value: &Option<T>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        match value {
            Some(value) => value.serialize(to),
            None => to.serialize_unit(),
        }
    }

    pub(crate) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<T>, D::Error> {
        Ok(T::deserialize(from).ok())
    }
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

type MaybeLogId = Coded<Option<LogId>>;
type Members = Membership<u64, Addresses>;

#[derive(Serialize, Deserialize)]
pub(crate) enum Payload {
    Blank,
    Command(Command),
    Members(Coded<Members>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendRejection {
    Conflict(Coded<LogId>),
    HigherVote(Coded<Vote>),
}

/// The serialised reason for rejecting a leadership transfer. Each variant holds the expected
/// value, then the actual one.
#[derive(Serialize, Deserialize)]
pub(crate) enum TransferRejection {
    Vote(Coded<Vote>, Coded<Vote>),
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
    for<> SnapshotMeta as (MaybeLogId, MaybeLogId, Coded<Members>, String) {
        SnapshotMeta { last_log_id: last, last_membership: it } =>
            (Coded(*last), Coded(*it.log_id()), Coded(it.membership().clone()), String::new());
        (Coded(last_log_id), Coded(changed), Coded(members), _) =>
            SnapshotMeta { last_log_id, last_membership: StoredMembershipOf::<Types>::new(changed, members) };
    }
    for<> Entry as (Coded<LogId>, Payload) {
        it => (Coded(it.log_id), match it.payload.clone() {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(command) => Payload::Command(command),
            EntryPayload::Membership(members) => Payload::Members(Coded(members)),
        });
        (Coded(log_id), payload) => Entry { log_id, payload: match payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Command(command) => EntryPayload::Normal(command),
            Payload::Members(members) => EntryPayload::Membership(members.0),
        }};
    }
    for<> AppendEntriesRequest<Types> as (Coded<Vote>, MaybeLogId, Vec<<Entry as Codec>::Form>, MaybeLogId) {
        it => {
            let entries = it.entries.iter().map(Entry::to_form).collect();
            (Coded(it.vote), Coded(it.prev_log_id), entries, Coded(it.leader_commit))
        };
        (Coded(vote), Coded(prev_log_id), entries, Coded(leader_commit)) => {
            let entries = entries.into_iter().map(Entry::from_form).collect();
            AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }
        };
    }
    for<> AppendError<Types> as AppendRejection {
        it => match *it {
            Self::Conflict { log_id, hint: _ } => AppendRejection::Conflict(Coded(log_id)),
            Self::HigherVote(vote) => AppendRejection::HigherVote(Coded(vote)),
        };
        form => match form {
            AppendRejection::Conflict(Coded(log_id)) => Self::Conflict { log_id, hint: None },
            AppendRejection::HigherVote(Coded(vote)) => Self::HigherVote(vote),
        };
    }
    // The encoding omits which leader authorised a leadership transfer. The receiving voter fills
    // in the leader that it follows.
    for<> VoteRequest<Types> as (Coded<Vote>, MaybeLogId, bool) {
        it => (Coded(it.vote), Coded(it.last_log_id), it.leadership_transfer_from.is_some());
        (Coded(vote), Coded(last_log_id), is_transfer) =>
            VoteRequest { vote, last_log_id, leadership_transfer_from: is_transfer.then_some(vote) };
    }
    for<> VoteResponse<Types> as (Coded<Vote>, bool, MaybeLogId) {
        it => (Coded(it.vote), it.vote_granted, Coded(it.last_log_id));
        (vote, is_granted, last) => VoteResponse::new(vote.0, last.0, is_granted);
    }
    for<> TransferLeaderRequest<Types> as (Coded<Vote>, u64, MaybeLogId) {
        it => (Coded(*it.from_leader()), *it.to_node_id(), Coded(it.last_log_id().copied()));
        (from, to, last) => TransferLeaderRequest::new(from.0, to, last.0);
    }
    for<> TransferLeaderError<Types> as TransferRejection {
        it => match *it {
            Self::VoteChanged { expected, actual } => TransferRejection::Vote(Coded(expected), Coded(actual)),
            Self::LogNotFlushed { expected, actual } => TransferRejection::Log(Coded(expected), Coded(actual)),
        };
        form => match form {
            TransferRejection::Vote(Coded(expected), Coded(actual)) => Self::VoteChanged { expected, actual },
            TransferRejection::Log(Coded(expected), Coded(actual)) => Self::LogNotFlushed { expected, actual },
        };
    }
}
