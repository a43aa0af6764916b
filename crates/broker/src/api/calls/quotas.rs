//! The calls for quotas.

use super::calls;
use crate::admin::quotas;
use quorate_auth::Requirement::Global;
use quorate_types::Permission::Administer;
use quorate_wire::v1;
use quorate_wire::v1::quota::Scope;

calls! {
    |admin, request|

    put_quota(v1::PutQuotaRequest) -> v1::PutQuotaResponse {
        needs: [Global(Administer)],
        audit: Some(quota_owner(request.quota.as_ref())),
        handler: quotas::put(admin.gateway(), request),
    }

    delete_quota(v1::DeleteQuotaRequest) -> v1::DeleteQuotaResponse {
        needs: [Global(Administer)],
        audit: Some(quota_owner(request.quota.as_ref())),
        handler: quotas::delete(admin.gateway(), request),
    }

    list_quotas(v1::ListQuotasRequest) -> v1::ListQuotasResponse {
        needs: [Global(Administer)],
        audit: None,
        handler: quotas::list(admin.gateway(), request),
    }
}

/// Describes the owner of a quota for the audit log.
fn quota_owner(quota: Option<&v1::Quota>) -> String {
    match quota.and_then(|quota| quota.scope.as_ref()) {
        Some(Scope::Vhost(name)) => format!("virtual host {name}"),
        Some(Scope::User(name)) => format!("user {name}"),
        None => "nobody".to_owned(),
    }
}
