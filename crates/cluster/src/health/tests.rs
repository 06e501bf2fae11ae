//! Tests the health decisions for every combination of inputs, and over time.

use super::*;

fn log_id(term: u64, index: u64) -> Option<LogId> {
    Some(LogId::new(LeaderId { term, node_id: 1 }, index))
}

/// Returns the view of node 0 in a healthy two-node cluster. Node 1 is the leader unless `role`
/// makes node 0 the leader.
fn healthy_view(role: Role) -> NodeView {
    let other = if role == Role::Leader { Role::Follower } else { Role::Leader };
    let members =
        [(0, role), (1, other)].map(|(id, role)| Member { id, role, ..Member::default() });
    NodeView {
        status: Status { role, members: members.into(), ..Status::default() },
        peer_reports: [(
            1,
            NodeReport { is_fit_to_lead: true, last: log_id(1, 0), ..NodeReport::default() },
        )]
        .into(),
        has_joined_cluster: true,
        is_serving: role == Role::Leader,
        voted_for: log_id(1, 0).map(|it| it.leader_id),
        last_applied: log_id(1, 0),
        is_commit_index_known: true,
        peer_round_trip: Duration::from_millis(100),
        ..NodeView::default()
    }
}

#[test]
fn every_combination_of_inputs_gives_the_expected_decision_and_problem_text() {
    let roles = [Role::None, Role::Learner, Role::Follower, Role::Leader];
    let began = Instant::now();
    for (role, bits) in (0..1 << 14).flat_map(|bits| roles.map(|role| (role, bits))) {
        let has = |bit: usize| bits >> bit & 1 == 1;
        let [suspect, receiving, missing, full, all_full, cut_off, lags] =
            [0, 1, 2, 3, 4, 5, 6].map(has);
        let [clock, backup, unchecked, blocked, unfit, silent, uncommitted] =
            [7, 8, 9, 10, 11, 12, 13].map(has);
        let mut view = healthy_view(role);
        let leads = role == Role::Leader;
        let is_member = role != Role::None;
        (view.may_have_lost_entries, view.is_receiving_snapshot, view.majority_lacks_disk_space) =
            (suspect, receiving, all_full);
        (view.is_clock_wrong, view.is_deletion_blocked_by_backup, view.may_lack_oldest_messages) =
            (clock, backup, unchecked);
        (view.missing_messages, view.dir_on_full_disk) =
            (missing.into(), full.then(|| "/disk".into()));
        (view.is_serving, view.status.members[1].is_silent) = (leads && !cut_off, cut_off);
        view.status.lag = lags.into();
        (view.has_uncommitted_entries, view.has_append_blocked_on_space) = (uncommitted, blocked);
        let report = view.peer_reports.get_mut(&1).unwrap();
        (report.is_fit_to_lead, report.last) = (!unfit, log_id(1, if uncommitted { 9 } else { 0 }));
        view.peer_reports.retain(|_, _| !silent);
        let is_behind = receiving || (!leads && (lags || unchecked));
        let reasons = [
            (suspect, "is suspect"),
            (!is_member, "not a member"),
            (is_member && cut_off, if leads { "no majority" } else { "no leader" }),
            (is_member && !cut_off && is_behind, "catching up"),
            (cut_off, "set cluster_election_timeout to 2s"),
            (full, "/disk"),
            (all_full, "sends are refused"),
            (missing, "1 messages left"),
            (silent && (missing || cut_off), "does not respond"),
        ];
        let mut health = HealthTracker::default();
        for (is_late, now) in [(false, began), (true, began + 2 * STALL_TIMEOUT)] {
            let it = health.decide(&view, now);
            let names = |text| it.not_ready_reasons.as_ref().is_some_and(|all| all.contains(text));
            let yields = view.is_serving && (full || clock || backup) && !unfit && !silent;
            let rules = [
                reasons.iter().all(|(holds, text)| *holds == names(text)),
                it.not_ready_reasons.is_some() == reasons.iter().any(|(holds, _)| *holds),
                it.handover_reason.is_some() == (yields || (is_late && leads && lags)),
                it.is_needed_for_commit
                    == (is_late && is_member && !leads && (silent || uncommitted)),
                it.is_replication_stalled == (is_late && leads && uncommitted),
                it.should_step_down == (it.is_replication_stalled && blocked),
                it.should_resume_voting == (suspect && !receiving && !silent && !uncommitted),
            ];
            assert_eq!(rules, [true; 7], "{view:#?} {it:#?}");
        }
    }
}

#[test]
fn a_node_is_ready_only_while_it_applies_entries_promptly() {
    let mut health = HealthTracker::default();
    let mut view = healthy_view(Role::Follower);
    let began = Instant::now();
    for (second, applied, lag, bytes, expected) in [
        (0, 0, Some(600), 0, false),
        (9, 600, Some(100), 0, false),
        (9, 650, Some(50), 0, false),
        (10, 700, Some(10), 0, true),
        (10, 705, Some(5), 0, true),
        (11, 706, Some(14), LAG_BYTES_MAX + 1, false),
        (13, 709, Some(11), 0, false),
        (13, 720, None, 0, false),
        (14, 720, Some(0), 0, true),
    ] {
        view.status = Status { applied, lag: lag.unwrap_or(0), lag_bytes: bytes, ..view.status };
        view.is_commit_index_known = lag.is_some();
        let decision = health.decide(&view, began + Duration::from_secs(second));
        assert_eq!(decision.not_ready_reasons.is_none(), expected, "{second} s, {applied}");
    }
}

#[test]
fn a_node_that_lost_entries_votes_again_on_reaching_its_leaders_first_reported_log_end() {
    let mut health = HealthTracker::default();
    let mut view = NodeView { may_have_lost_entries: true, ..healthy_view(Role::Follower) };
    for (term, last, applied, expected) in [
        (1, log_id(1, 5), log_id(1, 4), false),
        (2, log_id(1, 5), log_id(1, 5), false),
        (2, log_id(2, 8), log_id(2, 7), false),
        (2, log_id(2, 20), log_id(2, 8), true),
    ] {
        (view.voted_for, view.last_applied) = (Some(LeaderId { term, node_id: 1 }), applied);
        view.peer_reports.get_mut(&1).unwrap().last = last;
        assert_eq!(
            health.decide(&view, Instant::now()).should_resume_voting,
            expected,
            "{applied:?}"
        );
    }
}

#[test]
fn a_slow_vote_write_causes_advice_to_raise_the_election_timeout() {
    let mut view = NodeView {
        is_serving: false,
        vote_save_time: Duration::from_secs(1),
        ..healthy_view(Role::Leader)
    };
    for (seconds, is_advised) in [(2, true), (4, false)] {
        view.election_timeout = Duration::from_secs(seconds);
        assert_eq!(view.not_ready_reasons(true).unwrap().contains("timeout to 4s"), is_advised);
    }
}

#[test]
fn an_entry_that_is_slow_to_apply_counts_as_stalled_only_if_it_makes_no_progress() {
    let mut health = HealthTracker::default();
    let mut view = healthy_view(Role::Leader);
    let began = Instant::now();
    (view.status.lag, view.has_uncommitted_entries) = (1, true);
    for (second, own, steps, expected) in [
        (0, 0, 0, (false, false)),
        (8, 1, 0, (false, false)),
        (16, 1, 1, (false, false)),
        (24, 1, 1, (true, false)),
        (32, 1, 1, (false, true)),
    ] {
        view.apply_progress_counter = own;
        view.apply_progress_by_peer
            .insert(1, ApplyProgressReport { steps, ..ApplyProgressReport::default() });
        let it = health.decide(&view, began + Duration::from_secs(second));
        assert_eq!(
            (it.handover_reason.is_some(), it.is_replication_stalled),
            expected,
            "{second} s"
        );
    }
}

#[test]
fn a_node_counts_as_removed_only_if_the_newest_known_membership_omits_it() {
    let mut view = NodeView { last_membership_entry_index: 5, ..healthy_view(Role::Follower) };
    view.status.members[1].is_silent = true;
    for (peer, membership_index, members, expected) in
        [(1, 4, vec![1], false), (1, 6, vec![1], true), (2, 7, vec![0, 1], false)]
    {
        view.apply_progress_by_peer
            .insert(peer, ApplyProgressReport { steps: 0, membership_index, members });
        assert_eq!(
            view.not_ready_reasons(true).unwrap() == REMOVED_MESSAGE,
            expected,
            "{membership_index}"
        );
    }
}
