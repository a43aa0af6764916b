//! Makes a change that a request of `quorate.v1.Admin` asks for, on the same path as the changes of other protocols.

use super::operations::{ChangeContext, VhostChange};
use crate::data::delivery::MessageForm;
use crate::data::gateway::Gateway;
use crate::messaging::{MessagingParts, OpenOptions, Vhost, session_ids};
use crate::net::Client;
use quorate_auth::{Dialect, Requirement};
use quorate_machine::{Envelope, Origin};
use quorate_types::{Permission, Refusal, UserName};
use quorate_wire::v1;
use std::sync::Arc;

const OPTIONS: OpenOptions = OpenOptions {
    client_retries: true,
    is_long_lived: false,
    administrators_impersonate: false,
    form: MessageForm::Grpc,
};

pub(crate) async fn change<Q: VhostChange>(
    gateway: &Gateway,
    parts: &Arc<MessagingParts>,
    client: &Client,
    request: &Q,
) -> Result<Q::Response, Refusal> {
    let caller = &client.caller;
    let op = request.operation(&ChangeContext {
        create_topics: parts.limits.auto_create_topics,
        user: caller.user().and_then(|name| UserName::parse(name).ok()),
        is_administrator: caller.may(Requirement::OnAllNames(Permission::Administer, request.vhost())),
    })?;

    let view = gateway.vhost(request.vhost()).await?;
    let group = view.group;
    let vhost = Vhost {
        gateway: gateway.clone(),
        parts: Arc::clone(parts),
        client: client.clone(),
        name: view.name,
        group,
    }
    .open(OPTIONS)
    .await?;
    // The checks must see a queue that another client has just made exclusive.
    vhost.catch_up().await?;

    let origin = match request.request_id() {
        // The client sent no sequence number, so the gateway numbers the operation in this node's session.
        None => Origin::Unnumbered,
        Some(v1::RequestId { session, sequence }) => Origin::Session {
            session: session_ids::from_client(gateway.cluster(), group, session)?,
            sequence,
        },
    };
    if let (Origin::Session { session, .. }, Some(user)) = (&origin, caller.user()) {
        gateway.check_session_user(group, *session, session_ids::owner_of_user(user)).await?;
    }

    Q::response(&vhost.check_and_apply(Envelope { origin, op }, Dialect::Native).await?)
}
