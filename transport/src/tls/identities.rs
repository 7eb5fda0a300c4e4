//! Gives roles to the certificates of other systems.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use lovebird_core::ports::access::Caller;

use super::credentials::{read_text, unusable};
use super::owner::Owner;
use super::{TlsError, certificate_uri};

/// Turns a name in a certificate into a `lovebird://` URI.
type Mapping = dyn Fn(&str) -> Option<String> + Send + Sync;

/// Maps other names in certificates to owners, such as SPIFFE ids and DNS names. Give all sides of a cluster the same mapping. By default,
/// it maps nothing.
///
/// It counts only for certificates without a `lovebird://` URI. A certificate is refused if its names map to no owner, or to several.
#[derive(Clone, Default)]
pub struct Identities(Option<Arc<Mapping>>);

impl Identities {
    /// `owner` gets each URI and each DNS name of a certificate. It must not block.
    ///
    /// ```
    /// # use lovebird_core::ports::access::{Caller, CallerRole};
    /// let identities = lovebird_transport::Identities::new("orders", |name| {
    ///     Some(Caller::new(CallerRole::Client, name.strip_prefix("spiffe://example.org/apps/")?))
    /// });
    /// ```
    pub fn new(
        cluster: impl Into<String>,
        owner: impl Fn(&str) -> Option<Caller> + Send + Sync + 'static,
    ) -> Self {
        let cluster = cluster.into();
        Identities(Some(Arc::new(move |name| Some(certificate_uri(&cluster, &owner(name)?)))))
    }

    /// Reads the file of the flag `--tls-identities`, once. Each line has a name and its owner, and the first line that fits counts. One `*`
    /// stands for letters, digits, `-` and `_`.
    ///
    /// ```text
    /// # A comment.
    /// spiffe://example.org/orders/node-*  lovebird://orders/node/*
    /// *.apps.example.org                  lovebird://orders/client/*
    /// ```
    ///
    /// # Errors
    /// Fails if the file cannot be read, or has another line.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, TlsError> {
        let mut rules = Vec::new();
        for (number, line) in (1..).zip(read_text(path.as_ref())?.lines()) {
            let stars = |text: &str| text.matches('*').count();
            match line.split_whitespace().take_while(|word| !word.starts_with('#')).collect::<Vec<_>>()[..] {
                [] => {}
                [name, uri]
                    if (stars(uri)..=1).contains(&stars(name))
                        && Owner::of_uri(&uri.replace('*', "1")).is_some() =>
                {
                    rules.push((name.to_owned(), uri.to_owned()));
                }
                _ => {
                    let expected = "a name with at most one `*`, a space, and an owner such as lovebird://CLUSTER/client/NAME";
                    return Err(unusable(path.as_ref(), format!("in line {number}, expected {expected}")));
                }
            }
        }
        Ok(Identities(Some(Arc::new(move |name| {
            rules.iter().find_map(|(pattern, uri)| Some(uri.replace('*', star_in(pattern, name)?)))
        }))))
    }

    pub(super) fn uri_of(&self, name: &str) -> Option<String> {
        // After a panic, the certificate has an owner that is invalid.
        catch_unwind(AssertUnwindSafe(|| self.0.as_ref()?(name))).unwrap_or_else(|_| Some(String::new()))
    }
}

/// The part of `name` for which the `*` stands, if the name fits.
fn star_in<'a>(pattern: &str, name: &'a str) -> Option<&'a str> {
    let Some((before, after)) = pattern.split_once('*') else { return (pattern == name).then_some("") };
    let part = name.strip_prefix(before)?.strip_suffix(after)?;
    (!part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))).then_some(part)
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identities").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::star_in;

    #[test]
    fn a_star_stands_for_one_plain_word() {
        assert_eq!(star_in("*.apps.test", "shop-1.apps.test"), Some("shop-1"));
        for name in [
            "a.b.apps.test",
            "*.apps.test",
            ".apps.test",
            "a/b.apps.test",
            "a%2F.apps.test",
            "a.apps.test.other",
        ] {
            assert_eq!(star_in("*.apps.test", name), None, "{name}");
        }
    }
}
