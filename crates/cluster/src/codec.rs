//! The stored and sent forms of openraft's types, so that a new version of it changes no byte.
//!
//! postcard is positional: fields and variants keep their order, and new variants go last. Use this module
//! with `#[serde(with = "crate::codec")]` or through [`Coded`]. `docs/format.md` lists the forms.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, TransferLeaderError, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{EntryPayload, Membership};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::entry::{Addresses, Command, Entry, LeaderId, LogId, Meta, Types, Vote};

/// A type that is encoded as another.
pub(crate) trait Codec {
    type Form: Serialize + DeserializeOwned;

    fn to_form(&self) -> Self::Form;

    fn from_form(form: Self::Form) -> Self;
}

/// A value that serde encodes as its form.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Coded<T: Codec>(#[serde(with = "self")] pub(crate) T);

pub(crate) fn serialize<T: Codec, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.to_form().serialize(to)
}

pub(crate) fn deserialize<'de, T: Codec, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::Form::deserialize(from).map(T::from_form)
}

/// Decodes `bytes` whose checksum was verified, so a failure is no sign of damage.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|_| newer(what))
}

pub(crate) fn newer(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        format!("{what} is from a newer release; upgrade this node"),
    )
}

/// An optional last field of a message. Older releases neither send it nor read it.
pub(crate) mod trailing {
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

impl Codec for () {
    type Form = ();

    fn to_form(&self) {}

    fn from_form((): ()) {}
}

impl<T: Codec> Codec for Option<T> {
    type Form = Option<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form)
    }

    fn from_form(form: Self::Form) -> Self {
        form.map(T::from_form)
    }
}

impl<T: Codec, E: Codec> Codec for Result<T, E> {
    type Form = Result<T::Form, E::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form).map_err(E::to_form)
    }

    fn from_form(form: Self::Form) -> Self {
        form.map(T::from_form).map_err(E::from_form)
    }
}

type MaybeLogId = Coded<Option<LogId>>;

impl Codec for LogId {
    type Form = (u64, u64, u64);

    fn to_form(&self) -> Self::Form {
        (self.leader_id.term, self.leader_id.node_id, self.index)
    }

    fn from_form((term, node_id, index): Self::Form) -> Self {
        LogId::new(LeaderId { term, node_id }, index)
    }
}

impl Codec for Vote {
    type Form = (u64, u64, bool);

    fn to_form(&self) -> Self::Form {
        (self.leader_id.term, self.leader_id.node_id, self.committed)
    }

    fn from_form((term, node_id, committed): Self::Form) -> Self {
        Vote { leader_id: LeaderId { term, node_id }, committed }
    }
}

type Members = Membership<u64, Addresses>;

impl Codec for Members {
    type Form = (Vec<BTreeSet<u64>>, BTreeMap<u64, Addresses>);

    fn to_form(&self) -> Self::Form {
        (
            self.get_joint_config().clone(),
            self.nodes().map(|(id, node)| (*id, node.clone())).collect(),
        )
    }

    fn from_form((voters, nodes): Self::Form) -> Self {
        // Only the empty membership of a new node is refused.
        Membership::new(voters, nodes).unwrap_or_default()
    }
}

impl Codec for Meta {
    /// The string is reserved, and empty.
    type Form = (MaybeLogId, MaybeLogId, Coded<Members>, String);

    fn to_form(&self) -> Self::Form {
        let members = &self.last_membership;
        (
            Coded(self.last_log_id),
            Coded(*members.log_id()),
            Coded(members.membership().clone()),
            String::new(),
        )
    }

    fn from_form((last, changed, members, _): Self::Form) -> Self {
        Meta {
            last_log_id: last.0,
            last_membership: StoredMembershipOf::<Types>::new(changed.0, members.0),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Payload {
    Blank,
    Command(Command),
    Members(Coded<Members>),
}

impl Codec for Entry {
    type Form = (Coded<LogId>, Payload);

    fn to_form(&self) -> Self::Form {
        let payload = match self.payload.clone() {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(command) => Payload::Command(command),
            EntryPayload::Membership(members) => Payload::Members(Coded(members)),
        };
        (Coded(self.log_id), payload)
    }

    fn from_form((Coded(log_id), payload): Self::Form) -> Self {
        let payload = match payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Command(command) => EntryPayload::Normal(command),
            Payload::Members(members) => EntryPayload::Membership(members.0),
        };
        Entry { log_id, payload }
    }
}

impl Codec for AppendEntriesRequest<Types> {
    type Form = (Coded<Vote>, MaybeLogId, Vec<<Entry as Codec>::Form>, MaybeLogId);

    fn to_form(&self) -> Self::Form {
        let entries = self.entries.iter().map(Entry::to_form).collect();
        (Coded(self.vote), Coded(self.prev_log_id), entries, Coded(self.leader_commit))
    }

    fn from_form(
        (Coded(vote), Coded(prev_log_id), entries, Coded(leader_commit)): Self::Form,
    ) -> Self {
        let entries = entries.into_iter().map(Entry::from_form).collect();
        AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendRejection {
    Conflict(Coded<LogId>),
    HigherVote(Coded<Vote>),
}

impl Codec for StreamAppendError<Types> {
    type Form = AppendRejection;

    fn to_form(&self) -> Self::Form {
        match *self {
            Self::Conflict(at) => AppendRejection::Conflict(Coded(at)),
            Self::HigherVote(vote) => AppendRejection::HigherVote(Coded(vote)),
        }
    }

    fn from_form(form: Self::Form) -> Self {
        match form {
            AppendRejection::Conflict(at) => Self::Conflict(at.0),
            AppendRejection::HigherVote(vote) => Self::HigherVote(vote.0),
        }
    }
}

impl Codec for VoteRequest<Types> {
    type Form = (Coded<Vote>, MaybeLogId, bool);

    fn to_form(&self) -> Self::Form {
        (Coded(self.vote), Coded(self.last_log_id), self.leadership_transfer)
    }

    fn from_form((Coded(vote), Coded(last_log_id), leadership_transfer): Self::Form) -> Self {
        VoteRequest { vote, last_log_id, leadership_transfer }
    }
}

impl Codec for VoteResponse<Types> {
    type Form = (Coded<Vote>, bool, MaybeLogId);

    fn to_form(&self) -> Self::Form {
        (Coded(self.vote), self.vote_granted, Coded(self.last_log_id))
    }

    fn from_form((Coded(vote), vote_granted, Coded(last_log_id)): Self::Form) -> Self {
        VoteResponse { vote, vote_granted, last_log_id }
    }
}

impl Codec for TransferLeaderRequest<Types> {
    type Form = (Coded<Vote>, u64, MaybeLogId);

    fn to_form(&self) -> Self::Form {
        (Coded(*self.from_leader()), *self.to_node_id(), Coded(self.last_log_id().copied()))
    }

    fn from_form((from, to, last): Self::Form) -> Self {
        TransferLeaderRequest::new(from.0, to, last.0)
    }
}

/// Each has the expected value, then the actual one.
#[derive(Serialize, Deserialize)]
pub(crate) enum TransferRejection {
    Vote(Coded<Vote>, Coded<Vote>),
    Log(MaybeLogId, MaybeLogId),
}

impl Codec for TransferLeaderError<Types> {
    type Form = TransferRejection;

    fn to_form(&self) -> Self::Form {
        match *self {
            Self::VoteChanged { expected, actual } => {
                TransferRejection::Vote(Coded(expected), Coded(actual))
            }
            Self::LogNotFlushed { expected, actual } => {
                TransferRejection::Log(Coded(expected), Coded(actual))
            }
        }
    }

    fn from_form(form: Self::Form) -> Self {
        match form {
            TransferRejection::Vote(Coded(expected), Coded(actual)) => {
                Self::VoteChanged { expected, actual }
            }
            TransferRejection::Log(Coded(expected), Coded(actual)) => {
                Self::LogNotFlushed { expected, actual }
            }
        }
    }
}
