//! Damages the files of real nodes, does only what their messages say, and checks every acknowledged record. Writes `damage.md`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use lovebird_tests::harness::{Cluster, Layout, Node, until};

use crate::support::{at, json, run};

const HEAD: &str = "# Damage, and what happens

`damage.rs` generates this table from real clusters of three nodes with automatic repair. Each log is damaged in another place. A snapshot \
is damaged after its log was purged; with three nodes, the log is kept. The last column counts the acknowledged records that any node lacks \
afterwards.

*Mended*: in place. *Rebuilt*: the node copies everything from the others. *Rescued*: the nodes ask for `lovebird rescue`.

| damage | nodes | groups | while the nodes run | while all nodes are stopped | lost |
|---|---|---|---|---|---|
";

const RECORDS_PER_ROUND: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Damage {
    LogBit,
    LogSector,
    LogEnd,
    /// The file keeps its length, as after writes that the disk has lost.
    ZeroedLogEnd,
    Snapshot,
    Metadata,
}

/// A cluster, and the number of its acknowledged records. Each record sets a variable of its own to 1.
pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    records: usize,
}

fn variable(record: usize) -> String {
    format!("record_{record}_")
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.flat_map(|path| if path.is_dir() { files(&path, extension) } else { vec![path] });
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).collect()
}

/// The beginning of a file. The rest of a segment is empty.
fn beginning(path: &Path) -> Vec<u8> {
    let mut bytes = vec![0; 1 << 20];
    let read = fs::File::open(path).and_then(|file| file.read_at(&mut bytes, 0)).unwrap_or(0);
    bytes[..read].to_vec()
}

fn overwrite(path: &Path, at: usize, bytes: &[u8]) {
    fs::File::options().write(true).open(path).unwrap().write_all_at(bytes, at as u64).unwrap();
}

impl Site {
    pub(crate) fn start(mut cluster: Cluster, layout: Layout) -> Site {
        cluster.layout = layout;
        cluster.start_all();
        let mut site = Site { cluster, records: 0 };
        site.write();
        site
    }

    /// Writes some records, and waits until all nodes have them.
    pub(crate) fn write(&mut self) {
        self.cluster.nodes.iter().for_each(|node| node.wait_for_readiness(200));
        for record in self.records..self.records + RECORDS_PER_ROUND {
            let (key, statement) = (format!("test/{}", record + 1), format!("{} += 1", variable(record)));
            let timeout = std::time::Duration::from_secs(5);
            until("a write succeeds", || {
                self.cluster.http(1).keyed(&key, &statement, timeout).ok().filter(|reply| reply.status == 200)
            });
            // So each node writes each record with a sync of its own.
            self.cluster.agree(&[]);
        }
        self.records += RECORDS_PER_ROUND;
    }

    /// The number of acknowledged records that the running nodes lack.
    pub(crate) fn lost(&self) -> usize {
        self.cluster
            .nodes
            .iter()
            .filter(|node| node.process.is_some())
            .for_each(|node| node.wait_for_readiness(200));
        let variables: Vec<String> = (0..self.records).map(variable).collect();
        self.cluster.agree(&variables).1.iter().filter(|value| **value != 1).count()
    }

    /// The option that names the group of the last record.
    pub(crate) fn group(&self) -> String {
        match self.cluster.layout {
            Layout::OneGroup => String::new(),
            layout => format!("--group variables/{}", layout.group_of(&variable(self.records - 1))),
        }
    }

    pub(crate) fn take_snapshots(&self, flags: &str) {
        for id in self.cluster.ids() {
            run(&format!("snapshot {} {} {flags}", self.group(), at(&self.cluster, &[id]))).done();
        }
    }

    pub(crate) fn damage(&self, id: u64, damage: Damage) {
        let data = &self.cluster.nodes[id as usize - 1].data;
        let in_log = variable(self.records - RECORDS_PER_ROUND + 2 * id as usize);
        let (paths, text) = match damage {
            Damage::LogBit | Damage::LogSector | Damage::LogEnd | Damage::ZeroedLogEnd => {
                (files(&data.join("log"), "segment"), in_log)
            }
            Damage::Snapshot => (files(&data.join("snapshots"), "snapshot"), "record_".to_owned()),
            Damage::Metadata => (vec![data.join("metadata")], "run ".to_owned()),
        };
        let find = |path: PathBuf| {
            Some((beginning(&path).windows(text.len()).rposition(|found| found == text.as_bytes())?, path))
        };
        let places: Vec<_> = paths.into_iter().filter_map(find).collect();
        assert!(!places.is_empty(), "node {id} has no file with {text}");
        for (at, path) in places {
            match damage {
                Damage::LogSector => overwrite(&path, at / 512 * 512, &[0; 512]),
                Damage::ZeroedLogEnd => overwrite(&path, at / 512 * 512, &vec![0; 1 << 20]),
                Damage::LogEnd => fs::File::options()
                    .write(true)
                    .open(path)
                    .unwrap()
                    .set_len(at as u64 / 512 * 512)
                    .unwrap(),
                _ => overwrite(&path, at, &[text.as_bytes()[0] ^ 1]),
            }
        }
    }

    /// Starts all nodes, and follows their advice. Says what has happened.
    fn recover(&mut self) -> &'static str {
        self.cluster.start_all();
        let refused = until("all nodes are ready, or one gives up", || {
            let refused =
                self.cluster.nodes.iter_mut().find_map(|node| node.process().ended().map(|_| node.output()));
            (refused.is_some() || self.cluster.nodes.iter().all(Node::is_ready)).then_some(refused)
        });
        let Some(output) = refused else {
            let is_rebuilt =
                self.cluster.nodes.iter().any(|node| node.output().contains("moved the data to"));
            return if is_rebuilt { "rebuilt" } else { "mended" };
        };
        assert!(
            output.contains(
                "stop all nodes, and run `lovebird rescue` with one `--data` for each data directory"
            )
        );
        self.cluster.nodes.iter_mut().for_each(|node| node.process = None);
        let all: String =
            self.cluster.nodes.iter().map(|node| format!(" --data {}", node.data.display())).collect();
        let rescued = crate::support::json_lines(&run(&format!("rescue{all} --confirm test --json")).done())
            .pop()
            .unwrap();
        self.cluster.node(rescued["node"].as_u64().unwrap()).start();
        "rescued"
    }
}

fn row(damage: Damage, name: &str, nodes: u64, layout: Layout) -> String {
    let kept = if nodes == 3 { "1000" } else { "0" };
    let flags = layout.flags(&["--election-ms", "1000", "--history-hours", "0", "--keep-records", kept]);
    let mut site = Site::start(Cluster::stopped_shared(3, &flags), layout);
    let prepare = |site: &Site| {
        if damage == Damage::Snapshot {
            site.take_snapshots("");
        }
    };
    prepare(&site);
    (1..=nodes).for_each(|id| site.damage(id, damage));
    for id in 1..=nodes {
        until("the node counts a repair", || {
            // A node that saves its metadata for another reason removes the damage unnoticed.
            let node = &site.cluster.nodes[id as usize - 1];
            if damage == Damage::Metadata
                && !fs::read_to_string(node.data.join("metadata")).unwrap().contains("sun ")
            {
                return Some(());
            }
            node.http
                .get_text("/metrics")
                .ok()?
                .lines()
                .any(|line| line.starts_with("lovebird_repairs_total") && !line.ends_with(" 0"))
                .then_some(())
        });
    }
    site.write();
    prepare(&site);
    site.cluster.kill_all();
    let all: String =
        site.cluster.nodes.iter().map(|node| format!(" --data {}", node.data.display())).collect();
    let survey = json(&format!("rescue --look{all}"));
    assert!((0..3).all(|at| survey["directories"][at]["problems"] == serde_json::json!([])), "{survey}");

    (1..=nodes).for_each(|id| site.damage(id, damage));
    let outcome = site.recover();
    format!("| {name} | {nodes} | {} | mended | {outcome} | {} |\n", layout.groups(), site.lost())
}

/// Compares the rows of one kind of damage with the table. With `LOVEBIRD_WRITE_TABLE=1`, writes them into it.
fn check_rows(damage: Damage, name: &str) {
    static TABLE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let cases = (1..=3).flat_map(|nodes| [Layout::OneGroup, Layout::FewGroups].map(|layout| (nodes, layout)));
    let rows: Vec<String> = cases
        .map(|(nodes, layout)| row(damage, name, nodes, layout))
        .inspect(|row| print!("{row}"))
        .collect();
    assert!(rows.iter().all(|row| row.ends_with("| 0 |\n")), "records are lost");
    let (_alone, path) = (TABLE.lock(), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/commands/damage.md"));
    let table = fs::read_to_string(path).unwrap();
    let others = table.split_inclusive('\n').filter(|line| line.ends_with("| 0 |\n") && !line.contains(name));
    let mut all: Vec<&str> = others.chain(rows.iter().map(String::as_str)).collect();
    all.sort_unstable();
    match std::env::var_os("LOVEBIRD_WRITE_TABLE") {
        Some(_) => fs::write(path, HEAD.to_owned() + &all.concat()).unwrap(),
        None => assert!(
            table == HEAD.to_owned() + &all.concat(),
            "damage.md is outdated: run this test with LOVEBIRD_WRITE_TABLE=1"
        ),
    }
}

#[test]
#[ignore = "slow"]
fn a_flipped_bit_in_logs_loses_nothing() {
    check_rows(Damage::LogBit, "log, bit");
}

#[test]
#[ignore = "slow"]
fn a_lost_sector_in_logs_loses_nothing() {
    check_rows(Damage::LogSector, "log, sector");
}

#[test]
#[ignore = "slow"]
fn a_flipped_bit_in_snapshots_loses_nothing() {
    check_rows(Damage::Snapshot, "snapshot, bit");
}

#[test]
#[ignore = "slow"]
fn a_flipped_bit_in_metadata_loses_nothing() {
    check_rows(Damage::Metadata, "metadata, bit");
}
