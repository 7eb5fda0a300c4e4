//! Reads files that another process may be writing. Reports a problem only if two reads in a row find the same problem.
//!
//! While another process writes a file, a reader may get the old beginning of the file and its new end. A file may also become shorter, or
//! disappear before the reader opens it. These effects look like damage, but they disappear in the next read. Real damage does not
//! disappear.

use std::io;
use std::path::Path;

/// Maximum number of reads. If the files change during every read, the function gives up after this number of reads.
const READS_MAX: usize = 100;

/// Calls `read` to read the files, and `problem` to find a problem in the result. If there is a problem, reads the files again. Stops when
/// there is no problem, or when the same problem appears twice in a row.
///
/// # Errors
/// Returns the errors of `read`, with one exception. If a file disappeared or became shorter during the read, this function reads the files
/// again.
pub(crate) fn stable_read<L, D: PartialEq>(
    path: &Path,
    mut read: impl FnMut() -> io::Result<L>,
    problem: impl Fn(&L) -> Option<D>,
) -> io::Result<L> {
    let mut before = None;
    for _ in 0..READS_MAX {
        match read() {
            Ok(found) => match problem(&found) {
                None => return Ok(found),
                Some(problem) if before.as_ref() == Some(&problem) => return Ok(found),
                problem => before = problem,
            },
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
                before = None;
            }
            Err(e) => return Err(e),
        }
    }
    let path = path.display();
    Err(io::Error::other(format!("{path} has changed during each of {READS_MAX} reads: try again later")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(results: &[io::Result<u8>]) -> io::Result<u8> {
        let mut results = results.iter();
        let read = || match results.next().expect("too many reads") {
            Ok(found) => Ok(*found),
            Err(e) => Err(e.kind().into()),
        };
        stable_read(Path::new("there"), read, |found| (*found > 0).then_some(*found))
    }

    fn failing(kind: io::ErrorKind) -> io::Result<u8> {
        Err(kind.into())
    }

    #[test]
    fn transient_problems_are_not_reported() {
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
    fn gives_up_if_the_files_keep_changing() {
        let mut reads = 0;
        let read = || {
            reads += 1;
            Ok(reads)
        };
        let error = stable_read(Path::new("there"), read, |found| Some(*found)).unwrap_err();
        assert!(error.to_string().contains("there has changed during each of 100 reads"), "{error}");
    }
}
