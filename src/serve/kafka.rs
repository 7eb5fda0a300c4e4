//! The port for Kafka's clients: its flags, and the topics of a server.

use std::any::Any;
use std::io;

use clap::{Args, value_parser};
use lovebird_core::ports::access::Authorizer;
use lovebird_kafka::{BoundPort, Port};
pub use lovebird_kafka::{LiveTopics, Messages, commands, events, table};

use super::{Outcome, Server};
use crate::feeds::FIRST;
use crate::{Data, Keyed, Service, Tls};

/// Adds the topic of the service's events. It gets the name of the groups, and that of the topic.
pub(super) type AddEvents = fn(Port, &str, String) -> Port;

pub(super) fn add_events<S: Service, E: Data>(port: Port, groups: &str, topic: String) -> Port {
    port.topic(events::<S, E>(groups).named(topic))
}

#[derive(Args)]
#[group(skip)]
pub(super) struct KafkaFlags {
    /// Address on which this node listens for Kafka consumers. If you run three local nodes, they use this
    /// port and the next two.
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    kafka: Option<(String, u16)>,
    /// Address that the node advertises to Kafka clients. Set it if they cannot connect to the --kafka
    /// address, for example behind a container's port mapping.
    #[arg(long, value_name = "HOST:PORT", value_parser = address, requires = "kafka")]
    kafka_advertise: Option<(String, u16)>,
    /// Maximum number of connections from Kafka clients. The default is 256.
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    kafka_connections: Option<u16>,
    /// Accept connections without TLS on the --kafka address, even if it is not loopback. Anybody who can
    /// reach that address can then read the log.
    #[arg(long)]
    insecure_kafka: bool,
}

fn address(text: &str) -> Result<(String, u16), &'static str> {
    let parts = text.rsplit_once(':').and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)));
    parts
        .filter(|(host, port)| !host.is_empty() && *port > 0)
        .ok_or("expected HOST:PORT, such as 127.0.0.1:9092")
}

fn shifted(address: &Option<(String, u16)>, ports: u16) -> Option<String> {
    address.as_ref().map(|(host, port)| format!("{host}:{}", u32::from(*port) + u32::from(ports)))
}

impl KafkaFlags {
    pub(super) fn warn(&self) {
        if self.kafka.is_none() && (self.kafka_connections.is_some() || self.insecure_kafka) {
            tracing::warn!("--kafka-connections and --insecure-kafka have no effect without --kafka");
        }
    }

    /// The address of the local node that follows this many others.
    pub(super) fn address(&self, before: u16) -> Option<String> {
        shifted(&self.kafka, before)
    }

    /// The flags of that node.
    pub(super) fn arguments(&self, before: u16) -> impl Iterator<Item = String> {
        let flags = [
            self.address(before).map(|address| format!("--kafka={address}")),
            shifted(&self.kafka_advertise, before).map(|address| format!("--kafka-advertise={address}")),
            self.kafka_connections.map(|count| format!("--kafka-connections={count}")),
            self.insecure_kafka.then(|| "--insecure-kafka".to_owned()),
        ];
        flags.into_iter().flatten()
    }

    pub(super) async fn bind(
        &self,
        port: Port,
        tls: Option<Tls>,
        rules: Authorizer,
    ) -> Outcome<Option<BoundPort>> {
        let Some(address) = self.address(0) else { return Ok(None) };
        let mut port = port.authorize(move |caller, action| rules(caller, action));
        if let Some(tls) = tls {
            port = port.tls(tls);
        }
        if let Some(advertised) = shifted(&self.kafka_advertise, 0) {
            port = port.advertise(advertised);
        }
        if let Some(count) = self.kafka_connections {
            port = port.connections(count.into());
        }
        if self.insecure_kafka {
            port = port.insecure();
        }
        port.bind(&address).await.map(Some).map_err(|error| {
            let advice = match (error.kind(), error.raw_os_error()) {
                (io::ErrorKind::PermissionDenied, None) => {
                    ". Give the node a certificate with --tls-ca, --tls-cert and --tls-key. If you trust everybody on the network, use --insecure-kafka"
                }
                (io::ErrorKind::AddrInUse, _) => "; free it or choose another --kafka",
                _ => "",
            };
            format!("cannot open --kafka {address}: {error}{advice}").into()
        })
    }
}

impl<S: Service> Server<S> {
    /// Gives the service's Kafka messages the keys of their commands. You need this without [`Server::groups`], and in
    /// the primary-backup model, where only the requests must have keys.
    pub fn kafka_keys(self) -> Self
    where
        S::Command: Keyed,
    {
        Server { kafka_key: Some(|command| Some(command.key())), ..self }
    }

    /// The service's own topics, and then those of the program, which may replace them.
    pub(super) fn kafka_port(&mut self) -> Port {
        let port = if self.is_hidden { Port::new() } else { self.own_kafka_topics() };
        self.kafka_topics.drain(..).fold(port, |port, add| add(port))
    }

    fn own_kafka_topics(&self) -> Port {
        let groups = self.routing.groups().unwrap_or(FIRST);
        let name = self.kafka_name.unwrap_or(&self.routing.name);
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c), "_");
        let mut own = commands::<S>(groups).named(&name);
        // In the primary-backup model, the log may hold another type than the one that has the key.
        let key = (&self.routing.command_key as &dyn Any).downcast_ref::<KeyOf<S::Command>>();
        if let Some(key) = self.kafka_key.or(key.copied().filter(|_| self.routing.is_keyed)) {
            own = own.key(move |command| key(command).unwrap_or_default().to_vec());
        }
        let mut port = Port::new().topic(own);
        if let Some(add) = self.kafka_events {
            port = add(port, groups, format!("{name}.events"));
        }
        port
    }
}

pub(super) type KeyOf<T> = fn(&T) -> Option<&[u8]>;
