//! `/api/definitions`, which does the same as `quorate definitions`.

use crate::error::{ApiError, Reply, json_text, no_content, ok};
use crate::request::ApiRequest;
use axum::http::StatusCode;
use bytes::Bytes;
use futures::stream;
use multer::Multipart;
use quorate_broker::definitions_requirements;
use quorate_types::Reason;
use quorate_wire::{CLIENT_BYTES_MAX, v1};
use serde_json::json;
use std::convert::Infallible;

/// The kinds of report lines that skip no object. Tools expect the status 204 for a file with unknown fields and tags.
const REMARKS: [&str; 2] = ["field", "tag"];

pub(crate) async fn export(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    let export = v1::ExportDefinitionsRequest { virtual_host: host.map(str::to_owned), ..Default::default() };
    request.wait_for_large_read().await;

    Ok(json_text(request.admin.export_definitions(&export).await?.file))
}

/// Answers with the report, unless the whole file was imported.
pub(crate) async fn import(request: &ApiRequest<'_>, host: Option<&str>) -> Reply {
    // Only an administrator may send a body of this size.
    request.admin.check(definitions_requirements(request.caller, host)).inspect_err(|refusal| {
        request.admin.client().audit("import_definitions", host.unwrap_or_default(), Some(refusal));
    })?;

    let import = v1::ImportDefinitionsRequest {
        file: read_file(request).await?,
        virtual_host: host.map(str::to_owned),
        dry_run: request.flag("dry_run"),
        allow_deletion: request.flag("yes"),
        is_restore: false,
        pause_links: request.flag("pause_links"),
    };
    request.wait_for_large_read().await;

    let report = match request.admin.import_definitions(&import).await {
        Err(refusal) if refusal.reason == Reason::WouldDeleteMessages => {
            return Err(ApiError::invalid(format_args!("{}; add ?yes=true to remove them", refusal.message)));
        }
        report => report?,
    };

    let skipped = Vec::from_iter(report.objects.iter().filter(|object| object.action == "skip"));
    if skipped.iter().all(|object| REMARKS.contains(&object.kind.as_str())) && !import.dry_run {
        return no_content();
    }
    let mut json = json!({
        "dry_run": import.dry_run,
        "skipped": skipped.len(),
        "removed_messages": report.removed_messages,
        "objects": report.objects,
    });
    if report.missing_objects == 0 || request.flag("allow_skipped") {
        return ok(&json);
    }

    json["error"] = "bad_request".into();
    json["reason"] = format!("{} virtual host(s), queue(s), exchange(s) or binding(s) cannot be imported; add ?allow_skipped=true to accept that", report.missing_objects).into();
    let mut response = ok(&json)?;
    *response.status_mut() = StatusCode::BAD_REQUEST;
    Ok(response)
}

/// The body itself, or the field `file` of a form, which `curl -F file=@…` sends.
async fn read_file(request: &ApiRequest<'_>) -> Result<Bytes, ApiError> {
    let body = request.bytes(CLIENT_BYTES_MAX).await?;
    let Some(boundary) = &request.form_boundary else { return Ok(body) };

    let mut form = Multipart::new(stream::iter([Ok::<_, Infallible>(body)]), boundary);
    while let Some(field) = form.next_field().await.map_err(ApiError::invalid)? {
        if field.name() == Some("file") {
            return field.bytes().await.map_err(ApiError::invalid);
        }
    }

    Err(ApiError::invalid("the form has no field named file"))
}
