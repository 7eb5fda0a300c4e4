//! Refuses writes, new topics and the newer group protocols, with errors that clients report and do not retry.

use crate::broker::View;
use crate::wire::{Code, Each, Response};

pub(crate) const ONLY_READING: &str = "clients can only read: send commands to the service itself";

pub(crate) fn produce(partitions: Each<'_, ()>, out: &mut Response) {
    lovebird_core::throttled!(warn, "on the Kafka port, {ONLY_READING}");
    out.each(&partitions, |out, ()| {
        // No offset, no time, and no start of the log.
        out.code(Code::TopicAuthorizationFailed).i64(-1).i64(-1).since(5, |out| out.i64(-1));
        out.since(8, |out| out.count(0).text(ONLY_READING));
    });
    out.throttle(1);
}

pub(crate) fn group_protocol(out: &mut Response) {
    const REASON: &str =
        "only classic consumer groups are supported: use a consumer with group.protocol=classic";
    lovebird_core::throttled!(warn, "on the Kafka port, {REASON}");
    out.throttle(0).code(Code::UnsupportedVersion).text(REASON);
    // No member id, epoch, interval for heartbeats, or assignment.
    out.no_text().i32(0).i32(0).raw(&[0xff]).no_tags();
}

/// Stream processors create their input topics, and go on if those exist.
pub(crate) fn create_topics(view: View<'_>, names: Vec<&str>, out: &mut Response) {
    out.throttle(2).count(names.len());
    for name in names {
        let (code, reason) = match Code::of(&view.topic(name)) {
            Code::None | Code::LeaderNotAvailable => (Code::TopicAlreadyExists, "the topic exists"),
            _ => (
                Code::PolicyViolation,
                "clients cannot create topics: the program of the nodes declares them",
            ),
        };
        out.text(name).code(code).since(1, |out| out.text(reason));
    }
}
