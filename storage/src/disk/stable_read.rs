//! Reads files that another process may be writing. Reports a problem only if two reads in a row find the same problem.
//!
//! While another process writes a file, a reader may get the old beginning of the file and its new end. A file may also become shorter, or
//! disappear before the reader opens it. These effects look like damage, but they disappear in the next read. Real damage does not
//! disappear.

use std::io;
use std::path::Path;

/// Maximum number of reads. If the files change during every read, the function gives up after this number of reads.
const LOOKS_MAX: usize = 100;

/// Calls `look` to read the files, and `doubt` to find a problem in the result. If there is a problem, reads the files again. Stops when
/// there is no problem, or when the same problem appears twice in a row.
///
/// # Errors
/// Returns the errors of `look`, with one exception. If a file disappeared or became shorter during the read, this function reads the files
/// again.
pub(crate) fn steady<L, D: PartialEq>(
    path: &Path,
    mut look: impl FnMut() -> io::Result<L>,
    doubt: impl Fn(&L) -> Option<D>,
) -> io::Result<L> {
    let mut before = None;
    for _ in 0..LOOKS_MAX {
        match look() {
            Ok(found) => match doubt(&found) {
                None => return Ok(found),
                Some(doubt) if before.as_ref() == Some(&doubt) => return Ok(found),
                doubt => before = doubt,
            },
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                before = None;
            }
            Err(e) => return Err(e),
        }
    }
    let path = path.display();
    Err(io::Error::other(format!("{path} has changed during each of {LOOKS_MAX} looks: try again later")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(finds: &[io::Result<u8>]) -> io::Result<u8> {
        let mut finds = finds.iter();
        let look = || match finds.next().expect("no more looks than that") {
            Ok(found) => Ok(*found),
            Err(e) => Err(e.kind().into()),
        };
        steady(Path::new("there"), look, |found| (*found > 0).then_some(*found))
    }

    fn failing(kind: io::ErrorKind) -> io::Result<u8> {
        Err(kind.into())
    }

    #[test]
    fn what_does_not_last_is_not_believed() {
        use io::ErrorKind::{NotFound, PermissionDenied, UnexpectedEof};
        assert_eq!(after(&[Ok(0)]).unwrap(), 0);
        assert_eq!(after(&[Ok(1), Ok(0)]).unwrap(), 0);
        assert_eq!(after(&[Ok(1), Ok(2), Ok(2)]).unwrap(), 2);
        assert_eq!(after(&[Ok(1), failing(NotFound), Ok(1), Ok(1)]).unwrap(), 1);
        assert_eq!(after(&[failing(NotFound), failing(NotFound), Ok(0)]).unwrap(), 0);
        assert_eq!(after(&[failing(UnexpectedEof), Ok(0)]).unwrap(), 0);
        assert_eq!(after(&[failing(PermissionDenied)]).unwrap_err().kind(), PermissionDenied);
    }

    #[test]
    fn what_never_rests_is_given_up() {
        let mut looks = 0;
        let look = || {
            looks += 1;
            Ok(looks)
        };
        let error = steady(Path::new("there"), look, |found| Some(*found)).unwrap_err();
        assert!(error.to_string().contains("there has changed during each of 100 looks"), "{error}");
    }
}
