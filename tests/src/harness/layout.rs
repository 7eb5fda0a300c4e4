//! The ways in which a cluster can hold its variables. A test that takes a [`Layout`] runs unchanged with one group and with many.

/// Number of groups in the tests with many groups.
const GROUPS: u32 = 64;

/// Says over how many groups a cluster spreads its variables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One log holds all variables.
    OneGroup,
    /// 4 groups, each on all nodes.
    FewGroups,
    /// 64 groups, each on all nodes.
    ManyGroups,
    /// 64 groups, each on three of the nodes.
    ManyGroupsOnThreeNodes,
}

impl Layout {
    /// Adds the flags of this layout to `flags`.
    pub fn flags<'a>(self, flags: &[&'a str]) -> Vec<&'a str> {
        let own: &[&str] = match self {
            Layout::OneGroup => &[],
            Layout::FewGroups => &["--groups", "4"],
            Layout::ManyGroups => &["--groups", "64"],
            Layout::ManyGroupsOnThreeNodes => &["--groups", "64", "--replicas", "3"],
        };
        [flags, own].concat()
    }

    /// The layout of a node with these flags.
    pub(super) fn of(flags: &[&str]) -> Layout {
        let has_all = |layout: &Layout| {
            layout.flags(&[]).chunks(2).all(|flag| flags.windows(2).any(|given| given == flag))
        };
        [Layout::ManyGroupsOnThreeNodes, Layout::ManyGroups]
            .into_iter()
            .find(has_all)
            .unwrap_or(Layout::OneGroup)
    }

    /// Number of logs that hold variables.
    pub fn groups(self) -> usize {
        match self {
            Layout::OneGroup => 1,
            Layout::FewGroups => 4,
            Layout::ManyGroups | Layout::ManyGroupsOnThreeNodes => GROUPS as usize,
        }
    }

    /// The number of the log that holds this variable, from 0.
    pub fn group_of(self, variable: &str) -> usize {
        lovebird::shards::group_of(variable.as_bytes(), self.groups() as u32) as usize
    }

    /// A variable in this group whose name begins with `prefix`.
    pub fn variable_in(self, group: usize, prefix: &str) -> String {
        let mut names =
            [prefix.to_owned()].into_iter().chain((0..).map(|number| format!("{prefix}_{number}")));
        names.find(|name| self.group_of(name) == group).unwrap()
    }

    /// The duration of a soak test in seconds, from the environment variable `name`. Many groups get half of it, but at least `default`,
    /// because their start and their checks take much longer.
    pub fn soak_seconds(self, name: &str, default: u64) -> u64 {
        let seconds = super::soak::setting(name).unwrap_or(default);
        if self == Layout::OneGroup { seconds } else { (seconds / 2).max(default) }
    }

    /// Divides a number of records among the groups, as the value of a flag, but gives each at least 10. So each group takes snapshots.
    pub fn share_of(self, records: usize) -> String {
        (records / self.groups()).max(10).to_string()
    }
}

/// Declares two slow tests for each of these functions, which take a [`Layout`]: `one_group::…` and `many_groups::…`.
#[macro_export]
macro_rules! with_one_group_and_many {
    ($($test:ident),+ $(,)?) => {
        mod one_group {
            $(#[test] #[ignore = "slow"] fn $test() { super::$test($crate::harness::Layout::OneGroup) })+
        }
        mod many_groups {
            $(#[test] #[ignore = "slow"] fn $test() { super::$test($crate::harness::Layout::ManyGroups) })+
        }
    };
}
