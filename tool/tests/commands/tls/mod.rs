//! The arithmetic example with TLS, set up with the commands of `docs/security.md`.

mod guests;
mod roles;
mod rotation;
mod shared_port;
#[path = "../../../../examples/arithmetic/service.rs"]
#[allow(unreachable_pub, dead_code)]
pub(crate) mod service;

use std::path::PathBuf;

use lovebird::{Client, Tls};
use lovebird_tests::harness::{Cluster, WAIT_TIMEOUT};
use tokio::runtime::Runtime;

use crate::support::run;
use service::{Arithmetic, Command, Operator};

/// A directory that `lovebird certificates` has filled.
pub(crate) struct Certificates(PathBuf);

impl Certificates {
    fn create(cluster: &Cluster, name: &str) -> Self {
        Certificates::create_in(cluster.directory().join(name))
    }

    pub(crate) fn create_in(out: PathBuf) -> Self {
        run(&format!(
            "certificates --cluster test --nodes 1,2,3 --clients app --operators admin --out {}",
            out.display()
        ))
        .done();
        Certificates(out)
    }

    pub(crate) fn flags(&self, owner: &str) -> String {
        format!("--tls-ca {0}/ca.pem --tls-cert {0}/{owner}.pem --tls-key {0}/{owner}.key", self.0.display())
    }

    pub(crate) fn tls(&self, owner: &str) -> Tls {
        let [certificate, key] = ["pem", "key"].map(|extension| self.0.join(format!("{owner}.{extension}")));
        Tls::from_files(self.0.join("ca.pem"), certificate, key).unwrap()
    }

    /// Like [`Certificates::require_at`], but the harness can still ask the node for its status, which it does in plain HTTP.
    pub(crate) fn give_to(&self, cluster: &mut Cluster, id: u64, more_flags: &str) {
        self.require_at(cluster, id, &format!("--insecure-http {more_flags}"));
    }

    /// Makes the node use its certificate from its next start on.
    pub(crate) fn require_at(&self, cluster: &mut Cluster, id: u64, more_flags: &str) {
        let flags = format!("{} --election-ms 1000 {more_flags}", self.flags(&format!("node-{id}")));
        cluster.node(id).set_flags(&flags);
    }
}

fn start(size: u64) -> (Cluster, Certificates, Runtime) {
    let mut cluster = Cluster::stopped_shared(size, &[]);
    let certificates = Certificates::create(&cluster, "certs");
    (1..=size).for_each(|id| certificates.give_to(&mut cluster, id, ""));
    cluster.start_all();
    cluster.leader();
    (cluster, certificates, Runtime::new().unwrap())
}

fn client(cluster: &Cluster, tls: Tls, runtime: &Runtime) -> Client<Arithmetic> {
    let _entered = runtime.enter();
    lovebird::connect_tls(tls, cluster.nodes.iter().map(|node| &node.raft)).with_timeout(WAIT_TIMEOUT)
}

pub(crate) fn increment() -> Command {
    Command { name: "tls".to_owned(), operator: Operator::Add, operand: 1 }
}
