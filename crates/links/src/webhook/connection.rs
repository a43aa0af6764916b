//! One HTTP/1.1 connection to the server of a webhook, which may be hostile.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::response::Parts as Head;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use quorate_wire::Socket;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, join, split};
use tokio::time::timeout;
use tokio_util::io::InspectReader;

/// The largest head of a response.
const HEAD_BYTES_MAX: usize = 32 << 10;

/// The body of a response is read only to use the connection again. A new connection is cheaper than a larger or slower body.
const BODY_BYTES_MAX: usize = 8 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// A new connection also follows a change of the server's address.
const REQUESTS_MAX: usize = 100;

/// The most bytes that are read from one connection. hyper parses a flood of interim responses without letting other tasks run.
const INPUT_BYTES_MAX: usize = 4 * (HEAD_BYTES_MAX + BODY_BYTES_MAX);

/// A connection that has no task of its own. Dropping it closes the socket.
pub(super) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Reads and writes the socket.
    driver: BoxFuture<'static, Infallible>,
    requests: usize,
    input_bytes: Arc<AtomicUsize>,
}

/// The head of a response, and the connection on which its body is arriving.
pub(super) struct Exchange {
    response: Response<Incoming>,
    connection: Connection,
}

impl Connection {
    pub(super) async fn new(socket: Socket) -> hyper::Result<Self> {
        let (reader, writer) = split(socket);
        let input_bytes = Arc::<AtomicUsize>::default();
        let counter = input_bytes.clone();
        let reader = InspectReader::new(reader, move |bytes| {
            counter.fetch_add(bytes.len(), Ordering::Relaxed);
        });

        let limited = TokioIo::new(join(reader.take(INPUT_BYTES_MAX as u64), writer));
        let (sender, connection) = Builder::new().max_buf_size(HEAD_BYTES_MAX).handshake(limited).await?;

        let driver = Box::pin(async move {
            // The sender reports each error too.
            connection.await.ok();
            pending::<Infallible>().await
        });
        Ok(Self { sender, driver, requests: 0, input_bytes })
    }

    /// The other half of the input limit is room for the largest response.
    fn can_take_request(&self) -> bool {
        self.requests < REQUESTS_MAX
            && self.input_bytes.load(Ordering::Relaxed) < INPUT_BYTES_MAX / 2
            && !self.sender.is_closed()
    }

    /// Sends a request, and waits for the head of its response without a time limit.
    pub(super) async fn send(mut self, request: Request<Full<Bytes>>) -> hyper::Result<Exchange> {
        self.requests += 1;

        let sending = async {
            self.sender.ready().await?;
            self.sender.send_request(request).await
        };
        let response = drive(&mut self.driver, sending).await?;

        Ok(Exchange { response, connection: self })
    }
}

impl Exchange {
    /// Discards the body. Returns the head, and the connection if it can take another request.
    pub(super) async fn finish(self) -> (Head, Option<Connection>) {
        let Self { response, mut connection } = self;
        let (head, body) = response.into_parts();

        let reading = drive(&mut connection.driver, discard(body));
        let is_complete = timeout(BODY_TIMEOUT, reading).await.unwrap_or(false);

        let is_usable = is_complete && connection.can_take_request();
        (head, is_usable.then_some(connection))
    }
}

/// Returns whether the body has ended within its limit.
async fn discard(mut body: Incoming) -> bool {
    let mut bytes = 0;

    while bytes <= BODY_BYTES_MAX {
        match body.frame().await {
            Some(Ok(frame)) => bytes += frame.data_ref().map_or(0, Bytes::len),
            Some(Err(_)) => return false,
            None => return true,
        }
    }
    false
}

async fn drive<T>(driver: &mut BoxFuture<'static, Infallible>, work: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        result = work => result,
        never = driver => match never {},
    }
}
