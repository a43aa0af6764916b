//! `quorate.v1.Backup`.

use super::stream::while_permitted;
use super::{Act, caller, guard, guarded};
use crate::auth::Caller;
use crate::auth::Need::{Everywhere, Throughout};
use crate::rpc::BackupService;
use quorate_types::Permission::Administer;
use quorate_wire::status_of;
use quorate_wire::v1::{self, backup_server::Backup};
use tonic::{Request, Response, Status};

pub(crate) type AnyBackup = dyn Backup<CopyStream = <BackupService as Backup>::CopyStream>;

guarded! {
    Backup for AnyBackup; {
        type CopyStream = <BackupService as Backup>::CopyStream;

        // A copy holds the messages of all topics, whatever their names.
        async fn copy(&self, request: Request<v1::CopyRequest>) -> Result<Response<Self::CopyStream>, Status> {
            let caller = caller(&request)?;
            let act = Act::of("copy", Some(request.get_ref().namespace.clone()), &caller, &request);
            let permitted = |caller: &Caller| caller.check(Everywhere(Administer));
            let checked = permitted(&caller).map_err(|refusal| status_of(&refusal));
            let response = guard(checked, act, self.0.copy(request)).await?;
            Ok(response.map(|parts| while_permitted(parts, caller, permitted)))
        }
    }
    begin_restore(BeginRestoreRequest) -> BeginRestoreResponse: |m| [Throughout(Administer, &m.namespace)], Some(m.namespace.clone());
    // A restore has thousands of parts, so only its beginning and its end are logged.
    put_part(PutPartRequest) -> PutPartResponse: |m| [Throughout(Administer, &m.namespace)], None;
    end_restore(EndRestoreRequest) -> EndRestoreResponse: |m| [Throughout(Administer, &m.namespace)], Some(m.namespace.clone());
}
