//! A node's report for dashboards.

use lovebird_core::ports::transport::{Health, Measurements, NodeEvent, Report, Timings, TransportResult};

use super::{Wire, known_variant, required};
use crate::proto;

impl Wire for Report {
    type Proto = proto::ReportReply;

    fn into_proto(self) -> proto::ReportReply {
        let Measurements { reply, sync, queued_commands, in_flight_commands, log_bytes, free_disk_bytes } =
            self.measurements;
        let health = match self.health {
            Health::Ready => proto::Health::Ready,
            Health::CatchingUp => proto::Health::CatchingUp,
            Health::NoLeader => proto::Health::NoLeader,
            Health::Stopped => proto::Health::Stopped,
        };
        let timings =
            |Timings { count, total_us, longest_us }| proto::Timings { count, total_us, longest_us };
        let event =
            |NodeEvent { id, age_ms, is_warning, text }| proto::NodeEvent { id, age_ms, is_warning, text };
        proto::ReportReply {
            status: Some(self.status.into_proto()),
            health: health.into(),
            reply: Some(timings(reply)),
            sync: Some(timings(sync)),
            queued_commands,
            in_flight_commands,
            log_bytes,
            free_disk_bytes,
            troubles: self.troubles,
            events: self.events.into_iter().map(event).collect(),
        }
    }

    fn from_proto(proto: proto::ReportReply) -> TransportResult<Self> {
        let health = match known_variant(proto.health, "health")? {
            proto::Health::Ready => Health::Ready,
            proto::Health::CatchingUp => Health::CatchingUp,
            proto::Health::NoLeader => Health::NoLeader,
            proto::Health::Stopped => Health::Stopped,
        };
        let timings =
            |proto::Timings { count, total_us, longest_us }| Timings { count, total_us, longest_us };
        let event =
            |proto::NodeEvent { id, age_ms, is_warning, text }| NodeEvent { id, age_ms, is_warning, text };
        Ok(Report {
            status: Wire::from_proto(required(proto.status, "status")?)?,
            health,
            measurements: Measurements {
                reply: timings(proto.reply.unwrap_or_default()),
                sync: timings(proto.sync.unwrap_or_default()),
                queued_commands: proto.queued_commands,
                in_flight_commands: proto.in_flight_commands,
                log_bytes: proto.log_bytes,
                free_disk_bytes: proto.free_disk_bytes,
            },
            troubles: proto.troubles,
            events: proto.events.into_iter().map(event).collect(),
        })
    }
}
