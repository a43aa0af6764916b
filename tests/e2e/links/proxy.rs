//! A TCP proxy that cuts its connections after some bytes, so that each cut interrupts messages in flight.

use anyhow::Result;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Proxies for the nodes of one cluster. Dropping this value ends them.
pub struct Proxies {
    /// The AMQP URI of each proxy.
    pub uris: Vec<String>,
    cuts: Arc<AtomicU64>,
    _tasks: JoinSet<()>,
}

impl Proxies {
    /// Each connection is cut when its client has sent `bytes_max` bytes.
    pub async fn start(targets: impl Iterator<Item = String>, bytes_max: u64) -> Result<Self> {
        let cuts = Arc::new(AtomicU64::new(0));
        let mut uris = Vec::new();
        let mut tasks = JoinSet::new();

        for target in targets {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            uris.push(format!("amqp://{}", listener.local_addr()?));
            tasks.spawn(serve(listener, target, bytes_max, Arc::clone(&cuts)));
        }
        Ok(Self { uris, cuts, _tasks: tasks })
    }

    pub fn cuts(&self) -> u64 {
        self.cuts.load(Relaxed)
    }
}

async fn serve(listener: TcpListener, target: String, bytes_max: u64, cuts: Arc<AtomicU64>) {
    let mut connections = JoinSet::new();

    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(forward(client, target.clone(), bytes_max, Arc::clone(&cuts)));
    }
}

async fn forward(mut client: TcpStream, target: String, bytes_max: u64, cuts: Arc<AtomicU64>) -> Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let (client_input, mut client_output) = client.split();
    let (mut server_input, mut server_output) = server.split();
    let mut allowed = client_input.take(bytes_max);

    tokio::select! {
        biased;
        sent = copy(&mut allowed, &mut server_output) => cuts.fetch_add((sent? == bytes_max).into(), Relaxed),
        _ = copy(&mut server_input, &mut client_output) => 0,
    };
    Ok(server_output.shutdown().await?)
}
