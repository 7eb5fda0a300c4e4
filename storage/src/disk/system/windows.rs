//! Files on Windows.
//!
//! The standard library opens a file so that it can be renamed and removed while it is open. On NTFS, a removed file
//! loses its name at once, as on Unix. But a directory cannot be moved while a file in it is open.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::windows::fs::{FileExt as _, OpenOptionsExt};
use std::path::Path;

/// A new file inherits the permissions of its directory.
pub fn private_file() -> OpenOptions {
    OpenOptions::new()
}

/// A new directory inherits the permissions of its parent.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir(dir)
}

/// Opens a directory in order to sync it.
pub fn open_dir(dir: &Path) -> io::Result<File> {
    // A sync needs some right to write. Users have this one even at the top of a drive.
    const FILE_ADD_SUBDIRECTORY: u32 = 0x4;
    // Without this flag, only files can be opened.
    const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
    OpenOptions::new().access_mode(FILE_ADD_SUBDIRECTORY).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir)
}

/// Reads and writes at an offset, from any number of threads. Unlike on Unix, these calls move the file's cursor. So
/// do not mix them with `Read` or `Write`.
pub trait FileExt {
    /// Reads some bytes, or none at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills the buffer.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all bytes.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
}

impl FileExt for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.seek_read(buffer, offset)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buffer.len() {
            match self.seek_read(&mut buffer[done..], offset + done as u64)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                read => done += read,
            }
        }
        Ok(())
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            match self.seek_write(&bytes[done..], offset + done as u64)? {
                0 => return Err(ErrorKind::WriteZero.into()),
                written => done += written,
            }
        }
        Ok(())
    }
}
