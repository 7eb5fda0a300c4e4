//! A follower: checks, writes and syncs batches, and acknowledges its position in the log.

use std::io;
use std::sync::{Arc, mpsc};
use std::thread;

use bytes::Bytes;
use futures_util::StreamExt;
use tonic::Streaming;

use super::wire::{Outbox, check};
use super::{Failures, RingFile, raw_grpc};
use crate::system::Outcome;

/// A batch, its end position in the log, and the outbox for its acknowledgement.
type ValidBatch = (Bytes, u64, Arc<Outbox>);

/// Serves one leader.
pub(super) async fn follow(port: u16, ring: RingFile, failures: Failures) -> Outcome<()> {
    let (send, checked) = mpsc::channel();
    let failed = failures.clone();
    thread::Builder::new().name("log".to_owned()).spawn(move || {
        let written = write(ring, &checked);
        // If nobody receives this message, the process is ending already, so the error does not matter.
        let _ = failed.send(format!("the follower's log ended: {written:?}"));
    })?;
    raw_grpc::serve(port, move |batches| {
        let outbox = Arc::new(Outbox::default());
        tokio::spawn(receive(batches, outbox.clone(), send.clone(), failures.clone()));
        outbox.messages().boxed()
    })
    .await
}

async fn receive(
    mut batches: Streaming<Bytes>,
    outbox: Arc<Outbox>,
    checked: mpsc::Sender<ValidBatch>,
    failures: Failures,
) {
    while let Ok(Some(batch)) = batches.message().await {
        let Some(end) = check(&batch) else {
            let _ = failures.send("a batch does not have its checksum".to_owned());
            return;
        };
        if checked.send((batch, end, outbox.clone())).is_err() {
            return;
        }
    }
}

/// Writes all waiting batches and syncs them together.
fn write(mut ring: RingFile, checked: &mpsc::Receiver<ValidBatch>) -> io::Result<()> {
    while let Ok((batch, mut end, mut outbox)) = checked.recv() {
        ring.append(&batch)?;
        while let Ok(next) = checked.try_recv() {
            ring.append(&next.0)?;
            (_, end, outbox) = next;
        }
        ring.sync()?;
        if let Some(sender) = outbox.add(|bytes| bytes.extend_from_slice(&end.to_le_bytes())) {
            sender.wake();
        }
    }
    Ok(())
}
