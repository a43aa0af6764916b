//! Required permissions for the methods of `quorate.v1.Backup`.
//! The `guarded!` macro in `mod.rs` explains how to read the entries.

use super::stream::while_permitted;
use super::{AuditEvent, caller, check, guard, guarded};
use crate::admin::backup::{export, restore};
use crate::admin::{Responses, RpcResult};
use crate::auth::Requirement::{Global, OnAllNames};
use quorate_types::Permission::Administer;
use quorate_wire::v1;
use quorate_wire::v1::backup_server::Backup;
use tonic::Request;

guarded! {
    Backup using gateway; {
        type ExportShardStream = Responses<v1::BackupPart>;

        // A backup contains the messages of all topics, whatever their names.
        async fn export_shard(&self, request: Request<v1::ExportShardRequest>) -> RpcResult<Self::ExportShardStream> {
            let caller = caller(&request)?;
            let act = AuditEvent::of("export_shard", Some(request.get_ref().namespace.clone()), &caller, &request);
            let parts = guard(check(&caller, [Global(Administer)]), act, Box::pin(export(&self.gateway, request.get_ref()))).await;
            self.gateway.respond(parts.map(|parts| while_permitted(parts, caller, |caller| caller.check(Global(Administer)))))
        }

        // A restore has thousands of parts, so only its beginning and its end are logged.
        async fn restore_part(&self, request: Request<v1::RestorePartRequest>) -> RpcResult<v1::RestorePartResponse> {
            let checked = check(&caller(&request)?, [OnAllNames(Administer, &request.get_ref().namespace)]);
            self.gateway.respond(guard(checked, None, Box::pin(restore::restore_part(&self.gateway, request.into_inner()))).await)
        }
    }
    begin_restore(BeginRestoreRequest) -> BeginRestoreResponse: |m| [OnAllNames(Administer, &m.namespace)], Some(m.namespace.clone()) => restore::begin_restore;
    end_restore(EndRestoreRequest) -> EndRestoreResponse: |m| [OnAllNames(Administer, &m.namespace)], Some(m.namespace.clone()) => restore::end_restore;
}
