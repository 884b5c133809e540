//! Tests that idle connections do not lock out other clients.

use std::net::SocketAddr;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpStream;

use crate::client::Client;
use crate::fake_agent::Host;
use crate::harness::Node;

/// More connections than a port allows to be waiting for authentication at once.
const SILENT: usize = 1_200;

async fn silent(port: SocketAddr) -> Vec<TcpStream> {
    let mut connections = Vec::with_capacity(SILENT);
    for _ in 0..SILENT {
        connections.push(TcpStream::connect(port).await.unwrap());
    }
    connections
}

#[tokio::test(flavor = "multi_thread")]
async fn active_clients_connect_although_idle_connections_fill_the_handshake_slots() {
    // Both ends are in this process, and the usual limit is too low for that.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).unwrap();
    let node = Node::start().await;
    let silent = [silent(node.at.grpc).await, silent(node.at.join).await];
    Client::admin(&node).await.project("demo").await;
    let host = Host::join(&node, "h1").await;
    host.connect(&node).await;
    drop(silent);
}
