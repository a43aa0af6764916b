//! `quorate.v1.Definitions`: exports and imports everything except messages. `docs/reference/definitions.md` describes the file.
//!
//! An import splits the `file` by virtual host, and compares each part with the cluster (`wanted`, `vhost_plan`,
//! `link_plan` and `access_plan`). The result is a `plan` of `steps`. The import changes nothing until all steps are known,
//! so a dry run ends there. The import of a `node_file` also ends there, unless the whole plan can be applied.
//! The management API reads and writes single `objects` and `users` in the same form as the file.

mod access_plan;
mod export;
pub mod fields;
mod file;
#[cfg(test)]
mod fuzz;
mod host_plan;
mod identity;
pub mod link_plan;
mod native;
mod node_file;
pub mod objects;
mod plan;
pub mod policies;
mod restored_user;
mod steps;
mod unknown_names;
pub mod users;
mod vhost_plan;
mod wanted;

use crate::admin::access::AccessService;
use access_plan::Origin;
use plan::Plan;
use quorate_auth::Caller;
use quorate_types::Refusal;
use quorate_wire::v1;

pub(crate) use access_plan::importable_users;
pub(crate) use node_file::NodeFile;
pub(crate) use steps::call_all;

pub(crate) async fn export(
    service: &AccessService,
    request: &v1::ExportDefinitionsRequest,
) -> Result<v1::ExportDefinitionsResponse, Refusal> {
    Box::pin(export::build(&service.gateway, &service.links, request)).await
}

pub(crate) async fn import(
    service: &AccessService,
    caller: &Caller,
    request: &v1::ImportDefinitionsRequest,
) -> Result<v1::ImportDefinitionsResponse, Refusal> {
    let origin = if request.is_restore { Origin::Backup } else { Origin::Unknown };
    let plan = Box::pin(Plan::new(origin, service, caller, request)).await?;
    let removed_messages = plan.removed_messages();

    if request.dry_run {
        return Ok(plan.dry_run().into_response(removed_messages));
    }
    if !request.allow_deletion {
        plan.check_deletes_nothing()?;
    }

    let report = Box::pin(plan.apply(service)).await?;
    if origin == Origin::Unknown && request.virtual_host.is_none() {
        Box::pin(node_file::record_import_by_hand(service, &request.file, report.differences())).await?;
    }
    Ok(report.into_response(removed_messages))
}
