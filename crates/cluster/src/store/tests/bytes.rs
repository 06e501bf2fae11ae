//! The stored and sent bytes of every variant. `bytes.txt` only grows: released nodes depend on each line.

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

use super::rig::log_id;
use crate::action::Step;
use crate::codec::Coded;
use crate::entry::{Batch, Command, Consumer, End, Entry, Life, Meta, Types, Vote};
use crate::net::peers::{Applied, Details, Holding, Progress, Query, Report, Response};
use crate::net::{Call, Levels, Reply, Request};
use crate::replicate::snapshot::{Sent, Wanted};
use crate::store::Checkpoint;
use crate::store::identity::Identity;
use crate::store::state::Own;
use crate::store::wal::Record;
use crate::{Action, Addresses, Member, Role, Status};

const END: End = End { offset: 310, timestamp: 1 << 50 };
const GROUP: Consumer = Consumer { is_group: true, id: 9 };

#[derive(Default)]
struct Lines(String);

impl Lines {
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

fn life() -> Life {
    Life::new(PartitionId::new(2, 3, 4), 500)
}

fn addresses() -> Addresses {
    Addresses { peer: "p:1".to_owned(), client: "c:2".to_owned() }
}

fn members() -> Membership<u64, Addresses> {
    let nodes = BTreeMap::from([11, 12, 13].map(|id| (id, addresses())));
    Membership::new(vec![BTreeSet::from([11]), BTreeSet::from([11, 12])], nodes).unwrap()
}

fn entries() -> Vec<Entry> {
    let batch = Batch {
        life: life(),
        base: 300,
        end: END,
        len: 999,
        checksum: 77,
        is_hollow: false,
        body: None,
    };
    let commands = [
        Command::Batch(batch.clone()),
        Command::Batch(Batch { is_hollow: true, ..batch }),
        Command::Dropped,
        Command::Catalog("rows".into()),
        Command::Offsets(vec![(life(), GROUP, Some(8)), (life(), GROUP, None)]),
        Command::Trim(life(), 200),
        Command::Record(6, "users".into()),
    ];
    let payloads = [EntryPayload::Blank, EntryPayload::Membership(members())].into_iter();
    let payloads = payloads.chain(commands.map(EntryPayload::Normal));
    payloads.map(|payload| Entry { log_id: log_id(7, 400), payload }).collect()
}

fn stored(lines: &mut Lines) {
    let own = Own {
        id: 11,
        cluster: Some(1 << 100),
        vote: Some(Vote::new(7, 12)),
        staging_until: Some(5),
        staged: vec![(life(), 6)],
        is_suspect: false,
    };
    lines.add("record", [Record::Own(Own::default()), Record::Own(own), Record::Truncate(401)]);
    lines.add(
        "entry",
        entries().into_iter().map(|entry| Record::Entry {
            entry,
            inline_at: Some(3),
            flushed: 399,
        }),
    );
    let last_membership = StoredMembershipOf::<Types>::new(Some(log_id(6, 20)), members());
    let metas = [Meta { last_log_id: Some(log_id(7, 400)), last_membership }, Meta::default()];
    lines.add(
        "checkpoint",
        metas.map(|meta| Checkpoint {
            meta,
            catalog: (Some(30), "rows".into()),
            record: (6, "users".into()),
            lives: vec![(life(), END, BTreeMap::from([(GROUP, 8)]))],
            starts: None,
        }),
    );
}

fn consensus(lines: &mut Lines) {
    let (vote, other, last) = (Vote::new_committed(7, 12), Vote::new(8, 13), Some(log_id(7, 400)));
    let transfer =
        VoteRequest { leadership_transfer_from: Some(vote), ..VoteRequest::new(other, last) };
    let calls = [
        Call::Vote(transfer),
        Call::PreVote(VoteRequest::new(other, None)),
        Call::Transfer(TransferLeaderRequest::new(vote, 13, last)),
        Call::Appends,
        Call::Snapshot,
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
        entries: entries(),
        leader_commit: Some(log_id(6, 20)),
    };
    lines.add("append", [Coded(append)]);
    let results: [AppendResult<Types>; 4] = [
        Ok(None),
        Ok(last),
        Err(AppendError::Conflict { log_id: log_id(6, 20), hint: None }),
        Err(AppendError::HigherVote(other)),
    ];
    lines.add("appended", results.map(Coded));
    lines.add("wanted", [Wanted::Ok(vec![1, 300]), Wanted::Err(Coded(other))]);
    lines.add("sent", [Sent::Batches(life(), vec![999, 304]), Sent::End]);
    lines.add("installed", [Coded(vote)]);
}

fn commands(lines: &mut Lines) {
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
    let member = |role| Member { addresses: addresses(), role, ..silent };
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
        Step::Done(status),
        Step::Redirect(text("a")),
        Step::Progress(text("b")),
        Step::Blocked(text("c")),
        Step::Outside(Status::default()),
    ];
    lines.add("step", steps.map(Reply::Admin));
}

fn level_two(lines: &mut Lines) {
    let starts = vec![(life(), 200)];
    lines.add("starts", [Command::Upgrade(starts.clone()), Command::Starts(starts)]);
    lines.add("suspect", [Record::Suspect]);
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
    lines.add("exchange", [Call::SnapshotWithStarts, Call::Queries]);
    lines.add("stated", [Sent::Start(life(), 200), Sent::Gap(life(), 5..9)]);
    lines.add("operation", [Action::Upgrade, Action::Amend(vec![8])]);
    let levels = |missing_messages| Levels { current: 1, supported: 2, missing_messages };
    lines.add("levels", [(Request::Levels, Reply::Levels(levels(None)))]);
    let batch = crate::entry::batch_of(&entries()[2]).unwrap().clone();
    lines.add("query", [Query::Report(4), Query::Committed(life(), 5), Query::Batch(6, batch)]);
    let holding = Holding { life: life(), trimmed: 5, stored: 6..7 };
    lines.add("holdings", [(Query::Holdings, Response::Holdings(vec![holding]))]);
    let report = Report {
        supported: 2,
        clock_us: 3,
        election_timeout_ms: 4,
        is_suspect: true,
        is_fit: false,
        last: Some(log_id(7, 400)),
        ahead_bytes: 5,
    };
    lines.add(
        "response",
        [
            Response::Report(report, None),
            Response::Batches("b".into()),
            Response::Deleted,
            Response::Damaged,
            Response::Behind,
            Response::Failed("why".to_owned()),
        ],
    );
    let details =
        |progress| Details { spare_bytes: 6, is_exhausted: true, client: "c:2".into(), progress };
    lines.add("details", [Response::Report(report, Some(details(None)))]);
    lines.add("locate", [Request::Locate(vec!["p:1".to_owned()])]);
    lines.add("catalog", [(Request::Catalog { cluster: 3 }, Reply::Catalog(vec![8]))]);
    lines.add("loss", [(Query::AcceptedLoss(life(), 5), Response::AcceptedLoss(Some(5..9)))]);
    lines.add("adopt", [Query::AdoptLoss(life(), 5..9)]);
    let progress = Progress {
        position: (7, 8),
        missing_messages: 9,
        problem: Some("a".into()),
        applied: None,
    };
    let applied = Some(Applied { steps: 3, membership_index: 4, members: vec![5] });
    let all = [progress.clone(), Progress { applied, ..progress }];
    lines.add("progress", all.map(|it| details(Some(it))));
    lines.add("missing", [levels(Some([(11, 9)].into()))]);
}

#[test]
fn an_unknown_variant_or_version_asks_for_a_newer_release() {
    for (version, bytes) in [(1, [99, 0]), (3, [2, 0])] {
        let error = Record::decode(version, &bytes).map(drop).unwrap_err();
        assert!(error.to_string().contains("newer release"), "{error}");
    }
}

#[test]
fn an_older_nodes_request_to_leave_out_batches_is_ignored() {
    let wanted: Wanted = crate::codec::decode("the message", &[0, 1, 1, 1, 9]).unwrap();
    assert_eq!(wanted.ok(), Some(vec![1]));
}

#[test]
fn every_variant_keeps_its_bytes() {
    let mut lines = Lines::default();
    stored(&mut lines);
    consensus(&mut lines);
    commands(&mut lines);
    level_two(&mut lines);
    assert!(lines.0 == include_str!("bytes.txt"), "the bytes are now:\n{}", lines.0);
}
