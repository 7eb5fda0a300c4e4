//! The servers that a connection string names.

use std::fmt;
use std::io;
use std::net::IpAddr;

use tokio_postgres::Config;
use tokio_postgres::config::Host;

const DEFAULT_PORT: u16 = 5432;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) host: Host,
    /// If this is set, `host` is only the name for TLS.
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: u16,
}

impl Endpoint {
    pub(crate) fn all_of(config: &Config) -> Result<Vec<Endpoint>, &'static str> {
        let addresses = config.get_hostaddrs();
        let ports = config.get_ports();
        let mut hosts = config.get_hosts().to_vec();
        if hosts.is_empty() {
            hosts.extend(addresses.iter().map(|address| Host::Tcp(address.to_string())));
        }
        if hosts.is_empty() {
            return Err("the connection string names no host");
        }
        if ![0, hosts.len()].contains(&addresses.len()) {
            return Err("give one hostaddr for each host, or none");
        }
        if ![0, 1, hosts.len()].contains(&ports.len()) {
            return Err("give one port for each host, or one for all");
        }
        let endpoints = hosts.into_iter().enumerate().map(|(index, host)| Endpoint {
            host,
            address: addresses.get(index).copied(),
            port: ports.get(index).or(ports.first()).copied().unwrap_or(DEFAULT_PORT),
        });
        Ok(endpoints.collect())
    }

    /// The addresses of one name can be different servers.
    pub(crate) async fn resolve(&self) -> io::Result<Vec<Endpoint>> {
        let (Host::Tcp(name), None) = (&self.host, self.address) else { return Ok(vec![self.clone()]) };
        let addresses = tokio::net::lookup_host((name.as_str(), self.port)).await?;
        Ok(addresses.map(|address| Endpoint { address: Some(address.ip()), ..self.clone() }).collect())
    }

    /// The settings of `all` for this server alone. A `Config` has no way to remove a host.
    pub(crate) fn config(&self, all: &Config) -> Config {
        let mut one = Config::new();
        match &self.host {
            Host::Tcp(name) => one.host(name),
            #[cfg(unix)]
            Host::Unix(folder) => one.host_path(folder),
        };
        one.port(self.port)
            .ssl_negotiation(all.get_ssl_negotiation())
            .channel_binding(all.get_channel_binding())
            .target_session_attrs(all.get_target_session_attrs())
            .keepalives(all.get_keepalives())
            .keepalives_idle(all.get_keepalives_idle());
        self.address.map(|address| one.hostaddr(address));
        all.get_user().map(|user| one.user(user));
        all.get_password().map(|password| one.password(password));
        all.get_dbname().map(|name| one.dbname(name));
        all.get_options().map(|options| one.options(options));
        all.get_application_name().map(|name| one.application_name(name));
        all.get_connect_timeout().map(|time| one.connect_timeout(*time));
        all.get_tcp_user_timeout().map(|time| one.tcp_user_timeout(*time));
        all.get_keepalives_interval().map(|time| one.keepalives_interval(time));
        all.get_keepalives_retries().map(|count| one.keepalives_retries(count));
        one
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = match &self.host {
            Host::Tcp(name) => name.clone(),
            #[cfg(unix)]
            Host::Unix(folder) => folder.display().to_string(),
        };
        write!(f, "{host}:{}", self.port)?;
        match self.address {
            Some(address) if address.to_string() != host => write!(f, " ({address})"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_keeps_its_port_and_all_other_settings() {
        let rest = "user=u password=p dbname=d options=o application_name=a connect_timeout=1 tcp_user_timeout=2 \
            keepalives=0 keepalives_idle=3 keepalives_interval=4 keepalives_retries=5 channel_binding=require \
            target_session_attrs=read-write sslnegotiation=direct";
        let all = format!("host=a,b hostaddr=127.0.0.1,::1 port=1,2 {rest}").parse().unwrap();
        let second: Config = format!("host=b hostaddr=::1 port=2 {rest}").parse().unwrap();
        assert_eq!(Endpoint::all_of(&all).unwrap()[1].config(&all), second);
        assert!(Endpoint::all_of(&"host=a,b,c port=1,2".parse().unwrap()).is_err());
    }
}
