//! The common interface of both clusters that the benchmark compares.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use appliance_tests::h2::Connection;
use appliance_tests::process;
use http::Response;
use hyper::body::Incoming;

use crate::appliance_clients::ApiClients;
use crate::appliance_cluster::ApplianceCluster;
use crate::etcd_clients::EtcdClients;
use crate::etcd_cluster::Etcd;
use crate::load::Target;

/// Clients that can also watch.
pub trait Clients: Target {
    /// Writes a record, and returns the revision after which a watch sees the next writes.
    fn mark(&self, number: u64) -> impl Future<Output = Option<u64>> + Send;

    /// Starts a watch after a revision.
    fn watch(&self, client: usize, mark: u64) -> impl Future<Output = Option<Response<Incoming>>> + Send;
}

/// A running cluster.
pub trait BenchCluster {
    /// The clients of the cluster.
    type Clients: Clients;

    /// The name in the tables.
    const NAME: &'static str;

    /// The number of members.
    fn size(&self) -> usize;

    /// Waits until there is a leader, and returns its number.
    fn leader(&self) -> usize;

    /// Kills a member.
    fn kill(&mut self, number: usize);

    /// Starts a member again, without waiting.
    fn start(&mut self, number: usize);

    /// The resident memory of a member in bytes.
    fn rss(&self, number: usize) -> u64;

    /// The disk space of a member in bytes.
    fn disk(&self, number: usize) -> u64;

    /// Opens connections to these members in turn.
    fn clients(
        &self,
        at: &[usize],
        connections: usize,
        size: usize,
    ) -> impl Future<Output = Arc<Self::Clients>>;

    /// Whether a member answers by itself.
    fn answers(&self, number: usize) -> impl Future<Output = bool>;
}

impl Clients for ApiClients {
    async fn mark(&self, number: u64) -> Option<u64> {
        self.write_at(number).await
    }

    async fn watch(&self, client: usize, mark: u64) -> Option<Response<Incoming>> {
        ApiClients::watch(self, client, mark).await
    }
}

impl Clients for EtcdClients {
    async fn mark(&self, number: u64) -> Option<u64> {
        self.write(0, number).await.then_some(0)
    }

    async fn watch(&self, client: usize, _mark: u64) -> Option<Response<Incoming>> {
        EtcdClients::watch(self, client).await
    }
}

impl BenchCluster for ApplianceCluster {
    type Clients = ApiClients;
    const NAME: &'static str = "ours";

    fn size(&self) -> usize {
        self.nodes.len()
    }

    fn leader(&self) -> usize {
        ApplianceCluster::leader(self)
    }

    fn kill(&mut self, number: usize) {
        self.nodes[number].kill();
    }

    fn start(&mut self, number: usize) {
        self.nodes[number].spawn();
    }

    fn rss(&self, number: usize) -> u64 {
        self.nodes[number].pid().map_or(0, process::rss)
    }

    fn disk(&self, number: usize) -> u64 {
        // The ballast file does not depend on the number of objects.
        let ballast = self.nodes[number].data_dir().join("store/ballast");
        let ballast = std::fs::metadata(ballast).map_or(0, |file| file.len());
        process::disk(&self.nodes[number].data_dir()).saturating_sub(ballast)
    }

    async fn clients(&self, at: &[usize], connections: usize, size: usize) -> Arc<ApiClients> {
        let addresses: Vec<SocketAddr> = at.iter().map(|number| self.address(*number)).collect();
        Arc::new(ApiClients::open_at(&self.credentials(), &addresses, connections, size).await)
    }

    async fn answers(&self, number: usize) -> bool {
        let Some(connection) =
            Connection::try_open(self.address(number), "localhost", &self.credentials()).await
        else {
            return false;
        };
        ApiClients::answers(&connection).await
    }
}

impl BenchCluster for Etcd {
    type Clients = EtcdClients;
    const NAME: &'static str = "etcd";

    fn size(&self) -> usize {
        Etcd::size(self)
    }

    fn leader(&self) -> usize {
        Etcd::leader(self)
    }

    fn kill(&mut self, number: usize) {
        Etcd::kill(self, number);
    }

    fn start(&mut self, number: usize) {
        self.run(number);
    }

    fn rss(&self, number: usize) -> u64 {
        self.pid(number).map_or(0, process::rss)
    }

    fn disk(&self, number: usize) -> u64 {
        process::disk(Path::new(&self.data_dir(number)))
    }

    async fn clients(&self, at: &[usize], connections: usize, size: usize) -> Arc<EtcdClients> {
        Arc::new(Etcd::connect(self, at, connections, size).await)
    }

    async fn answers(&self, number: usize) -> bool {
        let credentials = appliance_tests::h2::Credentials::new(self.ca(), None);
        match Connection::try_open(self.address(number), "localhost", &credentials).await {
            Some(connection) => EtcdClients::answers(&connection).await,
            None => false,
        }
    }
}
