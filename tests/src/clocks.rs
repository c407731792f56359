//! Changes the wall clock of nodes with libfaketime, because namespaces cannot change it. Single timers, such as that of a trial,
//! move forward with the test clock of the node (`dataplane/src/test_clock.rs`).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster::{Cluster, Options};
use crate::node::Node;

/// The library that `make setup-test` unpacks.
fn library() -> PathBuf {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").join("target/tools");
    let path = tools.join("libfaketimeMT.so.1");
    assert!(path.exists(), "{} is missing: run `make setup-test`", path.display());
    path
}

/// The variables that change the wall clock of a process by the offset in this file. The monotonic clock is not
/// changed.
pub fn clock_environment(offset_file: &Path) -> [(&'static str, String); 5] {
    [
        ("LD_PRELOAD", library().display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", offset_file.display().to_string()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
}

/// Three members, and one file for each with the offset of its clock, at first 0.
pub fn cluster_with_adjustable_clocks(directory: &Path, seed: u64) -> (Cluster, Vec<PathBuf>) {
    adjustable_cluster(directory, Options { seed, ..Options::default() })
}

/// The same with options.
pub fn adjustable_cluster(directory: &Path, options: Options) -> (Cluster, Vec<PathBuf>) {
    let mut cluster = Cluster::prepare(3, options);
    let offset_files: Vec<PathBuf> = (0..3).map(|number| directory.join(format!("clock-{number}"))).collect();
    for (node, offset_file) in cluster.nodes.iter_mut().zip(&offset_files) {
        set_clock_offset(offset_file, 0);
        for (variable, value) in clock_environment(offset_file) {
            node.set_environment(variable, &value);
        }
    }
    cluster.nodes[0].run();
    cluster.join(1, 0);
    cluster.join(2, 0);
    cluster.wait_healthy();
    (cluster, offset_files)
}

impl Node {
    /// Restarts the node, and returns the file with the offset of its clock.
    pub fn adjustable_clock(&mut self) -> PathBuf {
        let offset_file = self.data_dir().with_file_name("clock");
        set_clock_offset(&offset_file, 0);
        for (variable, value) in clock_environment(&offset_file) {
            self.set_environment(variable, &value);
        }
        self.stop();
        self.run();
        offset_file
    }

    /// Makes the node follow [`Node::skip_time`] from its next start on.
    pub fn use_test_clock(&mut self) {
        let folder = self.test_clock_folder();
        fs::create_dir_all(&folder).expect("create the folder of the test clock");
        self.set_environment("TEST_CLOCK_DIR", &folder.display().to_string());
    }

    /// The same for a node that runs already.
    pub fn restart_with_test_clock(&mut self) {
        self.use_test_clock();
        self.stop();
        self.run();
        self.wait_enforced();
    }

    /// Sets how far a timer is ahead of the real time. The node notices that within a second.
    pub fn skip_time(&self, timer: &str, time: Duration) {
        let file = self.test_clock_folder().join(timer);
        fs::write(file, time.as_secs().to_string()).expect("the node uses the test clock");
    }

    /// Lets the time of a trial of one hour pass on this node, and also the ten seconds that the leader waits after it.
    pub fn skip_trial(&self, trial: &str) {
        self.skip_time(trial, Duration::from_secs(3_610));
    }

    /// From its next start on, the node looks for a recovered cluster after one second without a leader, instead of 30.
    pub fn skip_wait_for_leader(&mut self) {
        self.use_test_clock();
        self.skip_time("no-leader", Duration::from_secs(29));
    }

    fn test_clock_folder(&self) -> PathBuf {
        self.data_dir().with_file_name("test-clock")
    }
}

/// Sets the offset of a clock in seconds.
pub fn set_clock_offset(offset_file: &Path, seconds: i64) {
    // The node can read the file at any time, so it is replaced atomically.
    let new = offset_file.with_extension("new");
    fs::write(&new, format!("{seconds:+}\n")).expect("write the offset");
    fs::rename(&new, offset_file).expect("put it in place");
}

/// Ten years in seconds. No certificate is valid then.
pub const TEN_YEARS: i64 = 10 * 365 * 86_400;
