//! openraft's own tests of the storage contracts.

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::harness::TestNode;
use crate::entry::Types;
use crate::store::Store;

struct TestStoreBuilder;

impl StoreBuilder<Types, Store, Store, TestNode> for TestStoreBuilder {
    async fn build(&self) -> Result<(TestNode, Store, Store), StorageError<Types>> {
        let node = TestNode::empty().await;
        let log = node.store.clone();
        let machine = node.store.clone();
        Ok((node, log, machine))
    }
}

#[tokio::test]
async fn the_store_passes_the_openraft_storage_test_suite() {
    Suite::test_all(TestStoreBuilder).await.unwrap();
}
