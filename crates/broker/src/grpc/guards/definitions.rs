//! Required permissions for the methods of `quorate.v1.Definitions`.
//! The `guarded!` macro in `mod.rs` explains how to read the entries.

use super::{caller, guarded};
use crate::admin::definitions;
use quorate_wire::v1;
use quorate_wire::v1::definitions_server::Definitions;

guarded! {
    Definitions using access;
    {}
    // The handlers check the permissions, because the management API calls them too.
    export_definitions(ExportDefinitionsRequest) -> ExportDefinitionsResponse: |m| [], Some(m.virtual_host().to_owned()) => definitions::export with caller;
    import_definitions(ImportDefinitionsRequest) -> ImportDefinitionsResponse: |m| [], (!m.dry_run).then(|| m.virtual_host().to_owned()) => definitions::import with caller;
}
