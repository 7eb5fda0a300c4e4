//! The one type for a text that must appear in no output.

use std::fmt;
use std::sync::Arc;

/// A text with a password or a token, such as a connection string. It has no `Display`, and its `Debug` shows nothing of it.
///
/// Any string converts into it. It also works as the type of a flag.
#[derive(Clone)]
pub struct Secret(Arc<str>);

impl Secret {
    /// The text itself. Call this only where the text is parsed or sent.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl<T: Into<String>> From<T> for Secret {
    fn from(text: T) -> Secret {
        Secret(text.into().into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}
