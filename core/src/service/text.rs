//! Shows the users' values to people, and reads a query from a command line. The notation is [RON](https://docs.rs/ron), which looks like
//! Rust: `Transfer(from: "ann", cents: 500)`.

use std::any::type_name;
use std::cell::Cell;
use std::io::{self, Write};

use ron::ser::PrettyConfig;
use serde::{Serialize, Serializer};

use super::machine::Capture;
use super::outline::Outline;
use super::panics::contain;
use crate::format::codec::{Bincode, Codec, CodecError, Data};

/// Longest text of a command, a reply or an event.
const VALUE_BYTES_MAX: usize = 4 << 10;

/// Longest text of a state: 16 MiB.
pub const STATE_TEXT_BYTES_MAX: usize = 16 << 20;

/// Deepest nesting that is shown. A level of the user's type may count several times.
const NESTING_MAX: usize = 1024;

thread_local! {
    /// Tells this module's RON from any that a program writes in order to read it again.
    static IS_SHOWING: Cell<bool> = const { Cell::new(false) };
}

/// Whether `S` makes a text or an outline, which nobody decodes. `is_human_readable` does not say that: it also holds
/// for the self-describing encoding.
#[doc(hidden)]
pub fn is_for_report<S: Serializer>() -> bool {
    type_name::<S::Ok>() == type_name::<Outline>()
        || (type_name::<S::Error>() == type_name::<ron::Error>() && IS_SHOWING.get())
}

/// Sets [`IS_SHOWING`] back, also after a panic.
struct Showing {
    was_showing: bool,
}

impl Drop for Showing {
    fn drop(&mut self) {
        IS_SHOWING.set(self.was_showing);
    }
}

/// Returns a value in one line. Cuts it after 4 KiB.
pub fn describe(value: &impl Serialize) -> String {
    let write = |out: &mut dyn Write| write_ron(value, out, PrettyConfig::new().depth_limit(0));
    match limited(VALUE_BYTES_MAX, write) {
        Ok((text, is_cut)) => text + if is_cut { "…" } else { "" },
        Err(error) => format!("(cannot be shown: {error})"),
    }
}

/// Like [`describe`], for a value in bincode.
pub fn describe_encoded<T: Data>(bytes: &[u8]) -> String {
    describe_decoded(|| Bincode::decode::<T>(bytes))
}

pub(super) fn describe_decoded<T: Data>(decode: impl FnOnce() -> Result<T, CodecError>) -> String {
    match contain(|| decode().map(|value| describe(&value))) {
        Ok(Ok(text)) => text,
        Ok(Err(error)) => format!("(cannot be decoded: {error})"),
        Err(panic) => format!("(decoding it panics: {panic})"),
    }
}

/// Reads a value. A string needs no quotes.
///
/// # Errors
/// Says where the text does not fit the type.
pub fn parse<T: Data>(text: &str) -> Result<T, String> {
    ron::from_str(text).or_else(|error| ron::from_str(&format!("{text:?}")).map_err(|_| error.to_string()))
}

/// Writes a value with one line for each of its parts.
pub(super) fn write_lines(value: &impl Serialize, out: &mut dyn Write) -> io::Result<()> {
    write_ron(value, out, PrettyConfig::new())
}

fn write_ron(value: &impl Serialize, out: &mut dyn Write, config: PrettyConfig) -> io::Result<()> {
    let _showing = Showing { was_showing: IS_SHOWING.replace(true) };
    ron::Options::default()
        .with_recursion_limit(NESTING_MAX)
        .to_io_writer_pretty(out, value, config)
        .map_err(io::Error::other)
}

/// Returns the text of a captured state, and whether it is cut.
pub(crate) fn state_text(described: Capture) -> io::Result<(String, bool)> {
    let (mut text, is_cut) = limited(STATE_TEXT_BYTES_MAX, |out| described(out).map(drop))?;
    if is_cut {
        text.truncate(text.rfind('\n').unwrap_or(text.len()));
    }
    Ok((text + "\n", is_cut))
}

/// Returns at most `bytes_max` bytes of what `write` writes, and whether there was more.
fn limited(
    bytes_max: usize,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<(String, bool)> {
    let mut out = Limited { text: Vec::new(), bytes_max };
    let written = write(&mut out);
    let is_cut = written.is_err() && out.text.len() == bytes_max;
    if !is_cut {
        written?;
    }
    Ok((String::from_utf8_lossy(&out.text).into_owned(), is_cut))
}

struct Limited {
    text: Vec<u8>,
    bytes_max: usize,
}

impl Write for Limited {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.write(&bytes[..bytes.len().min(self.bytes_max - self.text.len())])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Passes bytes on as text: ASCII stays, all other bytes are escaped. A line ends at a byte that the content chooses. So an inserted byte
/// changes only one line.
pub(super) struct Escaped<'a>(pub(super) &'a mut dyn Write);

impl Write for Escaped<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        for line in bytes.split_inclusive(|byte| byte % 32 == b'\n') {
            let end = if line.last().is_some_and(|byte| byte % 32 == b'\n') { "\n" } else { "" };
            write!(self.0, "{}{end}", line.escape_ascii())?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Query {
        Balance { account: String },
    }

    #[test]
    fn a_value_is_read_as_it_is_shown() {
        let query = Query::Balance { account: "ann".to_owned() };
        assert_eq!(describe(&query), r#"Balance(account: "ann")"#);
        assert_eq!(parse(&describe(&query)), Ok(query));
        assert_eq!(parse("x"), Ok("x".to_owned()));
        assert!(parse::<Query>("Sum").unwrap_err().contains("Balance"));
        assert_eq!(describe(&BTreeMap::from([((1, 2), 3)])), "{(1, 2): 3}");
    }

    #[test]
    fn a_long_value_is_cut() {
        let text = describe(&vec![7; 100_000]);
        assert!(text.ends_with('…') && text.len() == VALUE_BYTES_MAX + '…'.len_utf8(), "{text}");
    }
}
