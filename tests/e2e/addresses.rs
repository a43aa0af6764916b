//! Tests that a connection belongs to a node and not to an address: swapped addresses, moved volumes and copies.

use crate::harness::{Cluster, Node, consume, free_ports, numbered_payloads, publish, wait_until};
use crate::tls::TlsCluster;
use anyhow::{Result, ensure};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use tokio::net::{TcpListener, TcpStream};

/// Stands for a DNS name: a port that leads to another port. A change of the target affects only new connections.
struct Name {
    address: String,
    target: Arc<AtomicU16>,
}

impl Name {
    async fn new(target: u16) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let name = Self { address: listener.local_addr()?.to_string(), target: Arc::new(target.into()) };

        let target = Arc::clone(&name.target);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, target.load(Ordering::Relaxed)));
            }
        });
        Ok(name)
    }
}

async fn forward(mut client: TcpStream, port: u16) -> Result<()> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}

async fn kill_all(cluster: &mut Cluster) -> Result<()> {
    for node in &mut cluster.nodes {
        node.kill().await?;
    }
    Ok(())
}

/// Gives the stopped nodes new ports, and lists the first three as the peers of all.
fn move_all(cluster: &mut Cluster) -> Result<()> {
    let ports = free_ports(cluster.nodes.len())?;
    cluster.nodes.iter_mut().zip(ports).for_each(|(node, ports)| node.ports = ports);

    let peers = Vec::from_iter(cluster.nodes[..3].iter().map(Node::as_peer)).join(",");
    cluster.nodes.iter_mut().for_each(|node| node.peers.clone_from(&peers));
    Ok(())
}

async fn start_all(cluster: &mut Cluster) -> Result<()> {
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    cluster.wait_ready().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn swapped_addresses_with_tls_lose_no_disk_and_end_with_correct_names() -> Result<()> {
    let mut cluster = TlsCluster::start(3, true).await?.cluster;
    cluster.create_subscribed_topic("orders").await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 20), &Arc::default()).await?;
    kill_all(&mut cluster).await?;

    let mut names = Vec::new();
    for index in 0..3 {
        names.push(Name::new(cluster.nodes[(index + 1) % 3].ports.peer).await?);
    }
    let peers = Vec::from_iter((1..).zip(&names).map(|(id, name)| format!("{id}={}", name.address)));
    for node in &mut cluster.nodes {
        node.peers = peers.join(",");
        node.start()?;
    }
    cluster.nodes[0].wait_for_log("the address leads to node").await?;
    let problems =
        wait_until("a status", async || Ok(cluster.client_of(0)?.status().await?.problems)).await?;
    ensure!(
        !problems.is_empty() && problems.iter().all(|problem| problem.code != "DATA_LOST"),
        "{problems:?}"
    );

    for (name, node) in names.iter().zip(&cluster.nodes) {
        name.target.store(node.ports.peer, Ordering::Relaxed);
    }
    cluster.wait_ready().await?;

    consume(&cluster.client(0)?, "orders", 20).await?.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_with_a_joined_node_and_a_standby_starts_after_all_addresses_have_changed() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.add_node()?.start()?;
    cluster.add_node()?.arguments.push("--standby".to_owned());
    cluster.nodes[4].start()?;
    cluster.wait_ready().await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 20), &Arc::default()).await?;

    kill_all(&mut cluster).await?;
    move_all(&mut cluster)?;
    start_all(&mut cluster).await?;

    wait_until("the joined node to reach all others", async || {
        let nodes = cluster.client_of(3)?.status().await?.nodes;
        ensure!(nodes.len() == 5 && nodes.iter().all(|node| node.reachable), "{nodes:?}");
        Ok(())
    })
    .await?;
    consume(&cluster.client(0)?, "orders", 20).await?.check(&[published])?;
    kill_all(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_majority_serves_and_never_calls_the_original() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    cluster.add_node()?.arguments.push("--standby".to_owned());
    cluster.nodes[3].start()?;
    cluster.wait_ready().await?;
    let published =
        publish(&cluster.client(0)?, "orders", numbered_payloads("p", 20), &Arc::default()).await?;
    kill_all(&mut cluster).await?;

    let mut original = Vec::new();
    for node in &cluster.nodes {
        original.push(std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, node.ports.peer))?);
    }

    // The standby is not copied, so the replicated state keeps its address.
    cluster.nodes.pop();
    move_all(&mut cluster)?;
    start_all(&mut cluster).await?;
    kill_all(&mut cluster).await?;
    start_all(&mut cluster).await?;
    consume(&cluster.client_of(0)?, "orders", 20).await?.check(&[published])?;

    for port in original {
        port.set_nonblocking(true)?;
        ensure!(
            port.accept().is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
            "{port:?} was called"
        );
    }
    kill_all(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_process_of_a_node_waits_with_its_data_until_the_first_stops() -> Result<()> {
    for has_same_disk in [true, false] {
        let mut cluster = Cluster::start(3).await?;
        cluster.create_subscribed_topic("orders").await?;

        let first = &mut cluster.nodes[2];
        let mut second =
            Node::new(3, free_ports(1)?[0], first.directory.with_file_name("second"), first.peers.clone());
        second.arguments.push(format!("--advertise-peer=127.0.0.1:{}", second.ports.peer));
        if has_same_disk {
            first.kill().await?;
            let mut copy = std::process::Command::new("cp");
            ensure!(copy.arg("-a").args([&first.directory, &second.directory]).status()?.success());
            first.start()?;
            cluster.wait_ready().await?;
        }

        second.start()?;
        second
            .wait_for_log(&format!("node 3 already runs at 127.0.0.1:{}", cluster.nodes[2].ports.peer))
            .await?;
        let client = cluster.client_of(2)?;
        let published = publish(&client, "orders", numbered_payloads("p", 20), &Arc::default()).await?;
        ensure!(client.status().await?.nodes[2].client_address == cluster.nodes[2].address());

        cluster.nodes[2].kill().await?;
        cluster.nodes[2] = second;
        cluster.wait_ready().await?;
        consume(&cluster.client_of(2)?, "orders", 20).await?.check(&[published])?;
        cluster.finish().await?;
    }
    Ok(())
}
