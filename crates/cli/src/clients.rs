//! Creates the clients that commands use to talk to a cluster.

use crate::access::ClusterTarget;
use crate::args::ClientArgs;
use crate::failure::Failure;
use crate::prove::SplitMix64;
use parking_lot::Mutex;
use quorate_client::{Client, ClientOptions};
use quorate_types::Entropy;
use std::sync::Arc;

/// Returns a client for one command, after a node has answered.
pub(crate) async fn connect(args: &ClientArgs) -> Result<Client, Failure> {
    let client = lazy_client(args)?;
    client.status().await?;
    Ok(client)
}

/// Returns a client that connects on first use.
pub(crate) fn lazy_client(args: &ClientArgs) -> Result<Client, Failure> {
    let options = ClientOptions {
        namespace: args.namespace.clone(),
        call_timeout: args.timeout,
        attempt_timeout: args.timeout.min(ClientOptions::default().attempt_timeout),
        ..args.access.options()?
    };
    let client = Client::new(&args.nodes, options)?;
    Ok(args.shard.map_or_else(|| client.clone(), |shard| client.on_shard(shard)))
}

/// Returns a client for each shard of the namespace, or only for the shard that `--shard` selected.
///
/// The shard number is `None` if the namespace has a single shard and none was selected.
pub(crate) async fn clients_by_shard(client: &Client) -> Result<Vec<(Option<u32>, Client)>, Failure> {
    if let Some(shard) = client.shard() {
        return Ok(vec![(Some(shard), client.clone())]);
    }
    let shards = client.shards().await?;
    if !shards.is_sharded() {
        return Ok(vec![(None, client.clone())]);
    }
    Ok(shards.numbers().map(|shard| (Some(shard), client.on_shard(shard))).collect())
}

/// Returns a client that connects first to the node at `index`, and fails over to the other nodes.
pub(crate) fn client_starting_at(
    cluster: &ClusterTarget,
    index: usize,
    namespace: &str,
) -> Result<Client, Failure> {
    let first = index as u64;
    let entropy = Arc::new(FixedFirstEntropy(Mutex::new((Some(first), SplitMix64::new(first)))));
    let namespace = namespace.to_owned();
    Ok(Client::new(&cluster.nodes, ClientOptions { entropy, namespace, ..cluster.options.clone() })?)
}

/// A source of randomness whose first value is fixed. A client uses the first value to choose its first node.
struct FixedFirstEntropy(Mutex<(Option<u64>, SplitMix64)>);

impl Entropy for FixedFirstEntropy {
    fn next_u64(&self) -> u64 {
        let mut state = self.0.lock();
        state.0.take().unwrap_or_else(|| state.1.next_u64())
    }
}
