//! Sends and receives whole databases, with bounded memory.

use std::fmt::Display;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use futures_util::{StreamExt, stream};
use lovebird::Read;
use lovebird::serve::axum::body::Body;
use lovebird::serve::axum::extract::{FromRequest, State};
use lovebird::serve::axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use lovebird::serve::axum::http::request::Parts;
use lovebird::serve::axum::http::{self, StatusCode};
use lovebird::serve::axum::response::{IntoResponse, Response};
use lovebird::serve::{Call, Failure, ImportTurn, Parameters};
use lovebird::store::Room;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio::task::{block_in_place, spawn_blocking};

use super::{App, Options, output};
use crate::load::{Step, is_database, read_dump, read_file};
use crate::{Command, Outcome, Request};

const DEFAULT_TIMEOUT_MS: u64 = 600_000;

/// Beside the upload, a load needs room for this many copies of its file: in the log, as staged pieces, as new tables,
/// and in the write-ahead log.
const LOAD_COPIES: u64 = 4;

fn internal(error: impl Display) -> Failure {
    Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error)
}

fn disk_failure(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::StorageFull => Failure::new(StatusCode::INSUFFICIENT_STORAGE, error),
        _ => internal(error),
    }
}

fn refused(reason: impl Display) -> Failure {
    Failure::invalid(format!("cannot load the file: {reason}"))
}

/// Makes a [`Call`] with a long timeout. An `Idempotency-Key` is bound to `body`.
async fn long_call(head: &Parts, body: &[u8]) -> Result<Call, Failure> {
    let mut head = head.clone();
    head.headers.remove(CONTENT_LENGTH);
    let (path, query) = (head.uri.path(), head.uri.query().unwrap_or_default());
    if !query.split('&').any(|pair| pair.starts_with("timeout_ms=")) {
        head.uri =
            format!("{path}?timeout_ms={DEFAULT_TIMEOUT_MS}&{query}").parse().map_err(Failure::invalid)?;
    }
    Call::from_request(http::Request::from_parts(head, body.to_vec().into()), &()).await
}

struct Pipe(mpsc::Sender<io::Result<Vec<u8>>>);

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Ok(bytes.to_vec())).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) async fn backup(
    State(app): State<App>,
    Parameters(options): Parameters<Options>,
    call: Call,
) -> Result<Response, Failure> {
    if options.get("fmt") == Some("sql") || options.has("compress") {
        return Err(Failure::invalid(
            "a backup is always a plain SQLite file: use sqlite3's .dump or gzip on it",
        ));
    }
    let (None, client) = app.client(&call).await? else {
        return Err(Failure::invalid("this route does not work with --groups: use `lovebird export`"));
    };
    // After this query, the node has all acknowledged commands.
    client.query(Request::new(Vec::new(), false), options.read(&call)?).await?;
    let (sender, mut receiver) = mpsc::channel(4);
    tokio::spawn(async move {
        if let Err(error) = app.node().export_store(0, Pipe(sender.clone())).await {
            sender.send(Err(error)).await.ok();
        }
    });
    // An early error becomes a status. A later one breaks the connection, so that no client takes half a file for a backup.
    let first = receiver.recv().await.transpose().map_err(disk_failure)?;
    let chunks =
        stream::iter(first.map(Ok)).chain(stream::poll_fn(move |context| receiver.poll_recv(context)));
    Ok(([(CONTENT_TYPE, "application/octet-stream")], Body::from_stream(chunks)).into_response())
}

pub(super) async fn load(
    State(app): State<App>,
    Parameters(options): Parameters<Options>,
    head: Parts,
    body: Body,
) -> Result<Response, Failure> {
    let start = Instant::now();
    let room = app.node().room();
    let folder = block_in_place(|| room.temporary_folder()).map_err(disk_failure)?;
    let path = folder.path().join("upload.sqlite");
    let hash = receive(body, &path, &room).await?;
    // The task goes on if the client leaves, so that no pieces stay behind.
    let task = tokio::spawn(async move {
        let load = RandomState::new().hash_one(()).cast_signed();
        let turn = ImportTurn::wait(&head).await;
        let result = replicate(&app, &head, &hash, path, load).await;
        drop(turn);
        drop(folder);
        // Pieces remain after a failure, and after a repeat under the same key. If this fails too, the next load removes them.
        if let Ok((_, client)) = app.client(&long_call(&head, &hash).await?).await {
            client.propose(Command::Load(Step::Discard(load))).await.ok();
        }
        result
    });
    Ok(output::respond(task.await.map_err(internal)??, &options, start))
}

/// Writes the body to a file, and returns its hash. Fails as soon as the disk lacks room for the whole load.
async fn receive(body: Body, path: &Path, room: &Room) -> Result<Vec<u8>, Failure> {
    let mut chunks = body.into_data_stream();
    let mut file = File::create(path).map_err(disk_failure)?;
    let mut hash = Sha256::new();
    let mut length = 0;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(refused)?;
        hash.update(&chunk);
        length += chunk.len() as u64;
        let written = block_in_place(|| {
            let _reservation = room.reserve(chunk.len() as u64 + length * LOAD_COPIES)?;
            file.write_all(&chunk)
        });
        if let Err(error) = written {
            // Many clients read the response only after they have sent the whole body.
            file.set_len(0).ok();
            while let Some(Ok(_)) = chunks.next().await {}
            return Err(disk_failure(error));
        }
    }
    Ok(hash.finalize().to_vec())
}

/// An older leader would refuse only the last step, and could not say why.
async fn check_version_for_dump(app: &App, call: &Call) -> Result<(), Failure> {
    let (None, client) = app.client(call).await? else { return Ok(()) };
    // After this query, the node knows the version in force.
    client.query(Request::new(Vec::new(), false), Read::Linearizable).await?;
    match app.node().status().versions.service {
        ..2 => Err(refused(
            "it is not a SQLite file, and dumps need version 2 of this service: upgrade all nodes",
        )),
        _ => Ok(()),
    }
}

async fn replicate(
    app: &App,
    head: &Parts,
    hash: &[u8],
    path: PathBuf,
    load: i64,
) -> Result<Vec<Outcome>, Failure> {
    let accepted = |reply: Vec<Outcome>| match reply.first() {
        Some(Outcome::Error(reason)) => Err(refused(reason)),
        _ => Ok(reply),
    };
    // Checks the free disk space of a majority, because the other nodes may have smaller disks. If no majority answers, the check is
    // skipped, and the load's first command reports the problem.
    let needed = path.metadata().map_err(disk_failure)?.len() * LOAD_COPIES;
    if let Some(available) =
        app.node().available_bytes_of_majority().await.filter(|available| *available < needed)
    {
        let text = format!(
            "a majority of the nodes has no room: this needs {} MiB on each, but they can spare only {} MiB",
            needed.div_ceil(1 << 20),
            available >> 20
        );
        return Err(Failure::new(StatusCode::INSUFFICIENT_STORAGE, text));
    }
    // This keeps backups and other loads from taking the room that the last command needs.
    let reserve = || app.node().room().reserve(path.metadata()?.len() * LOAD_COPIES / 2);
    let _reservation = block_in_place(reserve).map_err(disk_failure)?;
    let (sender, mut receiver) = mpsc::channel(1);
    let is_dump = !block_in_place(|| is_database(&path)).map_err(disk_failure)?;
    if is_dump {
        check_version_for_dump(app, &long_call(head, hash).await?).await?;
    }
    let read = if is_dump { read_dump } else { read_file };
    let reader = spawn_blocking(move || read(&path, &mut |piece| Ok(sender.blocking_send(piece)?)));
    let mut pieces = 0;
    while let Some(piece) = receiver.recv().await {
        let (_, client) = app.client(&long_call(head, hash).await?).await?;
        accepted(client.propose(Command::Load(Step::Stage { load, number: pieces, piece })).await?.reply)?;
        pieces += 1;
    }
    reader.await.map_err(internal)?.map_err(refused)?;
    let last = if is_dump { Step::RunDump { load, pieces } } else { Step::Install { load, pieces } };
    let (_, done) = app.propose(&long_call(head, hash).await?, Command::Load(last)).await?;
    accepted(done.reply)
}
