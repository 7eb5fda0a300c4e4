//! Keeps the faults at marks, the zones, the preferred zone and the script within a [`Plan`].
//!
//! Programs construct plans, steps and saved plans field by field, and match all faults. So none of these types can
//! grow. A list beside the plan would get lost in a program that reads a saved plan and runs it. So all four are
//! encoded in [`Plan::scenario`], behind the name. Only this file knows that: in JSON, they are the fields `at_marks`,
//! `zones`, `leader_zone` and `script`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{MarkFault, Plan, Script};

/// Ends the name. No command line can contain this character, so no name of a scenario does.
const SEPARATOR: char = '\0';

#[derive(Serialize, Deserialize)]
struct Fields {
    scenario: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    at_marks: Vec<MarkFault>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    zones: Vec<Vec<u64>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    leader_zone: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    script: Option<Script>,
}

impl Fields {
    fn decode(text: &str) -> serde_json::Result<Fields> {
        let (scenario, lists) = text.split_once(SEPARATOR).unwrap_or((text, "[[], [], null, null]"));
        let (at_marks, zones, leader_zone, script) = serde_json::from_str(lists)?;
        Ok(Fields { scenario: scenario.to_owned(), at_marks, zones, leader_zone, script })
    }

    fn encode(self) -> String {
        if self.at_marks.is_empty()
            && self.zones.is_empty()
            && self.leader_zone.is_none()
            && self.script.is_none()
        {
            return self.scenario;
        }
        let lists = serde_json::to_string(&(self.at_marks, self.zones, self.leader_zone, self.script))
            .expect("they are plain data");
        format!("{}{SEPARATOR}{lists}", self.scenario)
    }
}

pub(super) fn serialize<S: Serializer>(text: &str, serializer: S) -> Result<S::Ok, S::Error> {
    Fields::decode(text).map_err(serde::ser::Error::custom)?.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let fields = Fields::deserialize(deserializer)?;
    if fields.scenario.contains(SEPARATOR) {
        return Err(serde::de::Error::custom("the name of the scenario contains a null character"));
    }
    if fields.leader_zone.is_some_and(|zone| zone >= fields.zones.len()) {
        return Err(serde::de::Error::custom("`leader_zone` must be a position in `zones`, counted from 0"));
    }
    Ok(fields.encode())
}

impl Plan {
    /// The faults that happen when a node reaches a `sometimes!` mark.
    ///
    /// # Panics
    /// If the part of [`Plan::scenario`] that holds these faults was edited.
    pub fn faults_at_marks(&self) -> Vec<MarkFault> {
        self.fields().at_marks
    }

    fn fields(&self) -> Fields {
        Fields::decode(&self.scenario).expect("only the methods of `Plan` may change what follows the name")
    }

    /// The nodes of each zone. Empty if the nodes have no zones.
    ///
    /// # Panics
    /// If the part of [`Plan::scenario`] that holds the zones was edited.
    pub fn zones(&self) -> Vec<Vec<u64>> {
        self.fields().zones
    }

    /// Puts the nodes into zones. After the faults, the run then checks that all groups serve without any one zone.
    /// Ends the preference for a zone that no longer exists.
    pub fn set_zones(&mut self, zones: Vec<Vec<u64>>) {
        let leader_zone = self.leader_zone().filter(|zone| *zone < zones.len());
        self.scenario = Fields { zones, leader_zone, ..self.fields() }.encode();
    }

    /// The position in [`Plan::zones`] of the zone that the nodes prefer for their leaders.
    ///
    /// # Panics
    /// If the part of [`Plan::scenario`] that holds the zones was edited.
    pub fn leader_zone(&self) -> Option<usize> {
        self.fields().leader_zone
    }

    /// Lets the nodes prefer a zone for their leaders. After the faults, the run then checks that the leaders settle there.
    ///
    /// # Panics
    /// If `leader_zone` is no position in [`Plan::zones`].
    pub fn set_leader_zone(&mut self, leader_zone: Option<usize>) {
        assert!(leader_zone.is_none_or(|zone| zone < self.zones().len()), "the plan has no such zone");
        self.scenario = Fields { leader_zone, ..self.fields() }.encode();
    }

    /// Replaces the faults at marks. If several of them wait for the same mark, each visit triggers the next one.
    pub fn set_faults_at_marks(&mut self, faults: Vec<MarkFault>) {
        self.scenario = Fields { at_marks: faults, ..self.fields() }.encode();
    }

    pub(crate) fn script(&self) -> Option<Script> {
        self.fields().script
    }

    #[cfg(madsim)]
    pub(crate) fn set_script(&mut self, script: Script) {
        self.scenario = Fields { script: Some(script), ..self.fields() }.encode();
    }

    /// Adds a fault at a mark.
    pub fn with_fault_at_mark(mut self, fault: MarkFault) -> Plan {
        let mut faults = self.faults_at_marks();
        faults.push(fault);
        self.set_faults_at_marks(faults);
        self
    }

    /// The name of the scenario, with the suffix of a plan with feeds.
    pub(crate) fn label(&self) -> &str {
        self.scenario.split_once(SEPARATOR).map_or(&self.scenario, |(label, _)| label)
    }
}
