//! Describes the settings of topics and of brokers, under Kafka's names. All of them are read-only.

use crate::broker::View;
use crate::wire::request::Resource;
use crate::wire::{Code, Response};

const TOPIC: u8 = 2;
const BROKER: u8 = 4;

/// Where a value comes from: it is set for the topic, or at the broker's start.
const FROM_TOPIC: u8 = 1;
const FROM_START: u8 = 4;

type Settings = Vec<(&'static str, String)>;

pub(crate) async fn describe(view: View<'_>, resources: Vec<Resource<'_>>, out: &mut Response) {
    view.wait_for_groups(&resources.iter().map(|resource| resource.name).collect::<Vec<_>>()).await;
    out.throttle(0).count(resources.len());
    for Resource { kind, name, keys } in resources {
        let found = match kind {
            TOPIC => of_topic(view, name),
            BROKER => Ok(vec![
                ("auto.create.topics.enable", "false".into()),
                ("delete.topic.enable", "false".into()),
            ]),
            _ => Err(Code::InvalidRequest),
        };
        out.code(Code::of(&found)).no_text().raw(&[kind]).text(name);
        let mut settings = found.unwrap_or_default();
        settings.retain(|(key, _)| keys.is_empty() || keys.contains(key));
        out.count(settings.len());
        for (key, value) in settings {
            // In version 0, this field says whether the value is the default.
            let source = match kind {
                _ if out.version() == 0 => 0,
                TOPIC => FROM_TOPIC,
                _ => FROM_START,
            };
            // The value is read-only, is not sensitive, and has no synonyms.
            out.text(key).text(&value).raw(&[1, source, 0]).since(1, |out| out.count(0));
        }
    }
}

fn of_topic(view: View<'_>, name: &str) -> Result<Settings, Code> {
    let (topic, _) = view.topic(name)?;
    let mut settings = vec![
        ("cleanup.policy", if topic.is_compacted { "compact" } else { "delete" }.to_owned()),
        ("compression.type", "uncompressed".to_owned()),
        ("message.timestamp.type", "LogAppendTime".to_owned()),
        ("lovebird.offsets.per.record", topic.stride.to_string()),
    ];
    let changed = view.broker.node.changed_retention(&topic.groups).map(|retention| retention.as_keep());
    if let Some(keep) = changed.or(view.broker.settings.retentions.get(&topic.groups).copied()) {
        // For Kafka, -1 means "no limit".
        let limit = |value: u128| i64::try_from(value).unwrap_or(-1).to_string();
        let age = limit(keep.time.as_millis());
        settings.extend(topic.is_compacted.then(|| ("delete.retention.ms", age.clone())));
        settings.extend([("retention.ms", age), ("retention.bytes", limit(keep.bytes.into()))]);
    }
    Ok(settings)
}
