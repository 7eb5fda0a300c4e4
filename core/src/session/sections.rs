//! The tagged sections with which the sessions of a snapshot end.
//!
//! A section is a tag of one byte, a length of eight bytes in little-endian order, and that many bytes. A
//! section that has nothing to say is left out. So a table without sections has the bytes that older builds
//! know. A build refuses a snapshot with a section that it does not know, because it would lose that section.

use std::io::{self, Read, Write};

/// The tag of a section. Never change a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Section {
    /// The list of skipped records.
    Skips = 1,
    /// Some plain and timed keys, with their replies. This section may repeat.
    Keys = 2,
    /// The budgets, if they were raised.
    Budgets = 3,
    /// The drain, if there ever was one.
    Drain = 4,
    /// One block of keys. From version 9 on, such sections take the place of [`Section::Keys`].
    KeyBlock = 5,
    /// How far keys and sessions have aged, unless that is just log time.
    Aging = 6,
    /// The requests to which numbered keys are bound.
    Requests = 7,
}

impl Section {
    pub(super) fn write(self, content: &[u8], out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&[self as u8])?;
        out.write_all(&(content.len() as u64).to_le_bytes())?;
        out.write_all(content)
    }

    /// Reads the next section. Returns `None` at the end of `input`.
    pub(super) fn read(input: &mut dyn Read) -> io::Result<Option<(Section, Vec<u8>)>> {
        let mut tag = Vec::new();
        Read::take(&mut *input, 1).read_to_end(&mut tag)?;
        let section = match tag.first() {
            None => return Ok(None),
            Some(1) => Section::Skips,
            Some(2) => Section::Keys,
            Some(3) => Section::Budgets,
            Some(4) => Section::Drain,
            Some(5) => Section::KeyBlock,
            Some(6) => Section::Aging,
            Some(7) => Section::Requests,
            Some(tag) => {
                let text = format!("the snapshot's sessions end with the unknown section {tag}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
        };
        let mut length = [0; 8];
        input.read_exact(&mut length)?;
        let length = u64::from_le_bytes(length);
        let mut content = Vec::new();
        Read::take(input, length).read_to_end(&mut content)?;
        if (content.len() as u64) < length {
            let text = "the snapshot's sessions end within a section";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(Some((section, content)))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use crate::format::versions::{SURVIVAL_VERSION, Versions};
    use crate::session::SessionTable;

    #[test]
    fn skipped_records_survive_a_snapshot_at_every_version() {
        let mut table = SessionTable::default();
        table.skips = vec![7; 3];
        for library in 0..=SURVIVAL_VERSION {
            let versions = Versions { library, service: 1 };
            let mut bytes = Vec::new();
            table.write(versions, &mut bytes).unwrap();
            assert_eq!(SessionTable::read(versions, &mut &bytes[..]).unwrap(), table);
            assert!(SessionTable::read(versions, &mut &bytes[..bytes.len() - 1]).is_err());
            bytes.extend([200, 0, 0, 0, 0, 0, 0, 0, 0]);
            assert!(SessionTable::read(versions, &mut &bytes[..]).is_err(), "an unknown section");
        }
    }
}
