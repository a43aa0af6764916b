//! Plans the import of roles, users, permissions and quotas.

use super::fields::{Fields, decode_json};
use super::file::File;
use super::identity::Object;
use super::native::parse_quota;
use super::restored_user::{KEPT, plan_restore};
use super::steps::{Report, Step, final_outcome};
use super::users::{
    add_permissions, add_topic_permission, parse_patterns, parse_user, permissions_json, problem_with_hash,
    topic_permissions_json,
};
use crate::admin::access::{AccessService, parse_role, roles};
use crate::admin::read_system;
use crate::config::auth::DefaultUser;
use quorate_auth::{Digest, Passwords, tags};
use quorate_machine::{
    AccessChange, PasswordHash, Quota, QuotaTarget, RoleRecord, System, SystemOp, UserChange, UserRecord,
};
use quorate_types::{Refusal, RoleName, UserName, VhostName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// RabbitMQ's first user, whose password is its name.
const GUEST: &str = "guest";

/// Where a file comes from, which decides what it may overwrite.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// Perhaps another broker, whose users only happen to have the same names.
    Unknown,
    Backup,
    /// The `definitions_file` of a node.
    Settings,
}

/// The users, roles and quotas of the cluster.
pub(super) struct Access {
    pub(super) users: BTreeMap<UserName, Arc<UserRecord>>,
    pub(super) roles: Vec<Arc<RoleRecord>>,
    pub(super) quotas: BTreeMap<QuotaTarget, Quota>,
}

impl Access {
    pub(super) fn of(system: &System) -> Self {
        let users = system.users().map(|user| (user.name.clone(), Arc::clone(user))).collect();

        Self { users, roles: system.roles().cloned().collect(), quotas: system.quotas() }
    }
}

/// Returns the steps for roles and quotas, and the steps for users, which must follow them.
pub(super) async fn plan(
    service: &AccessService,
    file: &File<'_>,
    origin: Origin,
    report: &mut Report,
) -> Result<[Vec<Step>; 2], Refusal> {
    let current = read_system(&service.gateway, Access::of).await?;
    let mut planner = Planner {
        roles: current.roles.iter().map(|role| role.name.clone()).collect(),
        current,
        origin,
        report,
        users: BTreeMap::new(),
        skipped_users: BTreeSet::new(),
        optional_users: BTreeSet::from([GUEST.to_owned()]),
    };

    let mut steps = Vec::new();
    steps.extend(file.cluster.list("roles").into_iter().filter_map(|fields| planner.role(fields)));
    steps.extend(file.cluster.list("quotas").into_iter().filter_map(|fields| planner.quota(fields)));

    for fields in file.cluster.list("users") {
        planner.plan_user(fields, file.default_digest, &service.passwords).await?;
    }
    for fields in file.cluster.list("topic_permissions") {
        planner.add_topic_permission(fields);
    }
    for fields in file.cluster.list("permissions") {
        planner.add_permission(fields);
    }

    let users = std::mem::take(&mut planner.users);
    Ok([steps, users.into_iter().filter_map(|(name, change)| planner.user_step(name, change)).collect()])
}

/// The names of the users of a file that an import accepts after `first` has been created.
pub(crate) async fn importable_users(
    text: &[u8],
    first: &DefaultUser,
    passwords: &Passwords,
) -> Result<Vec<String>, Refusal> {
    let json = decode_json(text)?;
    let file = File::new(&json, None, &mut Report::default())?;
    let accepts_guest = first.name == GUEST && first.password == GUEST;

    let mut names = Vec::new();
    for fields in file.cluster.list("users") {
        let is_ignored = !accepts_guest && is_default_guest(fields, file.default_digest, passwords).await?;
        if !is_ignored && problem_with_hash(fields, file.default_digest).is_none() {
            names.push(fields.label("name").to_owned());
        }
    }
    Ok(names)
}

struct Planner<'a> {
    current: Access,
    origin: Origin,
    report: &'a mut Report,
    /// The roles of the cluster and of the file, except for the built-in one.
    roles: BTreeSet<RoleName>,
    /// The state that the file asks for.
    users: BTreeMap<UserName, UserChange>,
    skipped_users: BTreeSet<String>,
    /// The users whose permissions are valid even if the user does not exist.
    optional_users: BTreeSet<String>,
}

impl Planner<'_> {
    fn role(&mut self, fields: Fields<'_>) -> Option<Step> {
        let object = Object::of("roles", "", fields);
        let role =
            self.report.unless_skipped(&object, fields.deserialize().and_then(|role| parse_role(&role)))?;
        self.roles.insert(role.name.clone());

        let is_equal = self
            .current
            .roles
            .iter()
            .find(|current| current.name == role.name)
            .map(|current| **current == role);
        self.put(object, is_equal, SystemOp::Access(AccessChange::PutRole { role }))
    }

    fn quota(&mut self, fields: Fields<'_>) -> Option<Step> {
        let object = Object::of("quotas", "", fields);
        let (target, quota) = self.report.unless_skipped(&object, parse_quota(fields))?;

        let is_equal = self.current.quotas.get(&target).map(|current| *current == quota);
        self.put(object, is_equal, SystemOp::PutQuota { target, quota })
    }

    /// `is_equal` compares the object with the existing one, if there is one.
    fn put(&mut self, object: Object, is_equal: Option<bool>, op: SystemOp) -> Option<Step> {
        match is_equal {
            None => Some(Step::new(op, [object.created()])),
            Some(true) => None,
            Some(false) if self.origin == Origin::Backup => {
                self.report.unless_skipped(&object, Err(Refusal::invalid(KEPT)))
            }
            Some(false) => Some(Step::new(op, [object.changed("")])),
        }
    }

    async fn plan_user(
        &mut self,
        fields: Fields<'_>,
        digest: Digest,
        passwords: &Passwords,
    ) -> Result<(), Refusal> {
        let name = fields.label("name").to_owned();
        let object = Object::of("users", "", fields);

        if self.opens_guest(fields, digest, passwords).await? {
            self.report
                .ignore(object, "it has the default password, which RabbitMQ accepts only from localhost");
        } else if let Some(problem) = problem_with_hash(fields, digest) {
            self.report.leave_different(object, problem.message);
            self.optional_users.insert(name.clone());
        } else {
            let added = final_outcome(self.add_user(fields, digest, passwords).await)?;
            if self.report.unless_skipped(&object, added).is_some() {
                return Ok(());
            }
        }

        // A node's own file means the existing user, so that user still gets its permissions.
        if self.origin != Origin::Settings {
            self.skipped_users.insert(name);
        }
        Ok(())
    }

    /// Whether an entry would give `guest` its default password, which it does not have yet.
    async fn opens_guest(
        &self,
        fields: Fields<'_>,
        digest: Digest,
        passwords: &Passwords,
    ) -> Result<bool, Refusal> {
        if self.origin == Origin::Backup || !is_default_guest(fields, digest, passwords).await? {
            return Ok(false);
        }

        let guest = self.current.users.values().find(|user| user.name.as_str() == GUEST);
        Ok(!is_guest_password(guest.and_then(|user| user.password.as_ref()), passwords).await?)
    }

    async fn add_user(
        &mut self,
        fields: Fields<'_>,
        digest: Digest,
        passwords: &Passwords,
    ) -> Result<(), Refusal> {
        let name = UserName::parse(fields.text("name")?).map_err(Refusal::invalid)?;
        let current = self.current.users.get(&name).map(Arc::as_ref);

        let mut change =
            parse_user(fields, current.and_then(|user| user.password.as_ref()), digest, passwords).await?;
        let demoted =
            current.zip(change.tags.as_ref()).and_then(|(user, new)| tags::roles_after_demotion(user, new));
        change.tags.get_or_insert_default();
        change.roles = fields.words("roles")?.map(|names| roles(&names)).transpose()?;

        let is_unknown = |role: &&RoleName| role.as_str() != RoleName::ADMIN && !self.roles.contains(*role);
        if let Some(role) = change.roles.iter().flatten().find(is_unknown) {
            return Err(Refusal::invalid(format_args!("role {role} does not exist")));
        }
        if self.origin == Origin::Unknown && current.is_some_and(|current| takes_over_roles(current, &change))
        {
            return Err(Refusal::invalid(
                "a user with this name has another password, and roles that the file does not grant",
            ));
        }

        for limit in fields.map("limits").unwrap_or_default().keys() {
            self.report.ignore(
                Object::new("user limit", "", format!("{limit} of {name}")),
                "Quorate limits users with quotas instead",
            );
        }
        self.users.insert(name, UserChange { roles: change.roles.or(demoted), ..change });

        Ok(())
    }

    /// The change of the user that a permission names, and its virtual host.
    fn change_for(&mut self, fields: Fields<'_>) -> Result<(&mut UserChange, VhostName), Refusal> {
        let name = UserName::parse(fields.text("user")?).map_err(Refusal::invalid)?;
        let vhost = VhostName::parse(fields.text("vhost")?).map_err(Refusal::invalid)?;

        if self.skipped_users.contains(name.as_str()) {
            return Err(Refusal::invalid("its user is skipped"));
        }
        if !self.users.contains_key(&name) && !self.current.users.contains_key(&name) {
            return Err(Refusal::invalid("its user does not exist"));
        }

        Ok((self.users.entry(name).or_default(), vhost))
    }

    fn add_permission(&mut self, fields: Fields<'_>) {
        let added = self
            .change_for(fields)
            .and_then(|(change, vhost)| add_permissions(change, &vhost, parse_patterns(fields)?));

        if let Err(refusal) = added {
            self.skip_permission(Object::of("permissions", "", fields), fields, &refusal);
        }
    }

    /// A user who lost a topic permission would gain access. So an invalid one leaves its user as it is.
    fn add_topic_permission(&mut self, fields: Fields<'_>) {
        // RabbitMQ never checks the routing keys of the default exchange.
        if fields.label("exchange").is_empty() {
            return;
        }

        let added =
            self.change_for(fields).and_then(|(change, vhost)| add_topic_permission(change, &vhost, fields));
        let Err(refusal) = added else { return };
        self.skip_permission(topic_permission_object(fields), fields, &refusal);

        let user = fields.label("user");
        self.skipped_users.insert(user.to_owned());
        if UserName::parse(user).is_ok_and(|name| self.users.remove(&name).is_some()) {
            self.report.skip(Object::new("user", "", user), "one of its topic permissions is invalid");
        }
    }

    fn skip_permission(&mut self, object: Object, fields: Fields<'_>, refusal: &Refusal) {
        let user = fields.label("user");
        let mut known = self.users.keys().chain(self.current.users.keys());

        if self.optional_users.contains(user) && !known.any(|name| name.as_str() == user) {
            self.report.ignore(object, &refusal.message);
        } else {
            self.report.skip(object, &refusal.message);
        }
    }

    fn user_step(&mut self, name: UserName, change: UserChange) -> Option<Step> {
        let object = Object::new("user", "", &name);
        let current = self.current.users.get(&name).map(Arc::as_ref);

        let old = current.cloned().unwrap_or_else(|| UserRecord::new(name.clone(), None, Vec::new()));
        let is_kept = current.is_some() && self.origin == Origin::Backup;
        let change = if is_kept { plan_restore(&old, &change, self.report) } else { change };
        let new = old.with(&change);

        let mut lines = Vec::new();
        let old_permissions = permissions_json(&old);
        for permission in
            permissions_json(&new).iter().filter(|permission| !old_permissions.contains(permission))
        {
            let exists = old_permissions.iter().any(|old| old["vhost"] == permission["vhost"]);
            let object = Object::of("permissions", "", Fields(permission));
            lines.push(if exists { object.changed("") } else { object.created() });
        }

        let old_topic_permissions = topic_permissions_json(&old);
        for permission in
            topic_permissions_json(&new).iter().filter(|new| !old_topic_permissions.contains(new))
        {
            let object = topic_permission_object(Fields(permission));
            let exists =
                old_topic_permissions.iter().any(|old| topic_permission_object(Fields(old)) == object);
            lines.push(if exists { object.changed("") } else { object.created() });
        }

        let access_change = if current.is_none() {
            lines.push(object.created());
            AccessChange::CreateUser { user: new, only_if_first: false }
        } else if new == old {
            return None;
        } else {
            let fields = [
                ("password", new.password != old.password),
                ("tags", new.tags != old.tags),
                ("roles", new.roles != old.roles),
            ];
            lines.extend(
                fields
                    .into_iter()
                    .filter(|(_, differs)| *differs)
                    .map(|(field, _)| object.clone().changed(format!("new {field}"))),
            );
            AccessChange::ChangeUser { user: name, change }
        };

        Some(Step::new(SystemOp::Access(access_change), lines))
    }
}

/// Whether an entry describes `guest` with the password `guest`.
async fn is_default_guest(
    fields: Fields<'_>,
    digest: Digest,
    passwords: &Passwords,
) -> Result<bool, Refusal> {
    if fields.label("name") != GUEST {
        return Ok(false);
    }

    let change = final_outcome(parse_user(fields, None, digest, passwords).await)?;
    let hash = change.ok().and_then(|change| change.password.flatten());
    is_guest_password(hash.as_ref(), passwords).await
}

async fn is_guest_password(hash: Option<&PasswordHash>, passwords: &Passwords) -> Result<bool, Refusal> {
    match hash {
        Some(hash) => passwords.matches(GUEST, hash).await,
        None => Ok(false),
    }
}

/// Whether the holder of the file's password would receive the roles of an existing user with the same name. An administrator
/// gains nothing by that.
fn takes_over_roles(current: &UserRecord, change: &UserChange) -> bool {
    let new = current.with(change);
    let keeps_roles = change.roles.is_none() && !current.roles.is_empty();
    let locks_out_administrator =
        new.password.is_none() && current.roles.iter().any(|role| role.as_str() == RoleName::ADMIN);

    new.password != current.password
        && keeps_roles
        && (!tags::is_administrator(&new.tags) || locks_out_administrator)
}

fn topic_permission_object(fields: Fields<'_>) -> Object {
    Object::of("topic_permissions", "", fields)
}
