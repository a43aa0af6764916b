//! [`Client`] methods that export and import definitions: everything except messages.

use crate::client::Client;
use crate::error::CallError;
use bytes::Bytes;
use quorate_wire::v1;
use std::sync::Arc;
use std::time::Duration;

/// The least time for an export, which reads every namespace.
const TIMEOUT_MIN: Duration = Duration::from_secs(120);

/// An import of 1,000 virtual hosts takes minutes. A second attempt would report only the objects that it has created itself.
const IMPORT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30 * 60);

impl Client {
    /// Returns a definitions file, which is JSON of at most 20 MiB.
    ///
    /// # Errors
    /// [`CallError`]: `PERMISSION_DENIED`, `NAMESPACE_NOT_FOUND`, or no answer.
    pub async fn export_definitions(
        &self,
        request: v1::ExportDefinitionsRequest,
    ) -> Result<Bytes, CallError> {
        let client = if request.access_only {
            self.clone()
        } else {
            self.with_timeout(self.options.call_timeout.max(TIMEOUT_MIN))
        };

        Ok(client.call(request, async |node, r| node.definitions().export_definitions(r).await).await?.file)
    }

    /// Imports a definitions file, and reports what has changed and what was skipped. The changes are durable when this returns.
    ///
    /// # Errors
    /// [`CallError`]: `INVALID_ARGUMENT`, `WOULD_DELETE_MESSAGES` and `PERMISSION_DENIED` change nothing. After a timeout, a part
    /// of the file may be imported, and you can repeat the call.
    pub async fn import_definitions(
        &self,
        request: v1::ImportDefinitionsRequest,
    ) -> Result<v1::ImportDefinitionsResponse, CallError> {
        let mut client = self.clone();
        Arc::make_mut(&mut client.options).attempt_timeout = IMPORT_ATTEMPT_TIMEOUT;

        client.call(request, async |node, r| node.definitions().import_definitions(r).await).await
    }
}
