//! Required permissions for the methods of `quorate.v1.Backup`.

use super::stream::while_permitted;
use super::{AuditEvent, caller, guard, guarded};
use crate::auth::Caller;
use crate::auth::Requirement::{Global, OnAllNames};
use crate::rpc::BackupService;
use quorate_types::Permission::Administer;
use quorate_wire::status_of;
use quorate_wire::v1::{self, backup_server::Backup};
use tonic::{Request, Response, Status};

pub(crate) type AnyBackup = dyn Backup<ExportShardStream = <BackupService as Backup>::ExportShardStream>;

guarded! {
    Backup for AnyBackup; {
        type ExportShardStream = <BackupService as Backup>::ExportShardStream;

        // A backup contains the messages of all topics, whatever their names.
        async fn export_shard(&self, request: Request<v1::ExportShardRequest>) -> Result<Response<Self::ExportShardStream>, Status> {
            let caller = caller(&request)?;
            let act = AuditEvent::of("export_shard", Some(request.get_ref().namespace.clone()), &caller, &request);
            let permitted = |caller: &Caller| caller.check(Global(Administer));
            let checked = permitted(&caller).map_err(|refusal| status_of(&refusal));
            let response = guard(checked, act, self.0.export_shard(request)).await?;
            Ok(response.map(|parts| while_permitted(parts, caller, permitted)))
        }
    }
    begin_restore(BeginRestoreRequest) -> BeginRestoreResponse: |m| [OnAllNames(Administer, &m.namespace)], Some(m.namespace.clone());
    // A restore has thousands of parts, so only its beginning and its end are logged.
    restore_part(RestorePartRequest) -> RestorePartResponse: |m| [OnAllNames(Administer, &m.namespace)], None;
    end_restore(EndRestoreRequest) -> EndRestoreResponse: |m| [OnAllNames(Administer, &m.namespace)], Some(m.namespace.clone());
}
