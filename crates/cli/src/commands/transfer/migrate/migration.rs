//! The phases of a migration: the plan, the import, the move of the messages, and the end.

use super::definitions::{
    Definitions, Objects, Selection, field, import, objects_of, only_new, queue_of, without,
};
use super::delivery_limits;
use super::host::{Host, LinkOptions, Source, link_definition, link_name};
use super::leftovers;
use super::plan::{Plan, exceptions};
use super::progress::HostProgress;
use super::record::ImportRecord;
use super::snapshot::{Freshness, HostSnapshot, Snapshot};
use super::unchecked::{self, Unchecked};
use crate::commands::transfer::definitions::check_complete;
use crate::output::failure::{Exit, Failure};
use crate::output::{Output, counted};
use quorate_client::{Client, Reason, Refusal, v1};
use quorate_types::VhostName;
use serde::Serialize;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The time between two looks at RabbitMQ. It renews its statistics every 5 s.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Longer than the 5 s after which a quorum queue publishes its length, which even the live figures depend on.
const SETTLE_TIME: Duration = Duration::from_secs(6);

pub(super) struct Migration {
    source: Source,
    /// The virtual host that `--vhost` names. Without it, all are moved.
    only: Option<String>,
    hosts: Vec<Host>,
    record: ImportRecord,
    /// The ID of the destination.
    cluster_id: String,
    /// The user as which the command is logged in to Quorate.
    own_user: String,
    client: Client,
    output: Output,
}

/// The result of [`Migration::plan`].
pub(super) struct Import {
    /// The objects that are new.
    file: Json,
    /// All selected objects of RabbitMQ.
    everything: Objects,
    preview: v1::ImportDefinitionsResponse,
}

/// One line of the JSON output.
#[derive(Serialize)]
#[serde(untagged)]
enum Event<'a> {
    Plan {
        plan: &'a Plan,
    },
    Imported {
        imported: &'a [v1::ImportedObject],
    },
    Progress {
        progress: &'a [HostProgress],
        only_in_quorate: &'a [v1::ImportedObject],
    },
    Retrying {
        retrying: String,
    },
    Cancelled {
        cancelled: bool,
    },
    Done {
        done: bool,
        left_behind: &'a [v1::ImportedObject],
        unchecked: &'a [Unchecked],
        only_in_quorate: &'a [v1::ImportedObject],
    },
}

impl Migration {
    pub(super) async fn new(
        source: Source,
        definitions: &Definitions,
        only: Option<String>,
        client: Client,
        output: Output,
    ) -> Result<Self, Failure> {
        let names = definitions.virtual_hosts().into_iter();
        let names = names.filter(|name| only.as_deref().is_none_or(|only| only == *name));
        let hosts: Vec<Host> = names.map(|name| Host::new(name, &client)).collect();

        if hosts.is_empty() {
            let name = only.map(|name| format!(" {name:?}")).unwrap_or_default();
            return Err(Failure::Usage(format!("RabbitMQ has no virtual host{name}")));
        }

        let cluster_id = client.serving_status().await?.cluster_id;
        let own_user = client.who_am_i().await?.user;
        let record = ImportRecord::read(definitions, &cluster_id, only.as_deref());
        Ok(Self { source, only, hosts, record, cluster_id, own_user, client, output })
    }

    /// Refuses the cluster's own URL, with which each link would return its messages to their queue forever.
    pub(super) fn check_is_other_cluster(&self, overview: &Json) -> Result<(), Failure> {
        if overview["cluster_id"] == self.cluster_id {
            let text =
                "the URL belongs to the destination: name RabbitMQ in the URL, and Quorate with --nodes";
            return Err(Failure::Usage(text.to_owned()));
        }
        Ok(())
    }

    /// Checks that the migration is possible, and prints its plan. Changes nothing.
    pub(super) async fn plan(&self, definitions: &Definitions) -> Result<Import, Failure> {
        let mut plan = Plan::new(&self.source);
        let snapshots = self.fetch(Freshness::Statistics).await?;
        if self.source.is_finishing {
            check_has_no_applications(&snapshots)?;
        }

        let names: BTreeSet<_> =
            snapshots.iter().flat_map(|host| &host.queues).map(|queue| &queue.name).collect();
        for name in self.source.forced.iter().filter(|name| !names.contains(name)) {
            plan.warnings.push(format!("--force names the queue {name}, which RabbitMQ does not have"));
        }

        for (host, snapshot) in self.hosts.iter().zip(&snapshots) {
            self.check_link(host.links().await?.map(|_| host)).await?;

            plan.add_host(&self.source, &host.name, snapshot);
            plan.unchecked.extend(unchecked::find(&self.source, &host.name, snapshot).await?);
            if definitions.has_free_nacks() {
                plan.warn_of_counted_nacks(&host.name, snapshot);
            }

            let user = self.source.amqp.user();
            if definitions.denies_reading(user, &host.name) {
                plan.warnings.push(format!(
                    "{user} may not read the queues of {}: set its permissions on RabbitMQ",
                    host.name
                ));
            }
        }

        let selection = self.selection(definitions);
        if definitions.leaves_out_own_user(&selection) {
            let user = &self.own_user;
            plan.warnings
                .push(format!("the user {user} runs this command, so it keeps its password in Quorate"));
        }

        let everything = definitions.select(&selection);
        let missing = objects_of(&only_new(&self.client, everything.clone()).await?);
        let pending = self.without_imported(everything.clone(), &missing, &snapshots);
        let file = only_new(&self.client, pending.clone()).await?;

        plan.warn_of_existing_users(&file);

        let mut preview = import(&self.client, &file, true).await?;
        // This also counts a new queue or exchange that Quorate already has with other arguments.
        preview.missing_objects = import(&self.client, &pending, true).await?.missing_objects;

        let differences = import(&self.client, &everything, true).await?;
        let planned = BTreeSet::from_iter(preview.objects.iter().map(identity));
        let unplanned = differences.objects.into_iter().filter(|object| !planned.contains(&identity(object)));
        plan.import =
            preview.objects.iter().cloned().chain(unplanned.map(leftovers::of_definition)).collect();

        self.output.result(plan.text(), &Event::Plan { plan: &plan })?;
        Ok(Import { file, everything: objects_of(&everything), preview })
    }

    pub(super) async fn import(&self, planned: &Import, allows_skipped: bool) -> Result<(), Failure> {
        let mut report = import(&self.client, &planned.file, false).await?;
        let imported = report.objects.clone();
        self.record_import(planned).await?;

        // A dry run does not find every conflict.
        let foreseen: BTreeSet<_> = planned.preview.objects.iter().map(identity).collect();
        report.objects.retain(|object| !foreseen.contains(&identity(object)));
        let surprises = exceptions(&report.objects).map(|table| table + "\n\n").unwrap_or_default();

        self.output
            .result(surprises + "Imported the definitions.", &Event::Imported { imported: &imported })?;
        check_complete(&report, allows_skipped)
    }

    /// Only `--finish` ends this, when RabbitMQ has neither messages nor applications. It outlasts the failures of both brokers.
    pub(super) async fn move_messages(&mut self) -> Result<(), Failure> {
        if !self.source.is_finishing {
            self.output.note(
                "Now move the consumers to Quorate, and then the publishers. Keep this command running, because it gives the \
                 queues their links. When all have moved, interrupt it, and run it with --finish.\n",
            );
        }

        let mut shown = String::new();
        loop {
            let started_at = Instant::now();

            match self.advance(&mut shown).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(failure) if failure.exit() == Exit::Retryable => {
                    let text = format!("trying again: {failure}");
                    self.show(&mut shown, text, &Event::Retrying { retrying: failure.to_string() })?;
                }
                Err(failure) => return Err(failure),
            }

            // With many queues, looking must not keep RabbitMQ busy.
            sleep(POLL_INTERVAL + started_at.elapsed().min(10 * POLL_INTERVAL)).await;
        }
    }

    /// Deletes the links, and restores the delivery limits. The messages stay where they are.
    pub(super) async fn cancel(&self) -> Result<(), Failure> {
        // A link returns the messages that it holds, which must happen while the limits are lifted.
        loop {
            // A run that is still open can create a link until it notices the deletions.
            self.delete_links().await?;
            sleep(SETTLE_TIME).await;

            let open: u64 =
                self.fetch(Freshness::Statistics).await?.iter().map(|host| host.link_connections).sum();
            if open == 0 {
                break;
            }
            self.output
                .note(format!("waiting until RabbitMQ has closed {}", counted(open, "link connection")));
        }

        self.restore_limits().await?;
        self.record.delete(&self.source.api).await?;
        self.output.result(
            "Deleted the links, and restored the delivery limits.",
            &Event::Cancelled { cancelled: true },
        )
    }

    fn selection<'a>(&'a self, definitions: &'a Definitions) -> Selection<'a> {
        let mut virtual_hosts = definitions.virtual_hosts();
        virtual_hosts.retain(|name| self.only.as_deref().is_none_or(|only| only == *name));

        Selection { virtual_hosts, has_all_users: self.only.is_none(), own_user: &self.own_user }
    }

    /// Removes the objects of earlier imports. A `missing` queue that expires remains with its bindings, because it can vanish from
    /// Quorate before its consumers have moved.
    fn without_imported(&self, file: Json, missing: &Objects, snapshots: &[HostSnapshot]) -> Json {
        let mut expiring = BTreeSet::new();
        for (host, snapshot) in self.hosts.iter().zip(snapshots) {
            let queues = snapshot.queues.iter().filter(|queue| queue.has("expires"));
            expiring.extend(queues.map(|queue| (host.name.as_str(), Some(queue.name.as_str()))));
        }

        let missing_queues = missing.values().filter(|(list, _)| list == "queues");
        let expired: BTreeSet<_> = missing_queues
            .map(|(_, queue)| (field(queue, "vhost"), Some(field(queue, "name"))))
            .filter(|queue| expiring.contains(queue))
            .collect();

        let mut imported = objects_of(&file);
        imported.retain(|identity, (list, object)| {
            self.record.contains(identity)
                && !expired.contains(&(field(object, "vhost"), queue_of(list, object)))
        });
        without(file, &imported)
    }

    /// Leaves out the skipped objects, so that the next run tries them again. RabbitMQ's export is not atomic, so a binding can appear
    /// before its queue.
    async fn record_import(&self, planned: &Import) -> Result<(), Failure> {
        let skipped = objects_of(&only_new(&self.client, planned.file.clone()).await?);
        let imported: Vec<_> =
            planned.everything.keys().filter(|identity| !skipped.contains_key(*identity)).collect();

        match self.record.store(&self.source.api, &imported).await {
            Err(Failure::SourceRefused(why)) => {
                self.output.note(format!(
                    "warning: the next run will bring back what you delete in Quorate, because {why}"
                ));
                Ok(())
            }
            result => result,
        }
    }

    /// Returns whether the migration has ended.
    async fn advance(&mut self, shown: &mut String) -> Result<bool, Failure> {
        let snapshots = self.fetch(Freshness::Statistics).await?;

        let mut progress = Vec::new();
        for (host, snapshot) in self.hosts.iter_mut().zip(&snapshots) {
            progress.push(host.advance(&self.source, snapshot).await?);
        }

        if self.source.is_finishing && progress.iter().all(|host| host.is_idle) {
            let text = "Checking that RabbitMQ stays empty.".to_owned();
            self.show(shown, text, &Event::Progress { progress: &progress, only_in_quorate: &[] })?;
            return self.finish().await;
        }

        let mut bindings = self.only_in_quorate(&self.fetch_definitions().await?).await?;
        bindings.retain(|object| object.kind == "binding");
        for binding in &mut bindings {
            binding.detail = "it misses the messages that are published on RabbitMQ: add it there".to_owned();
        }

        let hosts: Vec<String> = progress.iter().map(HostProgress::text).collect();
        let text = hosts.join("\n") + &exceptions(&bindings).unwrap_or_default();
        self.show(shown, text, &Event::Progress { progress: &progress, only_in_quorate: &bindings })?;
        Ok(false)
    }

    /// Returns the selected objects that RabbitMQ has now.
    async fn fetch_definitions(&self) -> Result<Json, Failure> {
        let definitions = Definitions::fetch(&self.source.api).await?;

        Ok(definitions.select(&self.selection(&definitions)))
    }

    /// The users, and the objects of the migrated virtual hosts, that RabbitMQ's definitions lack.
    async fn only_in_quorate(&self, rabbitmq: &Json) -> Result<Vec<v1::ImportedObject>, Failure> {
        let own = Definitions::export(&self.client).await?;
        let own = own.select(&self.selection(&own));

        let mut surplus = leftovers::of_surplus(&objects_of(&own), &objects_of(rabbitmq));
        surplus.retain(|object| {
            object.kind == "user" || self.hosts.iter().any(|host| host.name == object.virtual_host)
        });
        Ok(surplus)
    }

    /// Ends the migration, unless the live figures contradict the statistics. The next round then creates the links again.
    async fn finish(&self) -> Result<bool, Failure> {
        if !self.fetch(Freshness::Live).await?.iter().all(HostSnapshot::is_empty) {
            return Ok(false);
        }
        self.delete_links().await?;

        // One look can miss a message that expires from one queue into another.
        let mut snapshots = Vec::new();
        for _ in 0..2 {
            sleep(SETTLE_TIME).await;

            snapshots = self.fetch(Freshness::Live).await?;
            if !snapshots.iter().all(|host| host.is_empty() && host.applications.is_empty()) {
                return Ok(false);
            }
        }

        let everything = self.fetch_definitions().await?;
        let differences = import(&self.client, &everything, true).await?.objects;
        let mut left = Vec::from_iter(differences.into_iter().map(leftovers::of_definition));
        let mut unchecked = Vec::new();
        for (host, snapshot) in self.hosts.iter().zip(&snapshots) {
            unchecked.extend(unchecked::find(&self.source, &host.name, snapshot).await?);
            left.extend(leftovers::of_host(
                &host.name,
                snapshot,
                &host.all_links().await?.unwrap_or_default(),
            ));
        }
        let surplus = self.only_in_quorate(&everything).await?;

        self.restore_limits().await?;

        let event =
            Event::Done { done: true, left_behind: &left, unchecked: &unchecked, only_in_quorate: &surplus };
        self.output.result(describe_end(&left, &unchecked, &surplus), &event)?;
        Ok(true)
    }

    /// Fails if the nodes would refuse the links, for example because RabbitMQ is not on their allow-list. A virtual host that
    /// does not exist yet is represented by the default one.
    async fn check_link(&self, host: Option<&Host>) -> Result<(), Failure> {
        let client = host.map_or_else(|| self.client.vhost(VhostName::DEFAULT), |host| host.client.clone());
        let virtual_host = host.map_or("/", |host| &host.name);

        let definition = link_definition(&self.source.amqp, virtual_host, "check", LinkOptions::default());
        Ok(client.check_link(&v1::LinkKey::shovel(&link_name("check")), &definition).await?)
    }

    /// Returns a snapshot for each of `self.hosts`.
    async fn fetch(&self, freshness: Freshness) -> Result<Vec<HostSnapshot>, Failure> {
        let mut snapshot = Snapshot::fetch(&self.source.api, self.only.as_deref(), freshness).await?;

        Ok(self.hosts.iter().map(|host| snapshot.take(&host.name)).collect())
    }

    async fn delete_links(&self) -> Result<(), Failure> {
        for host in &self.hosts {
            host.delete_links().await?;
        }

        Ok(())
    }

    async fn restore_limits(&self) -> Result<(), Failure> {
        for host in &self.hosts {
            delivery_limits::restore(&self.source.api, &host.name).await?;
        }

        Ok(())
    }

    /// Prints a state unless it equals the last one.
    fn show(&self, shown: &mut String, text: String, event: &Event<'_>) -> Result<(), Failure> {
        if *shown != text {
            self.output.result(&text, event)?;
            *shown = text;
        }

        Ok(())
    }
}

impl Import {
    /// Fails if the import would lose messages, or leave out an object that they need.
    pub(super) fn check(&self, allows_skipped: bool) -> Result<(), Failure> {
        if self.preview.removed_messages > 0 {
            let removed = counted(self.preview.removed_messages, "waiting message");
            return Err(Failure::Refused(Refusal::new(
                Reason::WouldDeleteMessages,
                format!(
                    "RabbitMQ's policies would remove {removed} from Quorate's queues: consume or purge them first"
                ),
            )));
        }

        check_complete(&self.preview, allows_skipped)
    }
}

/// Says that everything has moved only if no place is unchecked.
fn describe_end(
    left: &[v1::ImportedObject],
    unchecked: &[Unchecked],
    surplus: &[v1::ImportedObject],
) -> String {
    let mut text = "Done. The links are deleted, and the delivery limits are restored.".to_owned();

    text += &match (unchecked::section(unchecked), exceptions(left)) {
        (None, None) => " Everything has moved.".to_owned(),
        (None, Some(left)) => format!("\n\nEverything has moved, except:\n{left}"),
        (Some(unchecked), None) => format!("\n\n{unchecked}"),
        (Some(unchecked), Some(left)) => format!("\n\n{unchecked}\n\nNot moved:\n{left}"),
    };
    text.extend(exceptions(surplus).map(|table| format!("\n\nOnly in Quorate:\n{table}")));
    text
}

/// A drain would take the messages of a consumer that has not moved.
fn check_has_no_applications(snapshots: &[HostSnapshot]) -> Result<(), Failure> {
    let Some(client) = snapshots.iter().flat_map(|host| host.applications.keys()).next() else {
        return Ok(());
    };

    Err(Failure::SourceRefused(format!(
        "cannot finish, because the user {:?} is connected to RabbitMQ from {:?}: move or stop all clients, which a run without \
         --finish lists",
        client.user, client.host
    )))
}

fn identity(object: &v1::ImportedObject) -> [String; 4] {
    [&object.action, &object.kind, &object.virtual_host, &object.name].map(String::clone)
}
