//! `quorate.v1.Definitions`: exports and imports everything except messages. `docs/reference/definitions.md` describes the file.
//!
//! An import splits the `file` by virtual host, and compares each part with the cluster (`wanted`, `vhost_plan`,
//! `link_plan` and `access_plan`). The result is a list of `steps`. The import changes nothing until all steps are known,
//! so a dry run ends there. The management API reads and writes single `objects` and `users` in the same form as the file.

mod access_plan;
mod entries;
mod export;
pub mod fields;
mod file;
#[cfg(test)]
mod fuzz;
mod host_plan;
mod identity;
pub mod link_plan;
mod native;
pub mod objects;
pub mod policies;
mod restored_user;
mod steps;
pub mod users;
mod vhost_plan;
mod wanted;

use crate::admin::access::AccessService;
use crate::admin::administrators;
use crate::auth::Caller;
use file::File;
use link_plan::LinkImport;
use quorate_types::{GroupId, Reason, Refusal};
use quorate_wire::v1;
use steps::{Report, Step};
use vhost_plan::VhostPlan;

pub(crate) use access_plan::Origin;
pub(crate) use entries::Entries;
pub(crate) use identity::Object;
pub(crate) use steps::call_all;
pub(crate) use vhost_plan::unavailable_hosts;

pub(crate) async fn export(
    service: &AccessService,
    request: &v1::ExportDefinitionsRequest,
) -> Result<v1::ExportDefinitionsResponse, Refusal> {
    Box::pin(export::build(&service.gateway, request)).await
}

pub(crate) async fn import(
    service: &AccessService,
    caller: &Caller,
    request: &v1::ImportDefinitionsRequest,
) -> Result<v1::ImportDefinitionsResponse, Refusal> {
    let origin = if request.is_restore { Origin::Backup } else { Origin::Unknown };

    import_from(origin, service, caller, request).await
}

pub(crate) async fn import_from(
    origin: Origin,
    service: &AccessService,
    caller: &Caller,
    request: &v1::ImportDefinitionsRequest,
) -> Result<v1::ImportDefinitionsResponse, Refusal> {
    let gateway = &service.gateway;
    let mut report = Report::default();
    let json = fields::decode_json(&request.file)?;
    let file = File::new(&json, request.virtual_host.as_deref(), &mut report)?;

    let links =
        LinkImport { gateway, caller, file: &file, pauses: request.pause_links || request.is_restore };
    let mut plans = Vec::new();
    let mut link_plans = Vec::new();
    for (name, part) in &file.virtual_hosts {
        if let Some(plan) = Box::pin(VhostPlan::new(gateway, name, part, &mut report)).await? {
            plans.push(plan);
            link_plans.push(Box::pin(links.plan(name, part, &mut report)).await?);
        }
    }
    let access_phases = Box::pin(access_plan::plan(service, &file, origin, &mut report)).await?;

    let access_changes = Vec::from_iter(access_phases.iter().flatten().filter_map(Step::access_change));
    administrators::check_one_remains(gateway, caller, &access_changes).await?;

    let removed_messages = plans.iter().map(VhostPlan::removed_messages).sum();
    if request.dry_run {
        plans.into_iter().for_each(|plan| plan.report(&mut report));
        access_phases.into_iter().for_each(|steps| report.add_steps(steps));
        link_plans.into_iter().for_each(|plan| report.add_steps(plan.steps));

        return Ok(report.into_response(removed_messages));
    }
    if removed_messages > 0 && !request.allow_deletion {
        let text = format!(
            "nothing was imported, because the new policies and settings would remove {removed_messages} waiting message(s)"
        );
        return Err(Refusal::new(Reason::WouldDeleteMessages, text));
    }

    // Users follow the virtual hosts, so that an application finds its queues as soon as it can log in.
    for plan in plans {
        Box::pin(plan.apply(gateway, &mut report)).await?;
    }
    for steps in access_phases {
        steps::apply(gateway, GroupId::SYSTEM, steps, &mut report).await?;
    }
    gateway.caught_up_replica(GroupId::SYSTEM, gateway.deadline()).await?;

    // A link starts at once, and would declare a missing queue with the wrong arguments.
    for plan in link_plans {
        Box::pin(plan.apply(gateway, &mut report)).await?;
    }

    Ok(report.into_response(removed_messages))
}
