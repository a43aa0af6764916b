//! Takes the links of a deleted user away from its name. They would otherwise run with the permissions of the next user of that name.

use crate::admin::definitions::call_all;
use crate::admin::link_admin::LinkAdmin;
use crate::admin::read_system;
use crate::admin::topology::listing::source::unless_deleted;
use futures::{FutureExt, StreamExt, stream};
use quorate_machine::{Link, LinkChange, LinkKind, System, VhostOp};
use quorate_types::{GroupId, Refusal, UserName};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Follows the name of an owner that was deleted.
pub const DELETED_OWNER_SUFFIX: &str = " (deleted)";
/// Leaves room for that suffix in the 254 bytes of a name.
const NAME_BYTES_MAX: usize = 240;

/// The most virtual hosts that are read at a time. Each answer can have 3 MiB.
const VHOSTS_AT_ONCE: usize = 16;

/// Gives the links of these users an owner that does not exist, and deletes their moves. Can be repeated.
///
/// Call this after the users are deleted, so that they store no further link, and an unavailable virtual host does not
/// keep them.
///
/// # Errors
/// The refusal of a virtual host. The links of the other virtual hosts are changed.
pub(crate) async fn disown(links: &LinkAdmin, users: &BTreeSet<UserName>) -> Result<(), Refusal> {
    if users.is_empty() {
        return Ok(());
    }

    let vhosts = read_system(&links.gateway, System::usable_vhosts).await?;

    let changes: Vec<_> = vhosts
        .iter()
        .map(|vhost| {
            let change =
                unless_deleted(&links.gateway, vhost.name.as_str(), || disown_in(links, vhost.group, users));
            change.map(move |result| (vhost, result)).boxed()
        })
        .collect();
    let mut results = stream::iter(changes).buffer_unordered(VHOSTS_AT_ONCE);

    let mut outcome = Ok(());
    while let Some((vhost, result)) = results.next().await {
        if let Err(refusal) = result {
            let text = format!(
                "the user is deleted, but may still own links in virtual host {}: {}; delete the user again",
                vhost.name, refusal.message
            );
            outcome = Err(Refusal::new(refusal.reason, text));
        }
    }
    outcome
}

async fn disown_in(links: &LinkAdmin, group: GroupId, users: &BTreeSet<UserName>) -> Result<(), Refusal> {
    let mut changes = Vec::new();
    for link in links.query(group).await?.rows {
        if let Some(owner) = link.owner.as_ref().filter(|owner| users.contains(*owner)) {
            changes.push(VhostOp::ChangeLink(without_owner(&link, owner)?).into());
        }
    }

    call_all(&links.gateway, group, &changes).await?.into_iter().try_for_each(|reply| reply.map(drop))
}

/// A link with a local end is then blocked. A pause would hide it from the alert, and any policymaker could end that pause.
fn without_owner(link: &Arc<Link>, owner: &UserName) -> Result<LinkChange, Refusal> {
    // Another user cannot take over a move. Its remaining messages stay in the source.
    if link.key.kind == LinkKind::Move {
        return Ok(LinkChange::Finish(Arc::clone(link)));
    }

    let name = owner.as_str();
    let name = format!("{}{DELETED_OWNER_SUFFIX}", &name[..name.floor_char_boundary(NAME_BYTES_MAX)]);
    let owner = UserName::parse(&name).map_err(Refusal::invalid)?;

    Ok(LinkChange::Put(Link { owner: Some(owner), ..Link::clone(link) }.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_machine::LinkKey;

    fn link(kind: LinkKind, owner: &str) -> Arc<Link> {
        Link::new(LinkKey::new(kind, "a"), [1; 16], UserName::parse(owner).ok(), "{}".to_owned()).into()
    }

    #[test]
    fn link_of_a_deleted_user_gets_another_owner_and_a_move_ends() {
        for (name, kept) in [("ann".to_owned(), "ann".to_owned()), ("é".repeat(127), "é".repeat(120))] {
            let owner = UserName::parse(&name).unwrap();
            let disowned = link(LinkKind::Shovel, &format!("{kept} (deleted)"));
            assert_eq!(without_owner(&link(LinkKind::Shovel, &name), &owner), Ok(LinkChange::Put(disowned)));

            let moving = link(LinkKind::Move, &name);
            assert_eq!(without_owner(&moving, &owner), Ok(LinkChange::Finish(moving)));
        }
    }
}
