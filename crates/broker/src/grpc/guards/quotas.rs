//! Required permissions for the methods of `quorate.v1.Quotas`.
//! The `guarded!` macro in `mod.rs` explains how to read the entries.

use super::guarded;
use crate::admin::quotas;
use crate::auth::Requirement::Global;
use quorate_types::Permission::Administer;
use quorate_wire::v1;
use quorate_wire::v1::quota::Scope;
use quorate_wire::v1::quotas_server::Quotas;

/// Describes the owner of a quota for the audit log.
fn quota_owner(quota: Option<&v1::Quota>) -> String {
    match quota.and_then(|quota| quota.scope.as_ref()) {
        Some(Scope::Namespace(name)) => format!("namespace {name}"),
        Some(Scope::User(name)) => format!("user {name}"),
        None => "nobody".to_owned(),
    }
}

guarded! {
    Quotas using gateway; {}
    put(PutQuotaRequest) -> PutQuotaResponse: |m| [Global(Administer)], Some(quota_owner(m.quota.as_ref())) => quotas::put;
    delete(DeleteQuotaRequest) -> DeleteQuotaResponse: |m| [Global(Administer)], Some(quota_owner(m.quota.as_ref())) => quotas::delete;
    list(ListQuotasRequest) -> ListQuotasResponse: |_m| [Global(Administer)], None => quotas::list;
}
