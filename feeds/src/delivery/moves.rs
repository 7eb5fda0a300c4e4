//! Describes which lanes a reshape makes of the old ones.

/// What a reshape does to one name, or to [`FIRST`](crate::FIRST).
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Move {
    /// The name in the old cluster.
    pub old: String,
    /// The name in the new one. Only the first state machine gets another name.
    pub new: String,
    /// The number of groups in the old cluster.
    pub old_count: u32,
    /// A multiple of that.
    pub count: u32,
}

impl Move {
    /// Whether the lanes that read these groups get other ids, or become more.
    pub fn changes_lanes(&self) -> bool {
        self.old != self.new || self.old_count != self.count
    }

    /// The numbers of the new groups that begin with a copy of the group `parent`.
    pub fn children(&self, parent: u32) -> impl Iterator<Item = u32> + use<> {
        (parent..self.count).step_by(self.old_count as usize)
    }
}
