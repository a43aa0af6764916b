//! The calls for sessions, and for reading messages without consuming them.

use super::stream::while_permitted;
use super::{Admin, calls};
use crate::admin::Responses;
use crate::admin::reader::{self, inspect, tail, trace};
use crate::messaging::{MessagingParts, sessions};
use quorate_auth::Caller;
use quorate_auth::Requirement::{self, AnyInVhost, MessagingIn, OnAllNames, OnName, OnSomeName};
use quorate_types::Permission::{Administer, Consume, Publish};
use quorate_types::{Filter, Refusal, Selector};
use quorate_wire::v1;

calls! {
    |admin, request|

    // Publishing need not be permitted, because admin changes use sessions too.
    open_session(v1::OpenSessionRequest) -> v1::OpenSessionResponse {
        needs: [MessagingIn(&request.vhost)],
        audit: None,
        opens_session: true,
        handler: sessions::open_session(admin.gateway(), &admin.parts().pressure, request, &admin.client),
    }

    open_producer(v1::OpenProducerRequest) -> v1::OpenProducerResponse {
        needs: [OnSomeName(Publish, &request.vhost)],
        audit: None,
        opens_session: true,
        handler: sessions::open_producer(admin.gateway(), request, &admin.client),
    }

    close_session(v1::CloseSessionRequest) -> v1::CloseSessionResponse {
        needs: [MessagingIn(&request.vhost)],
        audit: None,
        handler: sessions::close_session(admin.gateway(), request, &admin.client),
    }

    peek(v1::PeekRequest) -> v1::PeekResponse {
        needs: [OnName(Consume, &request.vhost, &request.queue)],
        audit: None,
        handler: peek_unless_owned(admin, request),
    }

    trace(v1::TraceRequest) -> v1::TraceResponse {
        needs: to_trace(request),
        audit: None,
        handler: trace::trace(&admin.cluster().local, request, admin.caller()),
    }

    read(v1::ReadRequest) -> Responses<v1::ReadResponse> {
        needs: Requirement::to_read(&request.vhost, &request.topic),
        audit: None,
        handler: read_while_permitted(admin, request.clone()),
    }

    // The handler also checks the filter, as for a binding.
    tail(v1::TailRequest) -> Responses<v1::TailResponse> {
        needs: Requirement::to_receive(&request.vhost, &request.topic),
        audit: None,
        handler: tail_while_permitted(admin, request.clone()),
    }
}

/// A search for an ID returns only the messages that the caller may inspect.
fn to_trace(request: &v1::TraceRequest) -> Vec<Requirement<'_>> {
    if request.id.is_empty() {
        Requirement::to_read(&request.vhost, &request.topic).collect()
    } else {
        vec![AnyInVhost(&request.vhost)]
    }
}

async fn read_while_permitted(
    admin: &Admin,
    request: v1::ReadRequest,
) -> Result<Responses<v1::ReadResponse>, Refusal> {
    let MessagingParts { serving, metrics, .. } = &**admin.parts();
    let messages = reader::read(admin.gateway(), serving, metrics, &request, admin.admission()).await?;
    Ok(while_permitted(messages, admin.caller(), move |caller| {
        Requirement::to_read(&request.vhost, &request.topic).try_for_each(|need| caller.check(need))
    }))
}

async fn tail_while_permitted(
    admin: &Admin,
    request: v1::TailRequest,
) -> Result<Responses<v1::TailResponse>, Refusal> {
    let filter = request.filter.as_deref().map_or_else(|| Filter::all(""), Filter::pattern);
    let filter = filter.map_err(Refusal::invalid)?;

    let selectors = [Selector::from(filter.clone())];
    let v1::TailRequest { vhost, topic, .. } = request.clone();
    let permitted = move |caller: &Caller| caller.authorize(&vhost, |rules| rules.select(&topic, &selectors));
    permitted(&admin.client.caller)?;

    let MessagingParts { serving, liveness, .. } = &**admin.parts();
    let watched = &admin.services.watched_topics;
    let messages =
        tail::tail(admin.gateway(), serving, liveness, watched, &admin.client, &request, filter).await?;
    Ok(while_permitted(messages, admin.caller(), permitted))
}

async fn peek_unless_owned(admin: &Admin, request: &v1::PeekRequest) -> Result<v1::PeekResponse, Refusal> {
    if !admin.client.caller.may(OnAllNames(Administer, &request.vhost)) {
        let name = quorate_wire::queue(&request.queue)?;
        let replica = admin.gateway().replica_of(&request.vhost).await?;
        replica.read(|machine| machine.vhost().map_or(Ok(()), |state| state.check_owner(&name, None)))?;
    }

    inspect::peek(admin.gateway(), request, admin.admission()).await
}
