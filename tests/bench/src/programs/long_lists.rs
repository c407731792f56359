//! What a long list of blocked networks costs a host, beside the newest release: while it is idle, at a restart, at boot, and on its disk.
//!
//! An argument names another binary for the comparison.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use appliance_bench::targets::{middle, milliseconds, print_heading, print_ratio, print_row, release};
use appliance_tests::netns::{Host, Lan, Namespace};
use appliance_tests::node::Node;
use appliance_tests::process::{cpu, written};
use appliance_tests::{prerequisites, units};

const SIZES: [u32; 3] = [0, 50_000, 500_000];

/// Longer than the time in which a node saves its ruleset and its first snapshot.
const SETTLE: Duration = Duration::from_secs(60);
/// Two regular audits.
const IDLE: Duration = Duration::from_secs(360);

const RESTARTS: usize = 3;
const RULES: u16 = 10;
/// Longer than the delay after which the node saves its ruleset.
const RULE_INTERVAL: Duration = Duration::from_secs(3);

/// Records the peak memory of each run of nft that loads a script.
const MEASURED_NFT: &str = r#"#!/bin/sh
folder=$(dirname "$0")
PATH=${PATH#"$folder":}
[ "$1" = -f ] || exec nft "$@"
exec time -f %M -a -o "$folder/kilobytes" nft "$@"
"#;

pub(crate) fn run(arguments: &[String]) {
    let baseline = arguments.first().map_or_else(release, PathBuf::from);
    let lan = Lan::new();
    let mut hosts = (2..).map(|number| lan.host(number));
    let mut sides = [prerequisites::appliance(), baseline]
        .map(|binary| SIZES.map(|size| Device::start(hosts.next().expect("a host"), &binary, size)));
    sleep(SETTLE);

    print_heading();
    let before = sides.each_ref().map(|devices| devices.each_ref().map(|device| cpu(device.pid())));
    sleep(IDLE);
    let idle =
        |side: usize, size: usize| (cpu(sides[side][size].pid()) - before[side][size]).div_duration_f64(IDLE);
    let idle = [0, 1].map(|side| [2, 0].map(|size| 100.0 * idle(side, size)));
    print_rows("idle CPU, % of a core", "none", idle, 1.5);

    let bytes = sides.each_ref().map(|[none, _, long]| [long, none].map(Device::kilobytes_for_rule));
    print_rows("written for one rule, kB", "none", bytes, 2.0);

    let restarts = sides.each_mut().map(|[_, short, long]| [long, short].map(Device::restart_seconds));
    print_rows("restart until a ban is in force, s", "50,000", restarts, 12.0);

    let boots = sides.each_mut().map(|[none, _, long]| [long, none].map(Device::boot));
    let of_boots = |figure: fn(Boot) -> f64| boots.map(|side| side.map(figure));
    print_rows("boot: memory until closed, MB", "none", of_boots(|boot| boot.first_megabytes), 2.0);
    for (name, [ours, theirs]) in [
        ("boot: memory of nft for the list, MB", of_boots(|boot| boot.peak_megabytes)),
        ("boot: time until the list is in force, s", of_boots(|boot| boot.seconds)),
    ] {
        print_row(name, ours[0], None);
        print_ratio("the release", theirs[0], ours[0]);
    }
}

/// Prints a figure with the longest list and with the list `other`, for this version and for the release.
fn print_rows(name: &str, other: &str, [ours, theirs]: [[f64; 2]; 2], target: f64) {
    print_row(&format!("{name}, 500,000 networks"), ours[0], None);
    print_ratio("the release", theirs[0], ours[0]);
    print_row(&format!("  against {other}"), ours[0] / ours[1], Some(target));
    print_row(&format!("  against {other}, the release"), theirs[0] / theirs[1], None);
}

/// The lines of a list. No two networks are adjacent, so that none are joined.
pub(super) fn networks(count: u32) -> String {
    (0..count).map(|number| format!("{}/24\n", Ipv4Addr::from_bits(0x0b00_0000 + 512 * number))).collect()
}

/// A protected host with a list.
struct Device {
    node: Node,
    binary: PathBuf,
    _host: Host,
}

#[derive(Clone, Copy)]
struct Boot {
    /// The memory of the run of nft that closes the host.
    first_megabytes: f64,
    peak_megabytes: f64,
    seconds: f64,
}

impl Device {
    fn start(host: Host, binary: &Path, size: u32) -> Device {
        let mut node = Node::prepare(&host, "h1", &[]);
        node.set_binary(binary);
        node.keep_run_dir_in_memory();
        node.run();

        let device = Device { node, binary: binary.to_owned(), _host: host };
        device.ctl("protect --yes --ssh-port 22 --allow 443 --wait", "");
        if size > 0 {
            device.ctl("block -f - --list feed --wait", &networks(size));
        }
        device
    }

    fn kilobytes_for_rule(&self) -> f64 {
        let before = written(self.pid());
        for number in 0..RULES {
            self.ctl(&format!("allow {}/tcp --wait", 8_000 + 2 * number), "");
            sleep(RULE_INTERVAL);
        }
        (written(self.pid()) - before) as f64 / f64::from(RULES) / 1e3
    }

    fn restart_seconds(&mut self) -> f64 {
        let restart = |round: usize| {
            self.node.stop();
            milliseconds(|| {
                self.node.spawn();
                let ban = format!("block 203.0.113.{} --for 1h --by bench --wait", round + 1);
                // A command fails while the node starts, and when its wait for the kernel takes too long.
                while self.node.ctl_of(&self.binary, &Vec::from_iter(ban.split(' ')), "").code != 0 {
                    self.node.assert_running();
                    sleep(Duration::from_millis(10));
                }
            })
        };
        middle((0..RESTARTS).map(restart).collect()) / 1e3
    }

    /// Runs the boot unit with the saved ruleset. It loads a script of the release in one step, as the unit of the release does.
    fn boot(&mut self) -> Boot {
        self.node.stop();
        let tools = tempfile::tempdir().expect("a folder");
        let nft = tools.path().join("nft");
        fs::write(&nft, MEASURED_NFT).expect("a script");
        fs::set_permissions(&nft, fs::Permissions::from_mode(0o755)).expect("its mode");

        let path = format!("{}:{}", tools.path().display(), std::env::var("PATH").expect("a PATH"));
        let booted = Namespace::new("booted");
        let time = milliseconds(|| assert!(units::boot_with_path(&booted, &self.node.data_dir(), &path)));

        let recorded = fs::read_to_string(tools.path().join("kilobytes")).expect("the memory of nft");
        let megabytes =
            Vec::from_iter(recorded.lines().map(|line| line.parse::<f64>().expect("a number") / 1e3));
        Boot {
            first_megabytes: megabytes[0],
            peak_megabytes: megabytes.iter().copied().fold(0.0, f64::max),
            seconds: time / 1e3,
        }
    }

    fn pid(&self) -> u32 {
        self.node.pid().expect("a running node")
    }

    fn ctl(&self, line: &str, input: &str) {
        let _ = self.node.ctl_of(&self.binary, &Vec::from_iter(line.split(' ')), input).success();
    }
}
