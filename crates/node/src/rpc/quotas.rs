//! `quorate.v1.Quotas`: manages the quotas of namespaces and users, which are stored in the system group (group 0).

use crate::data::gateway::Gateway;
use quorate_machine::{Op, Quota, QuotaTarget};
use quorate_types::{GroupId, Refusal};
use quorate_wire as wire;
use quorate_wire::v1::{self, quota, quotas_server::Quotas};
use tonic::{Request, Response, Status};

/// Implements `quorate.v1.Quotas`.
#[derive(Clone)]
pub(crate) struct QuotasService {
    gateway: Gateway,
}

impl QuotasService {
    /// Creates a service that reaches the system group through `gateway`.
    pub(crate) fn new(gateway: Gateway) -> Self {
        Self { gateway }
    }

    async fn change(&self, op: Op) -> Result<(), Refusal> {
        self.gateway.call(GroupId::SYSTEM, op, self.gateway.deadline()).await.map(drop)
    }

    async fn list_quotas(&self) -> Result<Vec<v1::Quota>, Refusal> {
        let system = self.gateway.current_replica(GroupId::SYSTEM, self.gateway.deadline()).await?;
        let quotas = system.read(|m| m.system().map(|system| system.quotas())).unwrap_or_default();
        Ok(quotas.iter().map(quota_to_proto).collect())
    }
}

#[tonic::async_trait]
impl Quotas for QuotasService {
    async fn put(
        &self,
        request: Request<v1::PutQuotaRequest>,
    ) -> Result<Response<v1::PutQuotaResponse>, Status> {
        let put = async {
            let quota = request.into_inner().quota.unwrap_or_default();
            let target = parse_scope(quota.scope.as_ref())?;
            let quota = Quota {
                messages_per_second: quota.messages_per_second,
                bytes_per_second: quota.bytes_per_second,
                streams_max: quota.streams_max,
            };
            self.change(Op::PutQuota { target, quota }).await
        };
        self.gateway.respond(put.await.map(|()| v1::PutQuotaResponse {}))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteQuotaRequest>,
    ) -> Result<Response<v1::DeleteQuotaResponse>, Status> {
        let deleted = async {
            let target = parse_scope(request.into_inner().quota.unwrap_or_default().scope.as_ref())?;
            self.change(Op::DeleteQuota { target }).await
        };
        self.gateway.respond(deleted.await.map(|()| v1::DeleteQuotaResponse {}))
    }

    async fn list(
        &self,
        _: Request<v1::ListQuotasRequest>,
    ) -> Result<Response<v1::ListQuotasResponse>, Status> {
        self.gateway.respond(self.list_quotas().await.map(|quotas| v1::ListQuotasResponse { quotas }))
    }
}

fn parse_scope(scope: Option<&quota::Scope>) -> Result<QuotaTarget, Refusal> {
    match scope {
        Some(quota::Scope::Namespace(name)) => Ok(QuotaTarget::Namespace(wire::namespace(name)?)),
        Some(quota::Scope::User(name)) => Ok(QuotaTarget::User(name.clone())),
        None => Err(Refusal::invalid("a quota must name a namespace or a user")),
    }
}

fn quota_to_proto((target, quota): (&QuotaTarget, &Quota)) -> v1::Quota {
    let target = match target {
        QuotaTarget::Namespace(name) => quota::Scope::Namespace(name.to_string()),
        QuotaTarget::User(name) => quota::Scope::User(name.clone()),
    };
    v1::Quota {
        scope: Some(target),
        messages_per_second: quota.messages_per_second,
        bytes_per_second: quota.bytes_per_second,
        streams_max: quota.streams_max,
    }
}
