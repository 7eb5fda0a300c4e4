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

/// Refuses a command line with a URL such as `s3://KEY:PASSWORD@bucket`. It is for a program that takes no secret as an argument, and
/// whose errors repeat what the user has typed.
///
/// # Errors
/// The text leaves the URL out.
pub fn refuse_passwords(mut arguments: impl Iterator<Item = impl AsRef<str>>) -> Result<(), &'static str> {
    let has_password = |argument: &str| {
        let login = argument.split_once("://").and_then(|(_, rest)| rest.split_once('@'));
        // A password may have a slash, but the name before it has none.
        login.and_then(|(login, _)| login.split_once(':')).is_some_and(|(user, _)| !user.contains('/'))
    };
    match arguments.any(|argument| has_password(argument.as_ref())) {
        true => Err("an argument is a URL with a password, which no option takes: leave the login out"),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_url_with_a_password_is_refused() {
        for url in
            ["s3://key:a/b@bucket/x", "--out=https://:token@host", "1=postgres://ada:pw@[::1]:5432/shop"]
        {
            assert!(refuse_passwords(["export", url].into_iter()).is_err(), "{url}");
        }
        let harmless = ["s3://bucket/a:b@c", "s3://bucket/a@b", "ssh://ada@host:22", "4=host:7004", "a:b@c"];
        assert_eq!(refuse_passwords(harmless.into_iter()), Ok(()));
    }
}
