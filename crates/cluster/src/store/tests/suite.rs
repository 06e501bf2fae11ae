//! openraft's own tests of the storage contracts.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::rig::Rig;
use crate::entry::Types;
use crate::store::Store;

struct Builder;

impl StoreBuilder<Types, Store, Store, Rig> for Builder {
    async fn build(&self) -> Result<(Rig, Store, Store), StorageError<Types>> {
        let rig = Rig::empty().await;
        let (log, machine) = (rig.store.clone(), rig.store.clone());
        Ok((rig, log, machine))
    }
}

#[tokio::test]
async fn the_store_passes_the_suite_of_openraft() {
    Suite::test_all(Builder).await.unwrap();
}
