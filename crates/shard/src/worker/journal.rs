//! Serves requests to the shard's journal, which is instantiated on the first such request.

use std::rc::Rc;
use std::sync::Arc;

use corelog_io::Platform;
use corelog_io::task::boxed;
use corelog_storage::{Journal, OpenError};

use crate::error::ControlError;
use crate::transport::records::Lend;
use crate::transport::request::JournalRequest;
use crate::worker::shard::{DiskBytesOf, ShardState};

impl<P: Platform, L: Lend<DiskBytesOf<P>>> ShardState<P, L> {
    fn ensure_journal(&self) -> Journal<P> {
        let new = || {
            let reporter = self.reporter.clone();
            Journal::new(self.shared_storage.clone(), move |notice| {
                reporter.report_journal_event(notice)
            })
        };
        self.journal.get_or_init(new).clone()
    }

    pub(crate) fn serve_journal_request(self: &Rc<Self>, request: JournalRequest) {
        let journal = self.ensure_journal();
        let failed = |error: OpenError| ControlError::Journal(Arc::new(error));
        match request {
            JournalRequest::ReadForRecovery(path, reply) => {
                self.spawn(
                    async move { reply.send(boxed(journal.read(&path)).await.map_err(failed)) },
                );
            }
            JournalRequest::RegisterReplays(replays, reply) => {
                for (incarnation, replay) in replays {
                    journal.restore(incarnation, replay);
                }
                reply.send(Ok(()));
            }
            JournalRequest::Create(config, reply) => self.spawn(async move {
                reply.send(
                    boxed(journal.create(&config)).await.map_err(|error| failed(error.into())),
                );
            }),
            JournalRequest::Start(reply) => {
                journal.start();
                reply.send(Ok(()));
            }
            JournalRequest::EnableOnDemand(callback, reply) => {
                journal.automate(move || callback());
                reply.send(Ok(()));
            }
            JournalRequest::DiscardIncarnation(incarnation) => journal.forget(incarnation),
        }
    }
}
