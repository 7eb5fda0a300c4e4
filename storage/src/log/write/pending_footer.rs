//! Seals a full segment. The writer creates the footer when it begins the next segment, and writes it after it has called the completions.

use std::sync::Arc;

use bytes::BytesMut;

use crate::log::format::footer::{self, FooterVersion, SegmentEnd};
use crate::log::format::segment::Segment;
use crate::log::group::Group;
use crate::sync::read;

/// A full segment whose footer is not written yet. Contains the encoded footer and the footer's offset in the file.
pub(super) struct PendingFooter {
    segment: Arc<Segment>,
    at: u64,
    footer: BytesMut,
}

impl PendingFooter {
    /// Creates the footer of a segment that is now full. `at` is the offset where its frames end.
    pub(super) fn new(
        segment: Arc<Segment>,
        sealed: SegmentEnd,
        at: u64,
        version: FooterVersion,
        groups: &[Arc<Group>],
    ) -> PendingFooter {
        let disk_states: Vec<_> = groups.iter().map(|group| (group.id, read(&group.disk_state))).collect();
        let groups: Vec<_> =
            disk_states.iter().map(|(id, state)| state.footer(*id, segment.number)).collect();
        let footer = footer::encode(sealed, at, version, &groups);
        PendingFooter { segment, at, footer }
    }

    /// Size of the segment with its footer.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.at + self.footer.len() as u64
    }

    /// Writes the footer. If the write fails, the log continues, because the frames of the segment are already durable. Without the footer,
    /// the log reads the whole segment the next time it opens.
    pub(super) fn seal(self) {
        let PendingFooter { segment, at, footer } = self;
        let sealed = || {
            segment.file.write_at(at, &footer)?;
            segment.file.set_len(at + footer.len() as u64)?;
            segment.file.sync_data()
        };
        if let Err(error) = sealed() {
            tracing::warn!(
                segment = %segment.path.display(),
                %error,
                "cannot write the footer of a full segment; the next start will read the whole segment"
            );
        }
    }
}
