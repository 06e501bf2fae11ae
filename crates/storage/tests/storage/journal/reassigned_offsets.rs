//! An old journal that returns after the log has assigned its offsets again.

use corelog_format::tier::Fork;
use corelog_io::sim::Sim;

use super::test_shard::{JOURNAL_FILE, ShardSetup};
use crate::common::*;

#[test]
fn an_old_journal_is_not_replayed_even_if_the_batch_at_the_fork_is_damaged() {
    // No damage, damage in the payload, and the loss of the header and all frames.
    for damage in [0..0, 350..351, 0..404] {
        let sim = Sim::new(1);
        let mut shard = ShardSetup::new(1).start(&sim);
        shard.append_rounds(20, 0..1, 100);
        let old_journal = sim.disk().contents(JOURNAL_FILE).unwrap();
        // The journal is lost, and offsets 0 to 2 are assigned again.
        shard.models[0].batches.clear();
        let mut shard = shard.restart(|| {
            sim.disk().process_kill(1);
            sim.disk().delete(JOURNAL_FILE).unwrap();
            let fork = Fork { offset: 0, epoch: 1 }.file_name();
            sim.disk().put(format!("/p0/{fork}"), b"").unwrap();
        });
        shard.replace_journal();
        shard.append_rounds(3, 0..1, 100);
        assert!(shard.try_close());
        if !damage.is_empty() {
            // Recovery continues in a new segment, whose mark shows nothing about the last batch.
            let segment = format!("/p0/{:020}.log", 0);
            let mut bytes = sim.disk().contents(&segment).unwrap();
            bytes[damage.clone()].fill(0xa5);
            shard = shard.restart(|| sim.disk().put(&segment, &bytes).unwrap());
            assert!(sim.disk().exists(format!("/p0/{:020}.log", 3)));
        }
        let shard = shard.restart(|| {
            sim.disk().process_kill(1);
            sim.disk().put(JOURNAL_FILE, &old_journal).unwrap();
        });
        assert_eq!(shard.replayed_batch_counts(), [0], "damage: {damage:?}");
        assert_eq!(shard.logs[0].watermarks().appended(), 3);
        let [kept] = &shard.open_reports[0].quarantined[..] else { panic!("not set aside") };
        assert_eq!(batch_offsets_in(&sim.disk().contents(kept).unwrap()), Vec::from_iter(0..20));
    }
}
