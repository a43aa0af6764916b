//! The phases of a migration: the plan, the import, the move of the messages, and the end.

use super::definitions::{
    Definitions, Objects, Selection, field, file_of, import, objects_of, only_lists, only_new, without,
};
use super::delivery_limits;
use super::host::{Host, LinkOptions, Source, link_definition, link_name};
use super::leftovers;
use super::plan::{Plan, exceptions};
use super::progress::HostProgress;
use super::snapshot::{Freshness, HostSnapshot, Snapshot};
use crate::commands::transfer::definitions::{COLUMNS, check_complete};
use crate::output::failure::{Exit, Failure};
use crate::output::table_of;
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
    /// The objects that RabbitMQ had at the last look. If Quorate lacks one, a user may have deleted it there.
    seen: Objects,
    /// New objects that Quorate has not taken. RabbitMQ's export is not atomic, so a binding can appear before its exchange.
    skipped: Objects,
    client: Client,
    output: Output,
}

/// The result of [`Migration::plan`].
pub(super) struct Import {
    file: Json,
    preview: v1::ImportDefinitionsResponse,
}

/// One line of the JSON output.
#[derive(Serialize)]
#[serde(untagged)]
enum Event<'a> {
    Plan { plan: &'a Plan },
    Imported { imported: &'a [v1::ImportedObject] },
    Progress { progress: &'a [HostProgress], only_in_quorate: &'a [v1::ImportedObject] },
    Retrying { retrying: String },
    Cancelled { cancelled: bool },
    Done { done: bool, left_behind: &'a [v1::ImportedObject], only_in_quorate: &'a [v1::ImportedObject] },
}

impl Migration {
    pub(super) fn new(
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
        Ok(Self { source, only, hosts, seen: Objects::new(), skipped: Objects::new(), client, output })
    }

    /// Refuses the cluster's own URL, with which each link would return its messages to their queue forever.
    pub(super) async fn check_is_other_cluster(&self, overview: &Json) -> Result<(), Failure> {
        let Some(source) = overview["cluster_id"].as_str() else { return Ok(()) };

        if source == self.client.status().await?.cluster_id {
            let text =
                "the URL belongs to the destination: name RabbitMQ in the URL, and Quorate with --nodes";
            return Err(Failure::Usage(text.to_owned()));
        }
        Ok(())
    }

    /// Checks that the migration is possible, and prints its plan. Changes nothing.
    pub(super) async fn plan(&mut self, definitions: &Definitions) -> Result<Import, Failure> {
        let mut plan = Plan::new(&self.source);
        let mut new_hosts = BTreeSet::new();
        let mut is_in_use = false;
        let snapshots = self.fetch(Freshness::Statistics).await?;

        let names: BTreeSet<_> =
            snapshots.iter().flat_map(|host| &host.queues).map(|queue| &queue.name).collect();
        for name in self.source.forced.iter().filter(|name| !names.contains(name)) {
            plan.warnings.push(format!("--force names the queue {name}, which RabbitMQ does not have"));
        }

        for (host, snapshot) in self.hosts.iter().zip(&snapshots) {
            // Links follow the import. Repeating it would undo what the user has changed in Quorate since then.
            let links = host.links().await?;
            if links.as_ref().is_none_or(|links| links.is_empty()) {
                new_hosts.insert(host.name.as_str());
            }
            if links.is_some() && !host.client.queues().await?.is_empty() {
                is_in_use = true;
            }
            self.check_link(links.map(|_| host)).await?;

            plan.add_host(&self.source, &host.name, snapshot);
            let user = self.source.amqp.user();
            if definitions.denies_reading(user, &host.name) {
                plan.warnings.push(format!(
                    "{user} may not read the queues of {}: set its permissions on RabbitMQ",
                    host.name
                ));
            }
        }

        let own_user = self.client.who_am_i().await?.user;
        let has_all_users = self.only.is_none() && new_hosts.len() == self.hosts.len();
        let selection = Selection { virtual_hosts: new_hosts, has_all_users, own_user: &own_user };
        if definitions.leaves_out_own_user(&selection) {
            plan.warnings
                .push(format!("the user {own_user} runs this command, so it keeps its password in Quorate"));
        }

        let file = only_new(&self.client, definitions.select(&selection)).await?;
        let mut preview = import(&self.client, &file, true).await?;

        let everything = self.select_all(definitions).await?;
        let differences = import(&self.client, &everything, true).await?;
        let planned = BTreeSet::from_iter(preview.objects.iter().map(identity));
        let unplanned = differences.objects.into_iter().filter(|object| !planned.contains(&identity(object)));
        plan.import =
            preview.objects.iter().cloned().chain(unplanned.map(leftovers::of_definition)).collect();

        // After an earlier migration, the user may have deleted these in Quorate. A detail makes the plan name each.
        for object in plan.import.iter_mut().filter(|object| is_in_use && object.detail.is_empty()) {
            object.detail = "Quorate does not have it".to_owned();
        }
        if !selection.virtual_hosts.is_empty() {
            preview.missing_objects = differences.missing_objects;
        }
        self.seen = objects_of(&everything);

        self.output.result(plan.text(), &Event::Plan { plan: &plan })?;
        Ok(Import { file, preview })
    }

    pub(super) async fn import(&self, planned: &Import, allows_skipped: bool) -> Result<(), Failure> {
        let mut report = import(&self.client, &planned.file, false).await?;
        let imported = report.objects.clone();

        // A dry run does not find every conflict.
        let foreseen: BTreeSet<_> = planned.preview.objects.iter().map(identity).collect();
        report.objects.retain(|object| !foreseen.contains(&identity(object)));
        let surprises = exceptions(&report.objects).map(|table| table + "\n\n").unwrap_or_default();

        self.output
            .result(surprises + "Imported the definitions.", &Event::Imported { imported: &imported })?;
        check_complete(&report, allows_skipped)
    }

    /// Runs until RabbitMQ has neither messages nor applications. It outlasts the failures of both brokers.
    pub(super) async fn move_messages(&mut self) -> Result<(), Failure> {
        self.output.note(
            "Now move the consumers to Quorate, and then the publishers. The links keep running if you interrupt this command.\n",
        );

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
        self.delete_links().await?;

        // A link returns the messages that it holds, which must happen while the limits are lifted.
        loop {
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
        self.output.result(
            "Deleted the links, and restored the delivery limits.",
            &Event::Cancelled { cancelled: true },
        )
    }

    async fn select_all(&self, definitions: &Definitions) -> Result<Json, Failure> {
        let mut virtual_hosts = definitions.virtual_hosts();
        virtual_hosts.retain(|name| self.only.as_deref().is_none_or(|only| only == *name));
        let own_user = &self.client.who_am_i().await?.user;

        Ok(definitions.select(&Selection { virtual_hosts, has_all_users: self.only.is_none(), own_user }))
    }

    /// Imports the objects that were added or changed on RabbitMQ since the last call. Returns all of its objects.
    async fn follow_definitions(&mut self) -> Result<Json, Failure> {
        let definitions = Definitions::fetch(&self.source.api).await?;
        let everything = self.select_all(&definitions).await?;

        for name in definitions.virtual_hosts() {
            if self.only.is_none() && self.hosts.iter().all(|host| host.name != name) {
                self.hosts.push(Host::new(name, &self.client));
            }
        }

        let current = objects_of(&everything);
        let mut objects = leftovers::of_surplus(&self.seen, &current);

        if current.keys().any(|identity| !self.seen.contains_key(identity)) {
            self.seen.retain(|identity, _| !self.skipped.contains_key(identity));
            let mut file = only_new(&self.client, without(everything.clone(), &self.seen)).await?;
            // The end of the migration names the policies that would remove messages.
            if import(&self.client, &file, true).await?.removed_messages > 0 {
                file["policies"] = Json::Array(Vec::new());
                file["parameters"] = Json::Array(Vec::new());
            }

            objects.extend(import(&self.client, &file, false).await?.objects);
            self.skipped = objects_of(&only_new(&self.client, file).await?);
        }

        for (identity, (list, new)) in &current {
            if let Some((_, old)) = self.seen.get(identity).filter(|(_, old)| old != new) {
                objects.extend(self.import_change(&file_of(list, old), &file_of(list, new)).await?);
            }
        }

        if !objects.is_empty() {
            self.output.result(
                format!("Changed on RabbitMQ:\n{}\n", table_of(COLUMNS, &objects)),
                &Event::Imported { imported: &objects },
            )?;
        }
        self.seen = current;
        Ok(everything)
    }

    /// Follows a change only if Quorate still has the old version, and loses no message.
    async fn import_change(&self, old: &Json, new: &Json) -> Result<Vec<v1::ImportedObject>, Failure> {
        let is_untouched = import(&self.client, old, true).await?.objects.is_empty();
        let preview = import(&self.client, new, true).await?;

        // An imported link has all permissions, so only the version that an administrator has resumed may run.
        let component = field(&new["parameters"][0], "component");
        let is_link = component == "shovel" || component.starts_with("federation");

        if is_untouched && !is_link && preview.removed_messages == 0 {
            return Ok(import(&self.client, new, false).await?.objects);
        }
        Ok(preview.objects.into_iter().map(leftovers::of_definition).collect())
    }

    /// Returns whether the migration has ended.
    async fn advance(&mut self, shown: &mut String) -> Result<bool, Failure> {
        self.follow_definitions().await?;
        let snapshots = self.fetch(Freshness::Statistics).await?;

        let mut progress = Vec::new();
        for (host, snapshot) in self.hosts.iter_mut().zip(&snapshots) {
            progress.push(host.advance(&self.source, snapshot).await?);
        }

        let remaining: Vec<String> =
            progress.iter().filter(|host| !host.is_done).map(|host| host.text()).collect();
        if remaining.is_empty() {
            let text = "Checking that RabbitMQ stays empty.".to_owned();
            self.show(shown, text, &Event::Progress { progress: &progress, only_in_quorate: &[] })?;
            return self.finish().await;
        }

        let bindings = self.bindings_only_in_quorate(&snapshots).await?;
        let text = remaining.join("\n") + &exceptions(&bindings).unwrap_or_default();
        self.show(shown, text, &Event::Progress { progress: &progress, only_in_quorate: &bindings })?;
        Ok(false)
    }

    /// The bindings that miss the messages of the publishers on RabbitMQ.
    async fn bindings_only_in_quorate(
        &self,
        snapshots: &[HostSnapshot],
    ) -> Result<Vec<v1::ImportedObject>, Failure> {
        let in_use =
            self.hosts.iter().zip(snapshots).filter(|(_, snapshot)| !snapshot.applications.is_empty());
        let virtual_hosts = in_use.map(|(host, _)| host.name.as_str()).collect();
        let own = Definitions::export(&self.client).await?.select(&Selection {
            virtual_hosts,
            has_all_users: false,
            own_user: "",
        });

        let mut bindings = leftovers::of_surplus(&objects_of(&only_lists(&own, &["bindings"])), &self.seen);
        for binding in &mut bindings {
            binding.detail = "it misses the messages that are published on RabbitMQ: add it there".to_owned();
        }
        Ok(bindings)
    }

    /// Ends the migration, unless the live figures contradict the statistics. The next round then creates the links again.
    async fn finish(&mut self) -> Result<bool, Failure> {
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
        let everything = self.follow_definitions().await?;
        if self.hosts.len() > snapshots.len() {
            return Ok(false);
        }

        let differences = import(&self.client, &everything, true).await?.objects;
        let mut left = Vec::from_iter(differences.into_iter().map(leftovers::of_definition));
        for (host, snapshot) in self.hosts.iter().zip(&snapshots) {
            left.extend(leftovers::of_host(
                &host.name,
                snapshot,
                &host.all_links().await?.unwrap_or_default(),
            ));
        }
        let own = self.select_all(&Definitions::export(&self.client).await?).await?;
        let mut surplus = leftovers::of_surplus(&objects_of(&own), &self.seen);
        surplus.retain(|object| {
            object.kind == "user" || self.hosts.iter().any(|host| host.name == object.virtual_host)
        });

        self.restore_limits().await?;

        let mut text = "Done: no client is connected to RabbitMQ. The links are deleted, and the delivery limits are restored.".to_owned();
        text += &exceptions(&left).map_or(" Everything has moved.".to_owned(), |table| {
            format!("\n\nEverything has moved, except:\n{table}")
        });
        text.extend(exceptions(&surplus).map(|table| format!("\n\nOnly in Quorate:\n{table}")));
        self.output
            .result(text, &Event::Done { done: true, left_behind: &left, only_in_quorate: &surplus })?;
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

fn identity(object: &v1::ImportedObject) -> [String; 4] {
    [&object.action, &object.kind, &object.virtual_host, &object.name].map(String::clone)
}
