//! An archive in an S3 bucket. All settings come from the usual environment variables, which begin with `AWS_`.

use std::error::Error as _;
use std::time::Duration;
use std::{env, fmt, io, iter};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use lovebird_backup::Place;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use object_store::path::Path;
use object_store::{ClientConfigKey, Error, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};

use crate::variables::{SEND_CHECKSUM, USE_METADATA};

/// These retries bridge a hiccup of a few seconds. The operator must hear of a longer outage.
const RETRIES: usize = 8;
const RETRY_TIMEOUT: Duration = Duration::from_secs(40);

/// The objects below one prefix of a bucket.
pub(super) struct Bucket {
    store: AmazonS3,
    name: String,
    prefix: Path,
}

impl Bucket {
    /// Checks the settings, and sends no request.
    pub(super) fn open(name: &str, prefix: &str) -> io::Result<Bucket> {
        let builder = with_checksum(AmazonS3Builder::from_env());
        check_credentials(&builder)?;
        check_endpoint(&builder)?;
        let retry = RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_TIMEOUT, ..Default::default() };
        let builder = builder.with_bucket_name(name).with_retry(retry).with_disable_bulk_delete(true);
        Ok(Bucket {
            store: builder.build().map_err(explain)?,
            name: name.to_owned(),
            prefix: Path::parse(prefix).map_err(io::Error::other)?,
        })
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}/{name}", self.prefix)).map_err(io::Error::other)
    }
}

/// A bucket with Object Lock refuses an object without a checksum. The signature needs this hash anyway.
fn with_checksum(builder: AmazonS3Builder) -> AmazonS3Builder {
    let is_chosen = builder.get_config_value(&Key::Checksum).is_some();
    let is_declined = env::var(SEND_CHECKSUM).is_ok_and(|value| value == "false");
    if is_chosen || is_declined { builder } else { builder.with_checksum_algorithm(Checksum::SHA256) }
}

/// Without keys or a web identity, `object_store` would ask the metadata service.
fn check_credentials(builder: &AmazonS3Builder) -> io::Result<()> {
    // These values go into headers, where `object_store` panics at a line break.
    for key in [Key::AccessKeyId, Key::Token, Key::Region] {
        if builder.get_config_value(&key).is_some_and(|text| !text.chars().all(|c| c.is_ascii_graphic())) {
            let variable = key.as_ref().to_uppercase();
            return Err(io::Error::other(format!(
                "{variable} has an invalid character, such as a line break"
            )));
        }
    }
    let has = |key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    let has_keys = has(Key::AccessKeyId) && has(Key::SecretAccessKey);
    let has_web_identity = has(Key::WebIdentityTokenFile) && has(Key::RoleArn);
    if has_keys || has_web_identity || env::var(USE_METADATA).is_ok_and(|value| value == "true") {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set \
         {USE_METADATA}=true to use the role of this machine or container"
    )))
}

fn check_endpoint(builder: &AmazonS3Builder) -> io::Result<()> {
    let value = |key| builder.get_config_value(&key);
    let Some(endpoint) = value(Key::S3Endpoint).or(value(Key::Endpoint)) else { return Ok(()) };
    let forbids_http = value(Key::Client(ClientConfigKey::AllowHttp)).is_none_or(|text| text == "false");
    let url = reqwest::Url::parse(&endpoint).ok().filter(|_| !endpoint.contains(char::is_whitespace));
    let problem = match url.as_ref().map(reqwest::Url::scheme) {
        Some("http") if forbids_http => "is not encrypted: use https, or set AWS_ALLOW_HTTP=true",
        Some("http" | "https") => return Ok(()),
        _ => "is no URL: write it as https://HOST:PORT",
    };
    Err(io::Error::other(format!("the endpoint {problem}")))
}

/// Keeps the kind of an error, and replaces the server's XML by the sentence in it.
fn explain(error: Error) -> io::Error {
    let kind = match error {
        Error::NotFound { .. } => io::ErrorKind::NotFound,
        Error::AlreadyExists { .. } => io::ErrorKind::AlreadyExists,
        _ => io::ErrorKind::Other,
    };
    let text = error.to_string();
    let element = |name| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    if let Some((code, message)) = element("Code").zip(element("Message")) {
        let is_full = code.ends_with("StorageFull") || code.ends_with("QuotaExceeded");
        let kind = if is_full { io::ErrorKind::StorageFull } else { kind };
        return io::Error::new(kind, format!("the server answers {code} ({message})"));
    }
    let causes = || iter::successors(error.source(), |cause| (*cause).source());
    match causes().last() {
        Some(root) if causes().any(|cause| cause.is::<reqwest::Error>()) => {
            // `object_store` tries again to connect, but it does not repeat a conditional write that it has sent.
            let mut requests = causes().filter_map(|cause| cause.downcast_ref::<reqwest::Error>());
            let kind =
                if requests.any(reqwest::Error::is_connect) { kind } else { io::ErrorKind::ConnectionReset };
            io::Error::new(kind, format!("the S3 server cannot be reached ({root})"))
        }
        _ => io::Error::new(kind, text),
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.name, self.prefix)
    }
}

#[async_trait]
impl Place for Bucket {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let path = self.path(name)?;
        self.store.put_opts(&path, bytes.into(), PutMode::Create.into()).await.map(drop).map_err(explain)
    }

    async fn read(&self, name: &str) -> io::Result<Bytes> {
        let object = self.store.get(&self.path(name)?).await.map_err(explain)?;
        object.bytes().await.map_err(explain)
    }

    async fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        let found = self.store.list_with_delimiter(Some(&self.path(folder)?)).await.map_err(explain)?;
        let paths = found.objects.iter().map(|object| &object.location).chain(&found.common_prefixes);
        Ok(paths.filter_map(Path::filename).map(str::to_owned).collect())
    }

    async fn list_after(&self, folder: &str, name: &str) -> io::Result<Vec<String>> {
        let offset = self.path(&format!("{folder}/{name}"))?;
        let listing = self.store.list_with_offset(Some(&self.path(folder)?), &offset);
        let objects: Vec<_> = listing.try_collect().await.map_err(explain)?;
        Ok(objects.iter().filter_map(|object| object.location.filename()).map(str::to_owned).collect())
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        match self.store.delete(&self.path(name)?).await {
            Err(Error::NotFound { .. }) => Ok(()),
            deleted => deleted.map_err(explain),
        }
    }
}
