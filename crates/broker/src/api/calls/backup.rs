//! The calls that back up and restore messages.

use super::stream::while_permitted;
use super::{Admin, calls};
use crate::admin::Responses;
use crate::admin::backup::{export, restore};
use quorate_auth::Requirement::{Global, OnAllNames};
use quorate_types::Permission::Administer;
use quorate_types::Refusal;
use quorate_wire::v1;

calls! {
    |admin, request|

    begin_restore(v1::BeginRestoreRequest) -> v1::BeginRestoreResponse {
        needs: [OnAllNames(Administer, &request.vhost)],
        audit: Some(request.vhost.clone()),
        handler: restore::begin_restore(admin.gateway(), request),
    }

    end_restore(v1::EndRestoreRequest) -> v1::EndRestoreResponse {
        needs: [OnAllNames(Administer, &request.vhost)],
        audit: Some(request.vhost.clone()),
        handler: restore::end_restore(admin.gateway(), request, admin.cluster().local.wall_clock()),
    }

    // A restore has thousands of parts, so only its beginning and its end are logged.
    restore_part(v1::RestorePartRequest) -> v1::RestorePartResponse {
        needs: [OnAllNames(Administer, &request.vhost)],
        audit: None,
        handler: restore::restore_part(
            admin.gateway(),
            &admin.parts().pressure,
            &admin.link_admin().services,
            &admin.client.caller,
            request.clone(),
        ),
    }

    // A backup contains the messages of all topics, whatever their names.
    export_vhost(v1::ExportVhostRequest) -> Responses<v1::BackupPart> {
        needs: [Global(Administer)],
        audit: Some(request.vhost.clone()),
        works_alone: request.from_replica,
        handler: export_while_permitted(admin, request),
    }
}

async fn export_while_permitted(
    admin: &Admin,
    request: &v1::ExportVhostRequest,
) -> Result<Responses<v1::BackupPart>, Refusal> {
    let parts = export(admin.gateway(), &admin.parts().serving, &admin.parts().pressure, request).await?;
    Ok(while_permitted(parts, admin.caller(), |caller| caller.check(Global(Administer))))
}
