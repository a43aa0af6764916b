//! Tests that an incomplete backup is an error.

use crate::fake::FakeNode;
use futures::StreamExt;
use futures::stream::BoxStream;
use quorate_client::{BackupError, BackupSource, BackupWriter, Client, ClientOptions, v1};
use tonic::{Request, Response, Status};

#[tokio::test]
async fn stream_that_ends_without_a_trailer_interrupts_the_backup() {
    let client = Client::new(&[FakeNode::default().serve().await], ClientOptions::default()).unwrap();
    let mut backup = BackupWriter::begin(Vec::new(), "cluster", 0).await.unwrap();
    let result = client.back_up("shop", BackupSource::Majority, &mut backup, drop).await;
    assert!(matches!(result, Err(BackupError::Interrupted { .. })), "{result:?}");
}

/// A `Backup` service whose streams end after the header.
pub(crate) struct TruncatedBackup;

type Reply<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl v1::backup_server::Backup for TruncatedBackup {
    type ExportVhostStream = BoxStream<'static, Result<v1::BackupPart, Status>>;

    async fn export_vhost(&self, _: Request<v1::ExportVhostRequest>) -> Reply<Self::ExportVhostStream> {
        let header = v1::BackupPart { part: Some(v1::backup_part::Part::Header(Default::default())) };
        Ok(Response::new(futures::stream::iter([Ok(header)]).boxed()))
    }

    async fn begin_restore(&self, _: Request<v1::BeginRestoreRequest>) -> Reply<v1::BeginRestoreResponse> {
        Err(Status::unimplemented("the fake does not restore"))
    }

    async fn restore_part(&self, _: Request<v1::RestorePartRequest>) -> Reply<v1::RestorePartResponse> {
        Err(Status::unimplemented("the fake does not restore"))
    }

    async fn end_restore(&self, _: Request<v1::EndRestoreRequest>) -> Reply<v1::EndRestoreResponse> {
        Err(Status::unimplemented("the fake does not restore"))
    }
}
