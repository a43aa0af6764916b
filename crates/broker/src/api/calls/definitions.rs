//! The calls that export and import definitions.

use super::calls;
use crate::admin::definitions;
use quorate_auth::{Caller, Requirement};
use quorate_types::Permission;
use quorate_wire::v1;

calls! {
    |admin, request|

    export_definitions(v1::ExportDefinitionsRequest) -> v1::ExportDefinitionsResponse {
        needs: definitions_requirements(&admin.client.caller, request.virtual_host.as_deref()),
        audit: Some(request.virtual_host().to_owned()),
        works_alone: request.from_replica,
        handler: definitions::export(admin.access(), request),
    }

    import_definitions(v1::ImportDefinitionsRequest) -> v1::ImportDefinitionsResponse {
        needs: definitions_requirements(&admin.client.caller, request.virtual_host.as_deref()),
        audit: (!request.dry_run).then(|| request.virtual_host().to_owned()),
        handler: definitions::import(admin.access(), &admin.client.caller, request),
    }
}

/// An import can bind any exchange to any queue, so a user who administers only one virtual host needs all permissions in it.
pub fn definitions_requirements<'a>(caller: &Caller, virtual_host: Option<&'a str>) -> Vec<Requirement<'a>> {
    let global = Requirement::Global(Permission::Administer);

    match virtual_host.filter(|_| !caller.may(global)) {
        Some(vhost) => {
            let grants = Permission::ALL.map(|permission| Requirement::OnAllNames(permission, vhost));
            grants.into_iter().chain([Requirement::Unrestricted(vhost)]).collect()
        }
        None => vec![global],
    }
}
