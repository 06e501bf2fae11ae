//! Group commit for new topics. The creations that wait for the catalog's thread with no other change
//! between them share its commits, and their partitions are opened concurrently.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard, PoisonError};

use corelog_io::counted::Mutex;

use crate::api::changes_in_flight::ChangeTarget;
use crate::api::engine_control::{ChangeCommitter, EngineControl, first_failure};
use crate::catalog::{CatalogModel, CatalogWriter, ChangeError, ChangePlan, PlanResult};

/// The most creations that one job of the catalog's thread takes.
const CREATIONS_PER_JOB_MAX: usize = 64;

/// A change that may create a topic. It is planned again if it cannot be committed with others.
trait Creation: Send {
    fn plan(&mut self, model: &CatalogModel) -> Result<ChangePlan, ChangeError>;
    /// Reports the outcome of the last plan.
    fn respond(self: Box<Self>, outcome: Result<(), ChangeError>);
}

struct Request<T, F> {
    plan: F,
    response: Option<T>,
    done: oneshot::Sender<Result<T, ChangeError>>,
}

impl<T, F> Creation for Request<T, F>
where
    T: Send,
    F: Fn(&CatalogModel) -> PlanResult<T> + Send,
{
    fn plan(&mut self, model: &CatalogModel) -> Result<ChangePlan, ChangeError> {
        let (response, plan) = (self.plan)(model)?;
        self.response = Some(response);
        Ok(plan)
    }

    fn respond(self: Box<Self>, outcome: Result<(), ChangeError>) {
        let Request { response, done, .. } = *self;
        let _ = done.send(outcome.map(|()| response.expect("it was planned")));
    }
}

type Creations = VecDeque<Box<dyn Creation>>;

/// The creations of the last job that was queued, until it starts or another change is queued.
#[derive(Default)]
pub(crate) struct JoinableCreations(Mutex<Arc<Mutex<Creations>>>);

impl JoinableCreations {
    /// Runs `submit`, which queues another change, so that no later creation overtakes that.
    pub(super) fn close_and<T>(&self, submit: impl FnOnce() -> T) -> T {
        let mut joinable = lock(&self.0);
        *joinable = Arc::default();
        submit()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl EngineControl {
    /// Like [`EngineControl::submit_catalog_change`], for a change that may create a topic.
    pub(crate) fn submit_topic_creation<T: Send + 'static>(
        &self,
        plan: impl Fn(&CatalogModel) -> PlanResult<T> + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<T, ChangeError>>, ChangeError> {
        let (done, response) = oneshot::channel();
        self.queue_creation(Box::new(Request { plan, response: None, done }))?;
        Ok(response)
    }

    fn queue_creation(&self, creation: Box<dyn Creation>) -> Result<(), ChangeError> {
        let mut joinable = lock(&self.joinable_creations.0);
        let mut waiting = lock(&joinable);
        // A job empties its list when it starts.
        if (1..CREATIONS_PER_JOB_MAX).contains(&waiting.len()) && !self.catalog.jobs().is_closed() {
            waiting.push_back(creation);
            return Ok(());
        }
        drop(waiting);
        let creations = Arc::new(Mutex::new(Creations::from([creation])));
        let taken = Arc::clone(&creations);
        let committer = self.change_committer();
        self.catalog.submit(move |writer| {
            let creations = std::mem::take(&mut *lock(&taken));
            committer.create_topics(writer, creations);
        })?;
        *joinable = creations;
        Ok(())
    }
}

impl ChangeCommitter {
    fn create_topics(&self, writer: &CatalogWriter, mut creations: Creations) {
        let mut may_join = true;
        while !creations.is_empty() {
            if may_join && creations.len() > 1 {
                match self.create_first_topics_jointly(writer, &mut creations) {
                    Ok(0) => {}
                    Ok(_) => continue,
                    // Alone, each creation gets its own result.
                    Err(_) => may_join = false,
                }
            }
            let Some(mut creation) = creations.pop_front() else { break };
            let plan =
                |model: &CatalogModel| Ok(((), self.with_marks(model, creation.plan(model)?)));
            let in_flight = self.changes_in_flight.begin(ChangeTarget::Nothing);
            let applied = self.commit_and_apply(writer, in_flight, plan, |(), _, _| ());
            creation.respond(applied.and_then(|((), failures)| first_failure(failures)));
        }
    }

    /// Completes as many of the first `creations` as can share a commit, and returns their number.
    fn create_first_topics_jointly(
        &self,
        writer: &CatalogWriter,
        creations: &mut Creations,
    ) -> Result<usize, ChangeError> {
        let mut unplanned = creations.iter_mut();
        let mut topics = Vec::new();
        let (count, plan) = writer.plan_topics_jointly(|model| {
            let plan = unplanned.next()?.plan(model).ok()?;
            topics.push(plan.created_partitions.first().map(|it| (it.id.stream, it.id.topic)));
            Some(plan)
        });
        if count == 0 {
            return Ok(0);
        }
        let plan = |model: &CatalogModel| Ok(((), self.with_marks(model, plan)));
        let in_flight = self.changes_in_flight.begin(ChangeTarget::Nothing);
        let ((), mut failures) = self.commit_and_apply(writer, in_flight, plan, |(), _, _| ())?;
        for (creation, topic) in creations.drain(..count).zip(topics) {
            let own = failures.extract_if(.., |(id, _)| Some((id.stream, id.topic)) == topic);
            creation.respond(first_failure(own));
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use crate::error::ChangeError;
    use crate::{Engine, PartitionId, TopicConfig};

    #[test]
    fn waiting_creations_share_their_commits_and_keep_their_order_and_results() {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path()).unwrap();
        let catalog = engine.client().catalog();
        let commits = || catalog.control.catalog.change_count.load(Ordering::Acquire);
        let create = |name: &str| catalog.create_topic("shop", name, TopicConfig::default());
        let ensure =
            |number| catalog.ensure_topic("shop", &format!("t{number}"), TopicConfig::default());
        let (resume, paused) = oneshot::channel::<()>();
        catalog.control.catalog.submit(move |_| _ = paused.recv()).unwrap();
        let commits_before = commits();
        let ensured = Vec::from_iter((0..40).map(ensure));
        let strict = ["a", "b"].map(|it| engine.create_topic("new", it, TopicConfig::default()));
        let duplicate = create("t7");
        let repeated = ensure(8);
        let deleted = catalog.delete_topic("shop", "t9");
        let recreated = create("t9");
        drop(resume);

        for (topic, ensured) in (0..).zip(ensured) {
            assert_eq!(ensured.wait().unwrap(), [PartitionId::new(0, topic, 0)]);
        }
        assert_eq!(strict.map(|it| it.wait().unwrap().id().unwrap().topic), [0, 1]);
        assert!(matches!(duplicate.wait(), Err(ChangeError::NameTaken { id: 7, .. })));
        assert_eq!(repeated.wait().unwrap(), [PartitionId::new(0, 8, 0)]);
        deleted.wait().unwrap();
        assert_eq!(recreated.wait().unwrap(), (0, 9));
        // New topics take one commit, and another for their directories. A deletion takes one, and
        // perhaps another once its files are removed.
        assert!((5..=6).contains(&(commits() - commits_before)), "{}", commits() - commits_before);
        engine.topic("shop", "t39").unwrap().append("last").wait().unwrap();
        drop((catalog, engine));

        let engine = Engine::open(dir.path()).unwrap();
        assert_eq!(engine.client().catalog().topics("shop").unwrap().len(), 40);
        assert_eq!(engine.topic("shop", "t39").unwrap().offsets().wait().unwrap(), 0..1);
    }
}
