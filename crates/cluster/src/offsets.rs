//! Keeps the engine's consumer offsets and the replicated ones equal.
//!
//! The leader's engine changes first, because it validates and fences. Its changes are then proposed in
//! groups. On any other node, and on a leader before it serves, the engine follows the replicated offsets.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use corelog::error::{OffsetError, Unavailable};
use corelog::{Ack, Client};
use futures_util::future::try_join_all;

use crate::entry::{Command, Consumer, LeaderId, Life};
use crate::shared::{Moved, Running};
use crate::store::retry;
use crate::sync::lock;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Offsets that nobody waits for are proposed this often.
const COALESCE: Duration = Duration::from_millis(250);
/// A new leader waits this long at most for offsets that its engine refuses.
const SETTLE: Duration = Duration::from_secs(1);
const CALLS_AT_ONCE: usize = 256;
const OFFSETS_PER_ENTRY: usize = 1 << 16;

/// Runs until the engine fails. It also tells the node when it is ready to lead.
pub(crate) async fn tend(node: &Running) -> io::Result<()> {
    let (mut proposed, mut settled) = (Instant::now(), Instant::now());
    loop {
        let is_due =
            tokio::time::timeout(LOOK_EVERY, node.shared.offsets_due.notified()).await.is_ok();
        let applied = node.store.state().applied.last_log_id.map(|last| last.leader_id);
        // A leader has applied all earlier terms once it has applied an entry of its own.
        let leader =
            node.leadership().filter(|leader| Some(*leader) == applied && !node.store.is_suspect());
        let ready = *lock(&node.ready);
        match leader.filter(|_| ready == leader) {
            Some(_) if !is_due && proposed.elapsed() < COALESCE => {}
            Some(leader) => {
                proposed = Instant::now();
                propose(node, leader).await?;
            }
            None => {
                *lock(&node.ready) = None;
                follow(node).await?;
                node.store.check_starts().await?;
                // An offset waits while its batch is being placed.
                let is_settled = leader.is_none() || node.store.state().stale.is_empty();
                settled = if is_settled { Instant::now() } else { settled };
                *lock(&node.ready) = leader.filter(|_| is_settled || settled.elapsed() > SETTLE);
            }
        }
    }
}

async fn propose(node: &Running, leader: LeaderId) -> io::Result<()> {
    let moved: Moved = std::mem::take(&mut *lock(&node.shared.moved));
    let (keys, mut offsets) = (moved.keys().copied().collect::<Vec<_>>(), Vec::new());
    for keys in keys.chunks(CALLS_AT_ONCE) {
        let read = |&(life, who): &(Life, Consumer)| async move {
            let found = of_life(node, life, |client| async move {
                retry(|| client.offset(life.id(), who.into())).await
            });
            io::Result::Ok(found.await?.map(|offset| (life, who, offset)))
        };
        offsets.extend(try_join_all(keys.iter().map(read)).await?.into_iter().flatten());
    }
    for offsets in offsets.chunks(OFFSETS_PER_ENTRY) {
        if node.write(Command::Offsets(offsets.to_vec()), leader).await.is_err() {
            let mut again = lock(&node.shared.moved);
            moved
                .into_iter()
                .for_each(|(key, waiters)| again.entry(key).or_default().extend(waiters));
            return Ok(());
        }
    }
    for waiter in moved.into_values().flatten() {
        let _ = waiter.send(());
    }
    Ok(())
}

/// Puts the replicated offsets into the engine, in place of any that were not replicated.
async fn follow(node: &Running) -> io::Result<()> {
    let unreplicated = std::mem::take(&mut *lock(&node.shared.moved));
    let (mut stale, is_all_stale) = {
        let mut state = node.store.state();
        // Until then the engine is ahead of the replicated offsets.
        if state.all_stale_until.is_some_and(|until| state.next_to_apply() < until) {
            return Ok(());
        }
        let is_all_stale = state.own.cluster.is_some() && state.all_stale_until.take().is_some();
        (std::mem::take(&mut state.stale), is_all_stale)
    };
    stale.extend(unreplicated.into_keys());
    let lives = if is_all_stale { node.store.catalog.incarnations() } else { Vec::new() };
    for lives in lives.chunks(CALLS_AT_ONCE) {
        let compare =
            lives.iter().map(|(id, incarnation)| differing(node, Life::new(*id, *incarnation)));
        stale.extend(try_join_all(compare).await?.into_iter().flatten());
    }
    for keys in stale.into_iter().collect::<Vec<_>>().chunks(CALLS_AT_ONCE) {
        try_join_all(keys.iter().map(|&(life, who)| put(node, life, who))).await?;
    }
    Ok(())
}

async fn differing(node: &Running, life: Life) -> io::Result<Vec<(Life, Consumer)>> {
    let found =
        of_life(
            node,
            life,
            |client| async move { retry(|| client.log(life.id()).offsets()).await },
        );
    let found: BTreeMap<Consumer, u64> =
        found.await?.into_iter().flatten().map(|(who, offset)| (who.into(), offset)).collect();
    let (state, none) = (node.store.state(), BTreeMap::new());
    let wanted = state.tracks.get(&life).map_or(&none, |track| &track.offsets);
    let all = found.keys().chain(wanted.keys());
    Ok(all.filter(|who| found.get(who) != wanted.get(who)).map(|who| (life, *who)).collect())
}

async fn put(node: &Running, life: Life, who: Consumer) -> io::Result<()> {
    use corelog::error::storage::OffsetError::{GroupIsGone, NothingStored, OutOfRange, TooMany};
    let offset =
        node.store.state().tracks.get(&life).and_then(|track| track.offsets.get(&who).copied());
    let put = of_life(node, life, |client| async move {
        let call = || match offset {
            Some(offset) => client.store_offset(life.id(), who.into(), offset, Ack::Appended),
            None => client.delete_offset(life.id(), who.into(), Ack::Appended),
        };
        match retry(call).await {
            Err(OffsetError::Storage(NothingStored | GroupIsGone { .. } | TooMany { .. })) => {
                Ok(())
            }
            // Its batch is still being placed.
            Err(OffsetError::Storage(OutOfRange { .. })) => {
                node.store.state().stale.insert((life, who));
                Ok(())
            }
            result => result,
        }
    });
    put.await.map(drop)
}

/// The result of `call`, or `None` if the life has ended.
async fn of_life<T, F>(
    node: &Running,
    life: Life,
    call: impl Fn(Client) -> F,
) -> io::Result<Option<T>>
where
    F: Future<Output = Result<T, OffsetError>>,
{
    loop {
        let client = node.store.client.pinned();
        if !node.store.is_current(life) {
            return Ok(None);
        }
        match call(client).await {
            Ok(result) => return Ok(Some(result)),
            // The catalog lists a partition before it is opened.
            Err(OffsetError::Unavailable(Unavailable::UnknownPartition(_))) => {}
            Err(_) if !node.store.is_current(life) => return Ok(None),
            Err(error) => return Err(io::Error::other(format!("{}: {error}", life.id()))),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
