//! `certificates`: creates a CA, and certificates for nodes, clients and operators.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lovebird::Tls;
use lovebird::security::{Caller, CallerRole, certificate_uri};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use serde_json::json;
use time::OffsetDateTime;

use crate::args::CertificateOptions;
use crate::failure::Failure;
use crate::output::Answer;

const DAY: Duration = Duration::from_secs(24 * 3600);

const CA_DAYS: u32 = 3650;

/// A CA whose files are in a directory.
#[derive(Debug)]
pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

/// Creates a P-256 key. With rcgen's default, P-384, a handshake takes about ten times as long.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

impl Authority {
    /// Opens this tool's CA in `directory`. Creates `ca.pem` and `ca.key` if both files are missing.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written, or if the CA comes from another program.
    pub fn open(directory: &Path) -> io::Result<Authority> {
        fs::create_dir_all(directory).map_err(|error| at(directory, error))?;
        let (certificate_file, key_file) = (directory.join("ca.pem"), directory.join("ca.key"));
        let is_new = !certificate_file.exists() && !key_file.exists();
        let key = match is_new {
            true => generate_key(),
            false => KeyPair::from_pem(&fs::read_to_string(&key_file).map_err(|error| at(&key_file, error))?),
        };
        let key = key.map_err(|error| at(&key_file, error))?;
        // Two CAs are trusted during a rotation. Their names must differ.
        let fingerprint: String =
            key.public_key_raw().iter().rev().take(8).map(|byte| format!("{byte:02x}")).collect();
        let name = format!("Lovebird CA {fingerprint}");
        let mut params = params(&name, DAY * CA_DAYS);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        if is_new {
            hide_keys_from_git(directory)?;
            let certificate = params.self_signed(&key).map_err(io::Error::other)?;
            // PEM allows text before a certificate. The name marks the CA as ours, and tells the CAs in a list apart.
            write_pair(directory, "ca", &format!("# {name}\n{}", certificate.pem()), &key)?;
        } else if !fs::read_to_string(&certificate_file)
            .map_err(|error| at(&certificate_file, error))?
            .contains(&name)
        {
            return Err(at(
                &certificate_file,
                "this tool has not created this CA from ca.key: if you have changed the CA, copy its ca.key here, too. \
                 Otherwise choose another directory",
            ));
        }
        Ok(Authority { directory: directory.to_owned(), issuer: Issuer::new(params, key) })
    }

    /// Writes `ROLE-NAME.pem` and `ROLE-NAME.key`.
    ///
    /// # Errors
    /// Fails if one of the files exists or cannot be written.
    pub fn issue(&self, cluster: &str, owner: &Caller, validity: Duration) -> io::Result<()> {
        self.issue_for_hosts(cluster, owner, validity, Vec::new())
    }

    /// The certificate of a node on this machine, for tests. Issues it at the first call. It is valid for 30 days, and for the host
    /// names `localhost`, `127.0.0.1` and `::1`.
    ///
    /// # Errors
    /// Fails if the files cannot be written or read.
    pub fn local_node(&self, cluster: &str, id: u64) -> io::Result<Tls> {
        let owner = Caller::new(CallerRole::Node, id);
        let file = |extension: &str| self.directory.join(format!("{}.{extension}", stem(&owner)));
        if !file("pem").exists() {
            let hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
            self.issue_for_hosts(cluster, &owner, DAY * 30, hosts.into())?;
        }
        Tls::from_files(self.directory.join("ca.pem"), file("pem"), file("key")).map_err(io::Error::other)
    }

    fn issue_for_hosts(
        &self,
        cluster: &str,
        owner: &Caller,
        validity: Duration,
        hosts: Vec<String>,
    ) -> io::Result<()> {
        let mut params = params(&owner.to_string(), validity);
        let uri = certificate_uri(cluster, owner).try_into().map_err(io::Error::other)?;
        params.subject_alt_names = vec![SanType::URI(uri)];
        params
            .subject_alt_names
            .extend(CertificateParams::new(hosts).map_err(io::Error::other)?.subject_alt_names);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if owner.role == CallerRole::Node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = generate_key().map_err(io::Error::other)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(io::Error::other)?;
        write_pair(&self.directory, &stem(owner), &certificate.pem(), &key)
    }
}

fn params(name: &str, validity: Duration) -> CertificateParams {
    let (mut params, now) = (CertificateParams::default(), OffsetDateTime::now_utc());
    params.distinguished_name.push(DnType::CommonName, name);
    // A node whose clock is some hours behind still accepts the certificate.
    (params.not_before, params.not_after) = (now - DAY, now + validity);
    params
}

fn stem(owner: &Caller) -> String {
    format!("{}-{}", owner.role, owner.name)
}

/// Keeps `git add` from publishing the keys. A `.gitignore` that exists is the user's, and stays.
fn hide_keys_from_git(directory: &Path) -> io::Result<()> {
    let path = directory.join(".gitignore");
    if path.exists() {
        return Ok(());
    }
    fs::write(&path, "/*.key\n").map_err(|error| at(&path, error))
}

/// Never replaces a file. Only the user can read the key.
fn write_pair(directory: &Path, stem: &str, certificate: &str, key: &KeyPair) -> io::Result<()> {
    for (extension, text, mode) in [("key", &*key.serialize_pem(), 0o600), ("pem", certificate, 0o644)] {
        let path = directory.join(format!("{stem}.{extension}"));
        let file = File::options().write(true).create_new(true).mode(mode).open(&path);
        let written =
            file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
        written.map_err(|error| at(&path, error))?;
    }
    Ok(())
}

fn at(path: &Path, error: impl Display) -> io::Error {
    io::Error::other(format!("{}: {error}", path.display()))
}

/// Reads `HOST` or `ID=HOST`.
pub(crate) fn host(text: &str) -> Result<(Option<u64>, String), &'static str> {
    let (id, host) = text.trim().split_once('=').map_or((None, text.trim()), |(id, host)| (Some(id), host));
    let id = id.map(str::parse).transpose().map_err(|_| "expected the id of a node before `=`")?;
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    match host.parse::<std::net::IpAddr>().is_ok()
        || host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label)
    {
        true => Ok((id, host.to_owned())),
        false => Err("expected a host name in ASCII or an IP address, without a port"),
    }
}

pub(crate) fn run(options: CertificateOptions) -> Result<Answer, Failure> {
    let CertificateOptions { cluster, node_ids, clients, operators, hosts, out, days } = options;
    if let Some(id) = hosts.iter().filter_map(|(id, _)| *id).find(|id| !node_ids.contains(id)) {
        return Err(Failure::File(format!("--hosts names node {id}, but --nodes does not")));
    }
    let mut owners: Vec<Caller> = node_ids.iter().map(|id| Caller::new(CallerRole::Node, id)).collect();
    owners.extend(clients.iter().map(|name| Caller::new(CallerRole::Client, name)));
    owners.extend(operators.iter().map(|name| Caller::new(CallerRole::Operator, name)));
    owners.sort_by_key(stem);
    owners.dedup();
    let files: Vec<String> =
        owners.iter().flat_map(|owner| ["pem", "key"].map(|end| format!("{}.{end}", stem(owner)))).collect();
    if let Some(file) = files.iter().map(|file| out.join(file)).find(|file| file.exists()) {
        return Err(Failure::File(format!(
            "{} already exists, so nothing was written: to renew a certificate, first move it and its key away",
            file.display()
        )));
    }
    let failure = |error| Failure::File(format!("cannot create the certificates: {error}"));
    let authority = Authority::open(&out).map_err(failure)?;
    for owner in &owners {
        let own = hosts.iter().filter(|(id, _)| owner.node().is_some_and(|node| id.unwrap_or(node) == node));
        let own = own.map(|(_, host)| host.clone()).collect();
        authority.issue_for_hosts(&cluster, owner, DAY * days, own).map_err(failure)?;
    }
    let out = out.display().to_string();
    let flags = |owner: &Caller| {
        format!("  --tls-ca {out}/ca.pem --tls-cert {out}/{0}.pem --tls-key {out}/{0}.key\n", stem(owner))
    };
    let flags: String = owners.iter().map(flags).collect();
    Ok(Answer {
        text: format!(
            "The certificates for the cluster {cluster:?} are valid for {days} days. Use them with:\n{flags}\
             Keep {out}/ca.key away from the nodes. Anybody who has it can create more certificates."
        ),
        json: json!({ "done": "certificates", "cluster": cluster, "directory": out, "days": days, "files": files }),
    })
}
