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
//! [The guide](crate::guide::history) walks through an incident with it.
//!
//! On a running node, that node runs the replay, within its [limits](crate::NodeBuilder::replays). With TLS, the caller needs the
//! certificate of a client or of an operator. With `--data` or `--file`, the debugger runs the replay itself, and changes no file. An
//! exported file holds only one state.
//!
//! A state's text ends after 16 MiB, and a difference covers only that part. For a larger state, ask queries.

mod arguments;
mod origin;
mod commands;

use std::io::{self, Write};
use std::sync::{Arc, mpsc};

use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::history::MakeService;
use lovebird_core::ports::runtime::Worker;
use lovebird_core::service::Service;
use lovebird_core::service::text::{describe_encoded, parse};

use arguments::Arguments;
#[doc(hidden)]
pub use commands::difference;

const USAGE: &str = include_str!("usage.txt");

/// The service, without its types.
struct Subject {
    make: MakeService,
    encode_query: fn(&str) -> Result<Vec<u8>, String>,
    describe_answer: fn(&[u8]) -> String,
}

/// If the program's first argument is `history`, runs the debugger and ends the process. Otherwise returns at once. `make` creates the
/// service in its initial state, as for [`NodeBuilder::new`](crate::NodeBuilder::new).
///
/// The exit code is 0 after success, 1 after a failure, and 2 for a wrong command line.
pub fn command<S: Service>(make: impl Fn() -> S + Send + Sync + 'static) {
    let mut arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    if arguments.next().is_some_and(|first| first == "history") {
        std::process::exit(run(make, arguments).into());
    }
}

/// Like [`command`], but takes the arguments after `history`, and returns the exit code. Use it if your program has its own parser, or
/// several services. It blocks the calling thread.
pub fn run<S: Service>(
    make: impl Fn() -> S + Send + Sync + 'static,
    arguments: impl IntoIterator<Item = String>,
) -> u8 {
    let subject = Subject {
        make: Arc::new(move || make().erase()),
        encode_query: |text| Bincode::encode(&parse::<S::Query>(text)?).map_err(|error| error.to_string()),
        describe_answer: describe_encoded::<S::Answer>,
    };
    run_untyped(subject, arguments.into_iter().collect())
}

fn run_untyped(subject: Subject, arguments: Vec<String>) -> u8 {
    if arguments.iter().any(|argument| argument == "--help" || argument == "-h") {
        return u8::from(io::stdout().write_all(USAGE.as_bytes()).is_err());
    }
    let arguments = match Arguments::parse(arguments) {
        Ok(arguments) => arguments,
        Err(reason) => {
            eprintln!("history: {reason}\n\n{}", USAGE.trim_end());
            return 2;
        }
    };
    // A deeply nested state needs the large stack of a worker. And the calling thread may already run an async runtime.
    let (done, ended) = mpsc::channel();
    Worker::start("lovebird-history")
        .submit(move || drop(done.send(commands::run(&subject, arguments, &mut io::stdout().lock()))));
    match ended.recv().unwrap_or_else(|_| Err(io::Error::other("the debugger has panicked"))) {
        Ok(()) => 0,
        // A program such as `head` has read enough.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => 0,
        Err(error) => {
            eprintln!("history: {error}");
            1
        }
    }
}
