//! Remembers what the clients were told, and compares a list with it.

use std::collections::BTreeMap;

use lovebird_core::format::identity::GroupId;

use super::Broken;

#[derive(Clone, Default)]
pub(super) struct Oracle {
    /// The client and the group of each command. A command is an index into this list.
    sent: Vec<(u64, GroupId)>,
    /// Commands and their positions, in the order of their replies.
    acknowledged: Vec<(u64, usize)>,
}

impl Oracle {
    /// Returns a new command. The client's previous command must have been acknowledged.
    pub(super) fn next_command(&mut self, client: u64, group: GroupId) -> u64 {
        self.sent.push((client, group));
        self.sent.len() as u64 - 1
    }

    pub(super) fn acknowledge(&mut self, command: u64, position: usize) {
        self.acknowledged.push((command, position));
    }

    pub(super) fn replies(&self) -> usize {
        self.acknowledged.len()
    }

    /// Whether a reply after the first `replies` went to this client.
    pub(super) fn has_served(&self, client: u64, replies: usize) -> bool {
        self.acknowledged[replies..].iter().any(|(command, _)| self.sent[*command as usize].0 == client)
    }

    /// Allows a restore to lose all commands after the first `replies`.
    pub(super) fn forget_after(&mut self, replies: usize) {
        self.acknowledged.truncate(replies);
    }

    pub(super) fn check(&self, group: GroupId, list: &[u64]) -> Result<(), Broken> {
        let mut latest = BTreeMap::new();
        for command in list {
            let Some((client, _)) = self.sent.get(*command as usize).filter(|(_, to)| *to == group) else {
                return Err(format!("command {command} was not sent to group {group}: {list:?}").into());
            };
            if latest.insert(client, command) >= Some(command) {
                return Err(format!("group {group} has command {command} twice or too late: {list:?}").into());
            }
        }
        self.check_acknowledged(group, list)
    }

    /// Unlike [`Oracle::check`], allows later commands in the list.
    pub(super) fn check_acknowledged(&self, group: GroupId, list: &[u64]) -> Result<(), Broken> {
        for (command, position) in &self.acknowledged {
            if self.sent[*command as usize].1 == group && list.get(*position) != Some(command) {
                return Err(format!(
                    "group {group} has lost command {command} at position {position}: {list:?}"
                )
                .into());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_repeated_swapped_and_foreign_commands_are_found() {
        let mut oracle = Oracle::default();
        let [first, second, open, foreign] =
            [(1, 0), (2, 0), (1, 0), (3, 2)].map(|(client, group)| oracle.next_command(client, group));
        oracle.acknowledge(first, 0);
        oracle.acknowledge(second, 1);
        assert!(oracle.check(0, &[first, second]).is_ok());
        assert!(oracle.check(0, &[first, second, open]).is_ok());
        for list in [&[first][..], &[first, second, second], &[second, first], &[first, second, foreign]] {
            assert!(oracle.check(0, list).is_err(), "{list:?}");
        }
        oracle.forget_after(1);
        assert!(oracle.check(0, &[first]).is_ok());
        assert!(oracle.check(0, &[]).is_err());
    }
}
