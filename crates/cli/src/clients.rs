//! Creates the clients that commands use to talk to a cluster.

use crate::access::ClusterTarget;
use crate::args::ClientArgs;
use crate::failure::Failure;
use crate::prove::SplitMix64;
use quorate_client::{Client, ClientOptions};
use quorate_types::{Entropy, NamespaceName};
use std::sync::{Arc, Mutex, PoisonError};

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
pub(crate) fn client_starting_at(cluster: &ClusterTarget, index: usize) -> Result<Client, Failure> {
    client_in_namespace(cluster, index, NamespaceName::DEFAULT)
}

/// Like [`client_starting_at`], for a namespace other than `default`.
pub(crate) fn client_in_namespace(
    cluster: &ClusterTarget,
    index: usize,
    namespace: &str,
) -> Result<Client, Failure> {
    let (entropy, namespace) = (Arc::new(FixedFirstEntropy::new(index as u64)), namespace.to_owned());
    Ok(Client::new(&cluster.nodes, ClientOptions { entropy, namespace, ..cluster.options.clone() })?)
}

/// A source of randomness whose first value is fixed. A client uses the first value to choose its first node.
struct FixedFirstEntropy(Mutex<(Option<u64>, SplitMix64)>);

impl FixedFirstEntropy {
    fn new(index: u64) -> Self {
        Self(Mutex::new((Some(index), SplitMix64::new(index))))
    }
}

impl Entropy for FixedFirstEntropy {
    fn next_u64(&self) -> u64 {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.0.take().unwrap_or_else(|| state.1.next_u64())
    }
}
