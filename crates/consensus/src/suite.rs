//! Runs openraft's storage test suite against this crate's adapters, on simulated and on real disks.

use crate::effects::{EffectSink, GroupEvent};
use crate::log_store::LogStore;
use crate::replica::Replica;
use crate::state_machine::StateMachine;
use crate::test_support::no_version;
use crate::type_config::TypeConfig;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft_rt::AsyncRuntime;
use openraft_rt_tokio::TokioRuntime;
use quorate_storage::{Disk, OpenStore, OsDisk, SimDisk, SimStore, SledStore, Storage, StorageOptions};
use quorate_types::{GroupId, Voter};
use std::sync::Arc;
use tempfile::TempDir;

/// A sink that discards all events.
pub(crate) struct NoEffects;

impl EffectSink for NoEffects {
    fn emit(&self, _group: GroupId, _event: GroupEvent) {}
}

async fn adapters(disk: Arc<dyn Disk>, store: Arc<dyn OpenStore>) -> (Storage, LogStore, StateMachine) {
    let storage = Storage::open(disk, store, StorageOptions::default()).await.unwrap();
    let group = GroupId::new(7);
    let effects = Arc::new(NoEffects);
    let replica =
        Replica::recover(Voter::from(1), group, storage.group(group), effects, no_version(), Arc::default())
            .await
            .unwrap();
    let log = LogStore { replica: Arc::clone(&replica), node_storage: storage.clone() };

    (storage, log, StateMachine::new(replica))
}

struct Simulated;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, (SimDisk, SimStore, Storage)> for Simulated {
    async fn build(
        &self,
    ) -> Result<((SimDisk, SimStore, Storage), LogStore, StateMachine), StorageError<TypeConfig>> {
        let (disk, store) = (SimDisk::new(1), SimStore::new(1));
        let (storage, log, machine) = adapters(disk.mount(), store.mount()).await;
        Ok(((disk, store, storage), log, machine))
    }
}

struct Real;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, (Storage, TempDir)> for Real {
    async fn build(&self) -> Result<((Storage, TempDir), LogStore, StateMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let disk = Arc::new(OsDisk::open(directory.path()).unwrap());
        let store = SledStore::at(directory.path().join("store"));
        let (storage, log, machine) = adapters(disk, store).await;
        Ok(((storage, directory), log, machine))
    }
}

#[tokio::test(start_paused = true)]
async fn openraft_suite_passes_on_simulated_disks() {
    Suite::test_all(Simulated).await.unwrap();
}

#[test]
#[ignore = "run by `cargo xtask check crates`"]
fn openraft_suite_passes_on_real_disks() {
    TokioRuntime::run(Suite::test_all(Real)).unwrap();
}
