//! A debugger for the state of your service. It shows any past state, what each record did to it, and which record changed an answer.
//!
//! Only your own program knows your types. So the debugger is a command of that program. Add one line at the start of `main`:
//!
//! ```no_run
//! # fn example<S: lovebird::Service>(make_service: fn() -> S) {
//! lovebird::history::command(make_service);
//! # }
//! ```
//!
//! ```text
#![doc = include_str!("usage.txt")]
//! ```
//!
//! [The guide](crate::guide::history) walks through an incident with it. `rehearse` [tests a new build](crate::guide::upgrades) on a backup.
//!
//! On a running node, that node runs the replay, within its [limits](crate::NodeBuilder::replays). With TLS, the caller needs the
//! certificate of a client or of an operator. With `--data` or `--file`, the debugger runs the replay itself, and changes no file. An
//! exported file holds only one state.
//!
//! A state's text ends after 16 MiB, and a difference covers only that part. For a larger state, ask queries.

mod arguments;
mod origin;
mod commands;
mod retry;
mod rehearsal;

use std::io::{self, Write};
use std::sync::{Arc, mpsc};

use lovebird_core::collections::SmallMap;
use lovebird_core::history::MakeService;
use lovebird_core::ports::runtime::Worker;
use lovebird_core::ports::secret::refuse_passwords;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::outline::Outline;
use lovebird_core::service::text::parse;
use lovebird_core::service::{Erased, Service};

use crate::shards::{Directory, Group, GroupId};
use arguments::Task;
#[doc(hidden)]
pub use commands::difference;

const USAGE: &str = include_str!("usage.txt");

/// The service, without its types.
#[derive(Clone)]
struct Subject {
    make: Arc<dyn Fn(&Group) -> Erased + Send + Sync>,
    encode_query: fn(&str) -> Result<Vec<u8>, String>,
    describe_answer: fn(&[u8]) -> String,
    outline_reply: fn(&[u8]) -> Outline,
}

impl Subject {
    fn new<S: Service>(make: impl Fn(&Group) -> S + Send + Sync + 'static) -> Self {
        Subject {
            make: Arc::new(move |group| make(group).erase()),
            encode_query: |text| {
                let query = parse::<S::Query>(text);
                #[cfg(feature = "serve")]
                let query = query.or_else(|error| json_query(text, error));
                Values::<S>::encode(Values::<S>::NEWEST, &query?).map_err(|error| error.0)
            },
            describe_answer: Values::<S>::describe::<S::Answer>,
            outline_reply: Values::<S>::outline_reply,
        }
    }
}

/// Reads a query as the server does. `of_ron` is the error of its first reading, and stands unless the text is JSON.
#[cfg(feature = "serve")]
fn json_query<Q: serde::de::DeserializeOwned>(text: &str, of_ron: String) -> Result<Q, String> {
    lovebird_input::json::from_slice(text.as_bytes()).map_err(|mistake| {
        if serde_json::from_str::<Q>(text).is_ok() { mistake.error.to_string() } else { of_ron }
    })
}

/// The debugger of a program with several services. `--group` chooses among them.
///
/// ```no_run
/// # use lovebird::services::NoService;
/// # use lovebird::{Service, history::Debugger};
/// # fn example<A: Service, B: Service>(orders: fn() -> A, stock: fn() -> B) {
/// Debugger::new(NoService::default).groups("orders", move |_| orders()).groups("stock", move |_| stock()).command();
/// # }
/// ```
#[must_use]
pub struct Debugger {
    first: Subject,
    names: SmallMap<String, Subject>,
}

impl Debugger {
    /// `make` creates the first state machine, and that of all names which you do not add.
    pub fn new<S: Service>(make: impl Fn() -> S + Send + Sync + 'static) -> Self {
        Debugger { first: Subject::new(move |_| make()), names: SmallMap::new() }
    }

    /// Adds the service of a name, as in [`NodeBuilder::groups`](crate::NodeBuilder::groups).
    pub fn groups<G: Service>(
        mut self,
        name: impl Into<String>,
        make: impl Fn(&Group) -> G + Send + Sync + 'static,
    ) -> Self {
        self.names.insert(name.into(), Subject::new(make));
        self
    }

    /// See [`command`].
    pub fn command(self) {
        let mut arguments =
            std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
        if arguments.next().is_some_and(|first| first == "history") {
            std::process::exit(self.run(arguments).into());
        }
    }

    /// See [`run`].
    pub fn run(self, arguments: impl IntoIterator<Item = String>) -> u8 {
        run_untyped(self, arguments.into_iter().collect())
    }

    /// The service of a group. A file has no directory, so there only the label tells the name.
    fn subject(&self, directory: &Directory, id: GroupId, label: Option<&str>) -> (Subject, MakeService) {
        let (machine, group) = match directory.name_of(id) {
            Some((name, of)) => (&*of.machine, Group::new(name, id - of.first, of.count)),
            None => {
                let name = label.and_then(|label| label.split('/').next()).unwrap_or_default();
                (name, Group::new(name, 0, 1))
            }
        };
        let subject = self.names.get(machine).unwrap_or(&self.first).clone();
        (subject.clone(), Arc::new(move || (subject.make)(&group)))
    }
}

/// If the program's first argument is `history`, runs the debugger and ends the process. Otherwise returns at once. `make` creates the
/// service in its initial state, as for [`NodeBuilder::new`](crate::NodeBuilder::new).
///
/// The exit code is 0 after success, 1 after a failure, and 2 for a wrong command line. The usage above lists those of `rehearse`.
pub fn command<S: Service>(make: impl Fn() -> S + Send + Sync + 'static) {
    Debugger::new(make).command();
}

/// Like [`command`], but takes the arguments after `history`, and returns the exit code. Use it if your program has its own parser.
/// It blocks the calling thread.
pub fn run<S: Service>(
    make: impl Fn() -> S + Send + Sync + 'static,
    arguments: impl IntoIterator<Item = String>,
) -> u8 {
    Debugger::new(make).run(arguments)
}

fn run_untyped(debugger: Debugger, arguments: Vec<String>) -> u8 {
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        return u8::from(io::stdout().write_all(USAGE.as_bytes()).is_err());
    }
    if let Err(reason) = refuse_passwords(arguments.iter()) {
        eprintln!("history: {reason}");
        return 2;
    }
    let task = match Task::parse(arguments) {
        Ok(task) => task,
        Err(mut error) => {
            error.remove(clap::error::ContextKind::Usage);
            let reason = error.to_string();
            eprintln!("history: {}\n\n{}", reason.trim_prefix("error: ").trim_end(), USAGE.trim_end());
            return 2;
        }
    };
    // A rehearsal exits with 1 only if the build is at fault.
    let code_of_error = if matches!(task, Task::Rehearse(_)) { 2 } else { 1 };
    // A deeply nested state needs the large stack of a worker. And the calling thread may already run an async runtime.
    let (done, ended) = mpsc::channel();
    Worker::start("lovebird-history").submit(move || {
        let out = &mut io::stdout();
        drop(done.send(match task {
            Task::Debug(arguments) => commands::run(&debugger, arguments, &mut out.lock()).map(|()| 0),
            Task::Rehearse(request) => rehearsal::run(&debugger, &request, out).map(|verdict| verdict as u8),
        }));
    });
    match ended.recv().unwrap_or_else(|_| Err(io::Error::other("the debugger has panicked"))) {
        Ok(code) => code,
        // A program such as `head` has read enough.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
        Err(error) => {
            eprintln!("history: {error}");
            code_of_error
        }
    }
}
