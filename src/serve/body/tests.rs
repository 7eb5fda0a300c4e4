//! Requests share the default budget, in virtual time.

use std::cell::Cell;
use std::io;

use axum::body::Body;
use futures_util::future::{join, join_all};
use futures_util::{FutureExt, stream};
use tokio::time::sleep;

use super::*;
use crate::limits::Limits;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
const HOUR: Duration = Duration::from_secs(3600);

fn server() -> Arc<Bodies> {
    Arc::new(Bodies::new(64 * MIB, Limits::default().held_bytes, &shared::Budget::new(0).account()))
}

/// A request whose body has `count` pieces, each of which follows a pause.
fn request(bodies: &Arc<Bodies>, piece: &Bytes, count: usize, pause: Duration) -> Request {
    let pieces = stream::repeat(piece.clone()).take(count).then(move |piece| async move {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        Ok::<Bytes, io::Error>(piece)
    });
    let mut request = Request::new(Body::from_stream(pieces));
    request.headers_mut().insert(CONTENT_LENGTH, (piece.len() * count).into());
    request.extensions_mut().insert(bodies.clone());
    request
}

fn text(bytes: usize) -> Bytes {
    Bytes::from(vec![b'x'; bytes])
}

fn whole(bodies: &Arc<Bodies>, body: &Bytes) -> Request {
    request(bodies, body, 1, Duration::ZERO)
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_request_gets_its_turn_and_only_so_many_work_at_once() {
    let lines = Bytes::from("1\n".repeat(10_000));
    for (piece, count, is_announced, at_once) in [
        (text(KIB), 1, true, 40),
        // Short, but it becomes 10,000 commands.
        (lines, 1, true, 5),
        (text(256 * KIB), 4, true, 16),
        (text(256 * KIB), 4, false, 16),
        (text(MIB), 9, true, 2),
        (text(MIB), 9, false, 2),
    ] {
        let bodies = server();
        let working = Cell::new(0_usize);
        let most = Cell::new(0_usize);
        let all = join_all((0..40).map(async |_| {
            let mut request = request(&bodies, &piece, count, Duration::from_millis(1));
            if !is_announced {
                request.headers_mut().remove(CONTENT_LENGTH);
            }
            let body = read(request).await.unwrap();
            assert_eq!(body.len(), piece.len() * count);
            working.set(working.get() + 1);
            most.set(most.get().max(working.get()));
            sleep(Duration::from_secs(30)).await;
            working.set(working.get() - 1);
        }));
        timeout(HOUR, all).await.expect("no requests wait for each other");
        assert_eq!(most.get(), at_once, "{count} pieces of {} bytes, announced: {is_announced}", piece.len());
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_is_not_read_before_its_turn_and_smaller_requests_pass_it() {
    let bodies = server();
    let piece = text(MIB);
    let first = read(request(&bodies, &piece, 64, Duration::ZERO)).await.unwrap();
    let mut second = read(request(&bodies, &piece, 38, Duration::ZERO)).boxed();
    assert!(timeout(HOUR, &mut second).await.is_err());
    assert!(bodies.budget.lane(38 * MIB).bodies.is_awaited());
    for bytes in [0, KIB, 100 * KIB, MIB] {
        assert!(timeout(PACE_TIME, read(whole(&bodies, &text(bytes)))).await.unwrap().is_ok());
    }
    drop(first);
    assert_eq!(timeout(HOUR, second).await.unwrap().unwrap().len(), 38 * MIB);
}

#[tokio::test(start_paused = true)]
async fn a_command_passes_the_batches_that_wait_for_each_other() {
    let bodies = server();
    let batch = Bytes::from("1\n".repeat(10_000));
    let _working = join_all((0..5).map(|_| read(whole(&bodies, &batch)))).await;
    let mut waiting = read(whole(&bodies, &batch)).boxed();
    assert!(timeout(HOUR, &mut waiting).await.is_err());
    let command = Bytes::from("1,".repeat(300));
    assert!(timeout(PACE_TIME, read(whole(&bodies, &command))).await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn bookings_show_in_the_memory_of_the_node_and_leave_subscribers_theirs() {
    let node = shared::Budget::new(8 * MIB);
    let bodies = Arc::new(Bodies::new(64 * MIB, Limits::default().held_bytes, &node.account_apart()));
    let mut upload = request(&bodies, &text(MIB), 9, Duration::ZERO);
    upload.headers_mut().remove(CONTENT_LENGTH);
    let body = read(upload).await.unwrap();
    assert_eq!(node.held(), 9 * MIB + 32 * MIB);
    assert!(node.account().hold_spare(MIB).is_some());
    drop(body);
    assert_eq!(node.held(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_streamed_import_takes_turns_with_uploads() {
    let bodies = server();
    let upload = read(request(&bodies, &text(MIB), 9, Duration::ZERO)).await.unwrap();
    let (head, _) = whole(&bodies, &text(0)).into_parts();
    let _first = ImportTurn::wait(&head).await;
    let mut second = ImportTurn::wait(&head).boxed();
    assert!(timeout(HOUR, &mut second).await.is_err());
    drop(upload);
    assert!(timeout(HOUR, second).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_slow_sender_is_refused_only_if_it_holds_up_another() {
    // Each body needs more than the whole budget.
    let bodies = Arc::new(Bodies::new(64 * MIB, 8, &shared::Budget::new(0).account()));
    let piece = text(128 * KIB);
    let send = |pause| read(request(&bodies, &piece, 100, pause));
    let slow = Duration::from_secs(4);
    assert!(send(slow).await.is_ok());

    for (pause, status) in [(slow, Some(503)), (Duration::from_secs(1), None)] {
        let first = async { send(pause).await.err().map(|failure| failure.status().as_u16()) };
        let second = async {
            sleep(2 * slow).await;
            send(Duration::ZERO).await.is_ok()
        };
        assert_eq!(timeout(HOUR, join(first, second)).await.unwrap(), (status, true));
    }
}
