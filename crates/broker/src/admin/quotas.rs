//! `quorate.v1.Quotas`: manages the quotas of virtual hosts and users, which are stored in the system group (group 0).

use crate::admin::read_system;
use crate::data::gateway::Gateway;
use quorate_machine::{Op, Quota, QuotaTarget, System, SystemOp};
use quorate_types::{GroupId, Refusal};
use quorate_wire::v1::{self, quota};
use quorate_wire::{self as wire};

pub(crate) async fn put(
    gateway: &Gateway,
    request: &v1::PutQuotaRequest,
) -> Result<v1::PutQuotaResponse, Refusal> {
    let v1::Quota { scope, messages_per_second, bytes_per_second, streams_max } =
        request.quota.clone().unwrap_or_default();
    let quota = Quota { messages_per_second, bytes_per_second, streams_max };
    let op = Op::System(SystemOp::PutQuota { target: parse_scope(scope.as_ref())?, quota });
    gateway.call(GroupId::SYSTEM, op, gateway.deadline()).await?;
    Ok(v1::PutQuotaResponse {})
}

pub(crate) async fn delete(
    gateway: &Gateway,
    request: &v1::DeleteQuotaRequest,
) -> Result<v1::DeleteQuotaResponse, Refusal> {
    let target = parse_scope(request.quota.as_ref().and_then(|quota| quota.scope.as_ref()))?;
    gateway.call(GroupId::SYSTEM, SystemOp::DeleteQuota { target }, gateway.deadline()).await?;
    Ok(v1::DeleteQuotaResponse {})
}

pub(crate) async fn list(
    gateway: &Gateway,
    _: &v1::ListQuotasRequest,
) -> Result<v1::ListQuotasResponse, Refusal> {
    let quotas = read_system(gateway, System::quotas).await?;
    Ok(v1::ListQuotasResponse { quotas: quotas.iter().map(quota_to_proto).collect() })
}

fn parse_scope(scope: Option<&quota::Scope>) -> Result<QuotaTarget, Refusal> {
    match scope {
        Some(quota::Scope::Vhost(name)) => Ok(QuotaTarget::Vhost(wire::vhost(name)?)),
        Some(quota::Scope::User(name)) => Ok(QuotaTarget::User(name.clone())),
        None => Err(Refusal::invalid("a quota must name a virtual host or a user")),
    }
}

fn quota_to_proto((target, quota): (&QuotaTarget, &Quota)) -> v1::Quota {
    let target = match target {
        QuotaTarget::Vhost(name) => quota::Scope::Vhost(name.to_string()),
        QuotaTarget::User(name) => quota::Scope::User(name.clone()),
    };
    let Quota { messages_per_second, bytes_per_second, streams_max } = *quota;
    v1::Quota { scope: Some(target), messages_per_second, bytes_per_second, streams_max }
}
