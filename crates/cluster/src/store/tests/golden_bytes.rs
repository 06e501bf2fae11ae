//! Golden tests of the disk and wire encoding of every variant. Lines may only be added to
//! `bytes.txt`, because released versions depend on each line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use corelog::PartitionId;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::StoredMembershipOf;
use openraft::{EntryPayload, Membership};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::harness::log_id;
use crate::admin_action::AdminAttemptOutcome;
use crate::codec::ViaCodec;
use crate::entry::{
    Batch, Command, Consumer, Entry, PartitionIncarnation, PartitionLogEnd, SnapshotMeta, Types,
    Vote,
};
use crate::net::peers::{
    ApplyProgressReport, NodeReport, NodeReportDetails, PeerQuery, QueryResponse, StoredOffsetRange,
};
use crate::net::{FeatureLevelInfo, RaftCall, Reply, Request};
use crate::replicate::snapshot::{ResumeOffsets, SnapshotMessage};
use crate::store::Checkpoint;
use crate::store::identity::Identity;
use crate::store::state::HardState;
use crate::store::wal::WalRecord;
use crate::{Action, Addresses, Member, Role, Status};

const SAMPLE_LOG_END: PartitionLogEnd = PartitionLogEnd { offset: 310, timestamp: 1 << 50 };
const SAMPLE_GROUP: Consumer = Consumer::Group(9);

#[derive(Default)]
struct GoldenHexLines(String);

impl GoldenHexLines {
    fn add<T: Serialize + DeserializeOwned>(
        &mut self,
        name: &str,
        all: impl IntoIterator<Item = T>,
    ) {
        for (number, value) in all.into_iter().enumerate() {
            let bytes = postcard::to_stdvec(&value).unwrap();
            let decoded: T = postcard::from_bytes(&bytes).unwrap();
            assert_eq!(postcard::to_stdvec(&decoded).unwrap(), bytes, "{name} {number}");
            write!(self.0, "{name} {number} ").unwrap();
            bytes.iter().for_each(|byte| write!(self.0, "{byte:02x}").unwrap());
            self.0.push('\n');
        }
    }
}

fn sample_partition() -> PartitionIncarnation {
    PartitionIncarnation::new(PartitionId::new(2, 3, 4), 500)
}

fn sample_addresses() -> Addresses {
    Addresses { peer: "p:1".to_owned(), client: "c:2".to_owned() }
}

fn sample_membership() -> Membership<u64, Addresses> {
    let nodes = BTreeMap::from([11, 12, 13].map(|id| (id, sample_addresses())));
    Membership::new(vec![BTreeSet::from([11]), BTreeSet::from([11, 12])], nodes).unwrap()
}

fn sample_entries() -> Vec<Entry> {
    let batch = Batch {
        partition: sample_partition(),
        base: 300,
        end: SAMPLE_LOG_END,
        len: 999,
        checksum: 77,
        lacks_payload: false,
        body: None,
    };
    let commands = [
        Command::Batch(batch.clone()),
        Command::Batch(Batch { lacks_payload: true, ..batch }),
        Command::Dropped,
        Command::Catalog("rows".into()),
        Command::Offsets(vec![
            (sample_partition(), SAMPLE_GROUP, Some(8)),
            (sample_partition(), SAMPLE_GROUP, None),
        ]),
        Command::Trim(sample_partition(), 200),
        Command::Record(6, "users".into()),
    ];
    let payloads = [EntryPayload::Blank, EntryPayload::Membership(sample_membership())].into_iter();
    let payloads = payloads.chain(commands.map(EntryPayload::Normal));
    payloads.map(|payload| Entry { log_id: log_id(7, 400), payload }).collect()
}

fn add_stored_types(lines: &mut GoldenHexLines) {
    let hard_state = HardState {
        id: 11,
        cluster: Some(1 << 100),
        vote: Some(Vote::new(7, 12)),
        staging_until: Some(5),
        staged: vec![(sample_partition(), 6)],
        is_suspect: false,
    };
    lines.add(
        "record",
        [
            WalRecord::HardState(HardState::default()),
            WalRecord::HardState(hard_state),
            WalRecord::Truncate(401),
        ],
    );
    lines.add(
        "entry",
        sample_entries().into_iter().map(|entry| WalRecord::Entry {
            entry,
            inline_at: Some(3),
            flushed: 399,
        }),
    );
    let last_membership =
        StoredMembershipOf::<Types>::new(Some(log_id(6, 20)), sample_membership());
    let metas = [
        SnapshotMeta { last_log_id: Some(log_id(7, 400)), last_membership },
        SnapshotMeta::default(),
    ];
    lines.add(
        "checkpoint",
        metas.map(|meta| Checkpoint {
            meta,
            catalog: (Some(30), "rows".into()),
            record: (6, "users".into()),
            partitions: vec![(
                sample_partition(),
                SAMPLE_LOG_END,
                BTreeMap::from([(SAMPLE_GROUP, 8)]),
            )],
            starts: None,
            has_level_three: false,
        }),
    );
}

fn add_raft_messages(lines: &mut GoldenHexLines) {
    let vote = Vote::new_committed(7, 12);
    let other = Vote::new(8, 13);
    let last = Some(log_id(7, 400));
    let transfer =
        VoteRequest { leadership_transfer_from: Some(vote), ..VoteRequest::new(other, last) };
    let calls = [
        RaftCall::Vote(transfer),
        RaftCall::PreVote(VoteRequest::new(other, None)),
        RaftCall::Transfer(TransferLeaderRequest::new(vote, 13, last)),
        RaftCall::Appends,
        RaftCall::Snapshot,
    ];
    lines.add("call", calls.map(|call| Request::Raft { cluster: 1 << 100, target: 11, call }));
    lines.add(
        "reply",
        [
            Reply::Refused("no".to_owned()),
            Reply::Accepted,
            Reply::Vote(VoteResponse { vote: other, vote_granted: true, last_log_id: last }),
            Reply::Transfer(Ok(())),
            Reply::Transfer(Err(TransferLeaderError::VoteChanged {
                expected: vote,
                actual: other,
            })),
            Reply::Transfer(Err(TransferLeaderError::LogNotFlushed {
                expected: last,
                actual: None,
            })),
            Reply::Joined { id: 11, client: "c:2".to_owned() },
        ],
    );
    let append = AppendEntriesRequest::<Types> {
        vote,
        prev_log_id: last,
        entries: sample_entries(),
        leader_commit: Some(log_id(6, 20)),
    };
    lines.add("append", [ViaCodec(append)]);
    let results: [AppendResult<Types>; 4] = [
        Ok(None),
        Ok(last),
        Err(AppendError::Conflict { log_id: log_id(6, 20), hint: None }),
        Err(AppendError::HigherVote(other)),
    ];
    lines.add("appended", results.map(ViaCodec));
    lines.add("wanted", [ResumeOffsets::Ok(vec![1, 300]), ResumeOffsets::Err(ViaCodec(other))]);
    lines.add(
        "sent",
        [SnapshotMessage::Batches(sample_partition(), vec![999, 304]), SnapshotMessage::End],
    );
    lines.add("installed", [ViaCodec(vote)]);
}

fn add_admin_messages(lines: &mut GoldenHexLines) {
    let text = str::to_owned;
    let actions = [
        Action::Status,
        Action::Init,
        Action::ForceInit,
        Action::Add(text("a")),
        Action::Remove(text("b")),
        Action::Replace(text("a"), text("b")),
    ];
    lines.add("join", [Request::Join { cluster: 1 << 100 }]);
    lines.add("action", actions.map(|action| Request::Admin { action, is_repeated: true }));
    let silent = Member { id: 11, lag: Some(2), is_silent: true, ..Member::default() };
    let member = |role| Member { addresses: sample_addresses(), role, ..silent };
    let status = Status {
        id: 11,
        role: Role::Leader,
        term: 7,
        applied: 400,
        lag: 4,
        snapshots: 5,
        failures: 6,
        problem: Some(text("why")),
        members: [Role::None, Role::Learner, Role::Follower, Role::Leader].map(member).into(),
        ..Status::default()
    };
    let steps = [
        AdminAttemptOutcome::Done(status),
        AdminAttemptOutcome::Redirect(text("a")),
        AdminAttemptOutcome::Progress(text("b")),
        AdminAttemptOutcome::Blocked(text("c")),
        AdminAttemptOutcome::Outside(Status::default()),
    ];
    lines.add("step", steps.map(Reply::Admin));
}

fn add_feature_level_three_types(lines: &mut GoldenHexLines) {
    lines.add("third", [Command::UpgradeToLevelThree]);
    lines.add("named", [Consumer::Named { id: 9, name_hash: 3 }]);
    lines.add("leveled", [RaftCall::SnapshotWithLevel]);
}

fn add_feature_level_two_types(lines: &mut GoldenHexLines) {
    let starts = vec![(sample_partition(), 200)];
    lines.add("starts", [Command::Upgrade(starts.clone()), Command::Starts(starts)]);
    lines.add("suspect", [WalRecord::Suspect]);
    let identity = Identity {
        sequence: 2,
        id: 11,
        cluster: Some(3),
        vote: Some(Vote::new(7, 12)),
        staging_until: Some(5),
        is_suspect: true,
        checkpointed: Some(6),
    };
    lines.add("identity", [identity]);
    lines.add("exchange", [RaftCall::SnapshotWithStarts, RaftCall::Queries]);
    lines.add(
        "stated",
        [
            SnapshotMessage::Start(sample_partition(), 200),
            SnapshotMessage::Gap(sample_partition(), 5..9),
        ],
    );
    lines.add("operation", [Action::Upgrade, Action::Amend(vec![8])]);
    let levels = FeatureLevelInfo { current: 1, supported: 2, missing_messages: [(11, 9)].into() };
    lines.add("levels", [(Request::Levels, Reply::Levels(levels))]);
    let batch = crate::entry::batch_of(&sample_entries()[2]).unwrap().clone();
    lines.add(
        "query",
        [
            PeerQuery::Report(4),
            PeerQuery::Committed(sample_partition(), 5),
            PeerQuery::Batch(6, batch),
        ],
    );
    let range =
        StoredOffsetRange { partition: sample_partition(), committed_start: 5, stored: 6..7 };
    lines.add("holdings", [(PeerQuery::StoredRanges, QueryResponse::StoredRanges(vec![range]))]);
    let report = NodeReport {
        supported_level: 2,
        clock_us: 3,
        election_timeout_ms: 4,
        is_suspect: true,
        is_fit_to_lead: false,
        last: Some(log_id(7, 400)),
        ahead_bytes: 5,
    };
    let details = NodeReportDetails {
        spare_bytes: 6,
        is_exhausted: true,
        client: "c:2".into(),
        position: (7, 8),
        missing_messages: 9,
        problem: Some("a".into()),
        applied: ApplyProgressReport { steps: 3, membership_index: 4, members: vec![5] },
    };
    lines.add(
        "response",
        [
            QueryResponse::Report(report, details),
            QueryResponse::Batches("b".into()),
            QueryResponse::Deleted,
            QueryResponse::Damaged,
            QueryResponse::Behind,
            QueryResponse::Failed("why".to_owned()),
        ],
    );
    lines.add("locate", [Request::Locate(vec!["p:1".to_owned()])]);
    lines.add("catalog", [(Request::Catalog { cluster: 3 }, Reply::Catalog(vec![8]))]);
    lines.add(
        "loss",
        [(PeerQuery::AcceptedLoss(sample_partition(), 5), QueryResponse::AcceptedLoss(Some(5..9)))],
    );
    lines.add("adopt", [PeerQuery::AdoptLoss(sample_partition(), 5..9)]);
}

#[test]
fn an_unknown_variant_or_version_is_reported_as_from_a_newer_release() {
    for (version, bytes) in [(1, [99, 0]), (4, [2, 0])] {
        let error = WalRecord::decode(version, &bytes).map(drop).unwrap_err();
        assert!(error.to_string().contains("newer release"), "{error}");
    }
}

#[test]
fn every_variant_encodes_to_its_golden_bytes() {
    let mut lines = GoldenHexLines::default();
    add_stored_types(&mut lines);
    add_raft_messages(&mut lines);
    add_admin_messages(&mut lines);
    add_feature_level_two_types(&mut lines);
    add_feature_level_three_types(&mut lines);
    assert!(lines.0 == include_str!("bytes.txt"), "the bytes are now:\n{}", lines.0);
}
