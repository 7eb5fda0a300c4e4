//! Reads the arguments and the environment.

use std::ffi::OsString;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use super::flags::{GroupFlags, NodeFlags, RecommendedFlag};
use super::inherited::Inherited;
use super::init::{AutoJoinFlag, InitFlags};
use super::launcher::Launcher;
use super::mistakes::{refuse, without_values};
use super::origins::OriginFlag;
use super::reshape::ReshapeFlags;
use super::variables::{Variables, variable};

const VARIABLES: &str = "Each flag but --fresh is also a variable: --tls-ca is LOVEBIRD_TLS_CA. Commas separate the values of a repeated flag. \
                         A flag beats its variable.";

/// What the program is asked to do, for [`Server::run`](super::Server::run).
pub struct CommandLine {
    pub(super) name: String,
    pub(super) mode: Mode,
    /// They wait here until the log has begun.
    pub(super) warnings: Vec<String>,
}

pub(super) enum Mode {
    Launcher(Box<Launcher>),
    Node(Box<NodeFlags>),
    Reshape(Box<ReshapeFlags>),
}

impl Mode {
    pub(super) fn groups(&self) -> Option<u32> {
        self.group_flags().groups
    }

    fn group_flags(&self) -> GroupFlags {
        match self {
            Mode::Launcher(launcher) => launcher.groups,
            Mode::Node(flags) => flags.groups,
            Mode::Reshape(flags) => flags.groups,
        }
    }
}

impl CommandLine {
    /// Reads the server's flags and your own. `name` is the default of `--cluster`. After `--help`, `init` or a mistake, this ends the process.
    ///
    /// Your flags need long names that the server's own do not have. They get variables, too, and the three local nodes inherit them. The
    /// debugger takes them only from their variables. Give a flag with a password or a token the type [`Secret`](crate::security::Secret).
    pub fn parse<F: Args>(name: &str) -> (CommandLine, F) {
        CommandLine::parse_with_port(name, 7001)
    }

    /// Like [`CommandLine::parse`], with other defaults for some flags of a node, such as `("body-bytes", "8388608")`.
    ///
    /// # Panics
    /// If a node has no such flag.
    pub fn parse_with_defaults<F: Args>(
        name: &str,
        defaults: &[(&'static str, &'static str)],
    ) -> (CommandLine, F) {
        let (command_line, matches) = read(name.to_owned().leak(), 7001, F::augment_args, defaults);
        (command_line, flags(&matches))
    }

    /// Whether the flags start one node with TLS.
    pub fn has_tls(&self) -> bool {
        matches!(&self.mode, Mode::Node(flags) if flags.tls_ca.is_some())
    }

    /// The value of `--replicas`.
    pub fn replicas(&self) -> Option<u32> {
        self.mode.group_flags().replicas
    }

    /// The value of `--groups`.
    pub fn groups(&self) -> Option<u32> {
        self.mode.groups()
    }

    /// The value of `--data`. Each of the three local nodes is a process with a value of its own.
    pub fn data_dir(&self) -> &Path {
        match &self.mode {
            Mode::Launcher(launcher) => &launcher.data,
            Mode::Node(flags) => &flags.data,
            Mode::Reshape(flags) => flags.data.as_deref().unwrap_or(Path::new("")),
        }
    }

    pub(super) fn parse_with_port<F: Args>(name: &str, raft_port: u16) -> (CommandLine, F) {
        let (command_line, matches) = read(name.to_owned().leak(), raft_port, F::augment_args, &[]);
        (command_line, flags(&matches))
    }
}

fn flags<F: FromArgMatches>(matches: &ArgMatches) -> F {
    F::from_arg_matches(matches).unwrap_or_else(|error| without_values(error).exit())
}

fn read(
    name: &'static str,
    raft_port: u16,
    own: fn(Command) -> Command,
    defaults: &[(&'static str, &'static str)],
) -> (CommandLine, ArgMatches) {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let is_reshape = arguments.get(1).is_some_and(|first| first == "reshape");
    let own_flags = own(Command::new(name));
    // Adds the flags that the launcher passes on to its nodes.
    let with_shared = |command| RecommendedFlag::augment_args(OriginFlag::augment_args(command));
    let launcher = with_shared(Launcher::augment_args(Command::new(name)));
    let node = RecommendedFlag::augment_args(NodeFlags::augment_args(Command::new("node")));
    let node = AutoJoinFlag::augment_args(node);
    let reshape = ReshapeFlags::augment_args(Command::new("reshape"));
    // A clash with a flag of `reshape` stops only that command.
    for ours in [&node, &launcher].into_iter().chain(is_reshape.then_some(&reshape)) {
        if let Some(flag) = clash(&own_flags, ours) {
            refuse(&format!(
                "the program's own flag --{} has the name or the field of one of the server's: rename it in the program",
                flag.get_long().unwrap_or(flag.get_id().as_str())
            ));
        }
    }
    let reshape = clash(&own_flags, &reshape).is_none().then(|| {
        own(reshape).mut_arg("cluster", |flag| flag.default_value(name)).about(
            "Moves the data of a running cluster into the store and the number of shards of this program. Writes stop until it is done",
        )
    });
    let init = InitFlags::augment_args(Command::new("init")).about(
        "Lets a new cluster form, beyond loopback or with --auto-join. Run it once, on the first node",
    );
    let node = own(node)
        .mut_arg("cluster", |flag| flag.default_value(name))
        .about("Runs one node")
        .after_help(VARIABLES);
    let node = defaults.iter().fold(node, |node, (long, value)| {
        let flag = node.get_arguments().find(|flag| flag.get_long() == Some(long));
        let id = flag.unwrap_or_else(|| panic!("a node has no flag --{long}")).get_id().clone();
        node.mut_arg(id, |flag| flag.default_value(value))
    });
    let whole = own(launcher)
        .mut_arg("raft_port", |flag| flag.default_value(&*raft_port.to_string().leak()))
        .about("A replicated service. Without a command, starts three nodes on this machine")
        .after_help("`history --help` explains the debugger for past states.")
        .args_conflicts_with_subcommands(true)
        .subcommand_negates_reqs(true)
        .subcommand(node.clone())
        .subcommand(init.clone())
        .subcommands(reshape);
    let inherited = own(GroupFlags::augment_args(Command::new(name)));

    match arguments.get(1) {
        None if node.get_arguments().any(|flag| variable(flag).is_some()) => arguments.push("node".into()),
        Some(first) if first == "history" => arguments.truncate(1),
        Some(first) if first == "node" => arguments.extend(Inherited::received()),
        _ => {}
    }
    let command = match arguments.get(1).and_then(|first| first.to_str()) {
        Some("node") => &node,
        Some("init") => &init,
        // The variables of a node name its own data and certificate, so only those that describe the service count.
        _ => &inherited,
    };
    // The help needs no variable, and shows what to write in place of a wrong one.
    let wants_help = arguments.get(1).is_some_and(|first| first == "help")
        || arguments.iter().any(|argument| argument == "--help");
    let mut variables = Variables::default();
    if !wants_help {
        variables = Variables::add(command, &own_flags, &mut arguments);
        variables.check_names(if is_reshape { &node } else { command }, &node);
    }
    let Variables { used, warnings } = variables;
    let command_line = |mode| CommandLine { name: name.to_owned(), mode, warnings: warnings.clone() };
    let mut matches = whole.try_get_matches_from(arguments).unwrap_or_else(|error| {
        warnings.iter().filter(|_| error.use_stderr()).for_each(|warning| eprintln!("warning: {warning}"));
        if error.use_stderr() && !used.is_empty() {
            eprintln!("These variables count as flags: {}", used.join(", "));
        }
        without_values(error).exit()
    });
    if let Some(matches) = matches.subcommand_matches("init") {
        flags::<InitFlags>(matches).run(name);
    }
    if let Some((command, matches)) = matches.remove_subcommand() {
        if command == "reshape" {
            return (command_line(Mode::Reshape(Box::new(flags(&matches)))), matches);
        }
        let mut node: NodeFlags = flags(&matches);
        node.joins_automatically = flags::<AutoJoinFlag>(&matches).auto_join;
        node.is_recommended = flags::<RecommendedFlag>(&matches).recommended;
        node.has_key_expiry = matches.value_source("key_expiry_ms") == Some(ValueSource::CommandLine);
        return (command_line(Mode::Node(Box::new(node))), matches);
    }
    let mut launcher: Launcher = flags(&matches);
    launcher.cluster = name;
    launcher.inherited = Inherited::of(&with_shared(inherited), &own_flags, &used, &matches);
    launcher.variables = node.get_arguments().filter_map(variable).map(|(name, _)| name).collect();
    (command_line(Mode::Launcher(Box::new(launcher))), matches)
}

/// The first of the program's flags that has the name or the id of one of ours.
fn clash<'a>(own: &'a Command, ours: &Command) -> Option<&'a Arg> {
    let is_same =
        |one: &Arg, other: &Arg| one.get_id() == other.get_id() || one.get_long() == other.get_long();
    own.get_arguments().find(|flag| ours.get_arguments().any(|other| is_same(flag, other)))
}
