//! Reads PEM files as people save them. No certificate in a file is left out silently.

use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;
use super::credentials::{read_text, unusable};

/// Returns at least one certificate.
pub fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = unfold(&read_text(file)?);
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let all = all.ok().filter(|all| !all.is_empty()).ok_or_else(|| unreadable(file, "certificate"))?;
    // The parser passes over blocks with another label, and over those that have lost their first or last line.
    let markers =
        text.lines().filter(|line| !line.starts_with('#') && line.contains("CERTIFICATE--")).count();
    if markers != 2 * all.len() {
        tracing::warn!(
            "only {} of the certificates in {} count: each needs a line -----BEGIN CERTIFICATE----- and a line \
             -----END CERTIFICATE-----",
            all.len(),
            file.display()
        );
    }
    Ok(all)
}

/// Returns the first key.
pub fn read_key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(unfold(&read_text(file)?).as_bytes())
        .map_err(|_| unreadable(file, "private key"))
}

/// Puts each marker on a line of its own. `cat` joins two lines if a file lacks its last line feed, and a variable
/// may have spaces or `\n` in place of all of them. A block that is commented out stays so.
fn unfold(text: &str) -> String {
    let unfold_line = |line: &str| -> String {
        if !line.starts_with("-----") {
            return format!("{line}\n");
        }
        let is_label = |part: &str| part.starts_with("BEGIN ") || part.starts_with("END ");
        let line = line.replace("\\r", "").replace("\\n", "");
        let parts = line.split("-----").map(str::trim).filter(|part| !part.is_empty());
        parts
            .map(|part| if is_label(part) { format!("-----{part}-----\n") } else { format!("{part}\n") })
            .collect()
    };
    text.lines().map(unfold_line).collect()
}

/// The parser's own error may quote a secret.
fn unreadable(file: &Path, content: &str) -> TlsError {
    unusable(file, format!("expected an unencrypted {content} in PEM format"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(text: &str) -> usize {
        CertificateDer::pem_slice_iter(unfold(text).as_bytes()).map(Result::unwrap).count()
    }

    #[test]
    fn each_certificate_counts_however_its_lines_were_joined() {
        let one = "-----BEGIN CERTIFICATE-----\nAAAA\nBBBB\n-----END CERTIFICATE-----";
        for glue in ["", " ", "\n", "# the new CA\n"] {
            assert_eq!(count(&[one, one].join(glue)), 2, "{glue:?}");
        }
        for line_end in ["", " ", "\\n", "\\r\\n"] {
            assert_eq!(count(&one.repeat(2).replace('\n', line_end)), 2, "{line_end:?}");
        }
        assert_eq!(count(&format!("{one}\n# {}", one.replace('\n', "\n# "))), 1);
    }
}
