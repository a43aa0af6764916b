//! Plans the import of a whole file, and applies that plan.

use super::access_plan::{self, Origin};
use super::fields::{Fields, decode_json};
use super::file::File;
use super::link_plan::{LinkImport, LinkPlan};
use super::steps::{self, NAMED_MAX, Report, Step};
use super::unknown_names;
use super::vhost_plan::VhostPlan;
use crate::admin::access::AccessService;
use crate::admin::administrators;
use quorate_auth::Caller;
use quorate_types::{GroupId, Reason, Refusal};
use quorate_wire::v1;

/// All steps of an import. Making the plan changes nothing.
pub(super) struct Plan {
    /// Has the skipped objects.
    pub(super) report: Report,
    origin: Origin,
    vhosts: Vec<VhostPlan>,
    access_phases: [Vec<Step>; 2],
    links: Vec<LinkPlan>,
}

impl Plan {
    pub(super) async fn new(
        origin: Origin,
        service: &AccessService,
        caller: &Caller,
        request: &v1::ImportDefinitionsRequest,
    ) -> Result<Self, Refusal> {
        let gateway = &service.gateway;
        let mut report = Report::default();
        let json = decode_json(&request.file)?;
        let file = File::new(&json, request.virtual_host.as_deref(), &mut report)?;
        if origin != Origin::Backup {
            unknown_names::report(Fields(&json), &mut report);
        }

        let link_import = LinkImport {
            admin: &service.links,
            caller,
            file: &file,
            pauses: request.pause_links || request.is_restore,
        };
        let mut vhosts = Vec::new();
        let mut links = Vec::new();
        for (name, part) in &file.virtual_hosts {
            if let Some(plan) = Box::pin(VhostPlan::new(gateway, name, part, &mut report)).await? {
                vhosts.push(plan);
                links.push(Box::pin(link_import.plan(name, part, &mut report)).await?);
            }
        }
        let access_phases = Box::pin(access_plan::plan(service, &file, origin, &mut report)).await?;

        let access_changes = Vec::from_iter(access_phases.iter().flatten().filter_map(Step::access_change));
        administrators::check_one_remains(gateway, caller, &access_changes).await?;

        Ok(Self { report, origin, vhosts, access_phases, links })
    }

    pub(super) fn removed_messages(&self) -> u64 {
        self.vhosts.iter().map(VhostPlan::removed_messages).sum()
    }

    /// # Errors
    /// `WOULD_DELETE_MESSAGES`.
    pub(super) fn check_deletes_nothing(&self) -> Result<(), Refusal> {
        let removed = self.removed_messages();
        if removed == 0 {
            return Ok(());
        }

        let affected = self.vhosts.iter().filter(|plan| plan.removed_messages() > 0);
        let vhosts = Vec::from_iter(affected.map(VhostPlan::name).take(NAMED_MAX)).join(", ");
        let text = format!(
            "nothing was imported, because the new policies and settings would remove {removed} waiting message(s) in the virtual host(s) {vhosts}"
        );
        Err(Refusal::new(Reason::WouldDeleteMessages, text))
    }

    /// Reports the steps without applying them.
    pub(super) fn dry_run(self) -> Report {
        let Self { mut report, vhosts, access_phases, links, .. } = self;

        vhosts.into_iter().for_each(|plan| plan.report(&mut report));
        access_phases.into_iter().for_each(|steps| report.add_steps(steps));
        links.into_iter().for_each(|plan| report.add_steps(plan.steps));
        report
    }

    pub(super) async fn apply(self, service: &AccessService) -> Result<Report, Refusal> {
        let AccessService { gateway, links: admin, .. } = service;
        let Self { mut report, origin, vhosts, access_phases, links } = self;

        // Users follow the virtual hosts, so that an application finds its queues as soon as it can log in.
        let mut creations = Vec::new();
        for plan in vhosts {
            creations.extend(Box::pin(plan.apply(gateway, admin, origin, &mut report)).await?);
        }
        for steps in access_phases {
            steps::apply(gateway, GroupId::SYSTEM, steps, &mut report).await?;
        }
        gateway.wait_for_access_change().await?;

        // A link starts at once, and would declare a missing queue with the wrong arguments.
        for plan in links {
            Box::pin(plan.apply(admin, &mut report)).await?;
        }

        // Until here, the status reports the virtual hosts as incomplete.
        for creation in &creations {
            drop(steps::final_outcome(steps::with_retries(|| Box::pin(creation.finish(gateway))).await)?);
        }
        Ok(report)
    }
}
