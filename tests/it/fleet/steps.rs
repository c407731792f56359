//! What can happen in the life of a fleet, and the random sequences of it.

use appliance_tests::rng::Rng;

use super::model::{Client, DEVICES, Role, Settings, Ssh};

/// The steps after the two devices have joined.
const LENGTH: usize = 6;

/// The token in the image of a device. All but `Trusted` are restricted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Token {
    Fleet,
    Ephemeral,
    Trusted,
    Expired,
    Revoked,
}

/// A number is that of a device.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// The first boot, or the first one with a new disk.
    Flash(usize, Token),
    /// The same with a version that the cluster refuses, until the device is upgraded.
    FlashOutdated(usize),
    Protect(usize, Settings),
    /// Each of these adds its rule, or removes it if the cluster has it.
    OwnPort(usize),
    Masquerade(usize),
    SharedPort,
    Block {
        is_timed: bool,
    },
    ClusterAccess,
    /// Restricts a device, or lifts its restriction.
    Trust(usize),
    SwitchOff(usize),
    Reboot(usize),
    Crash(usize),
    /// The node crashes after a ban, and starts again while the server is down.
    CrashAlone(usize),
    FillDisk(usize),
    /// The device is removed while it is off, and returns.
    RemoveAway {
        device: usize,
        purges: bool,
    },
    /// The device is removed while it runs, and joins again as the product advises.
    RemoveAndJoin {
        device: usize,
        asks_check: bool,
    },
    /// The same, but with another name and a token that does not protect.
    Rename(usize),
    Expire(usize),
    /// Saves a snapshot, and an image of the server's disk.
    Backup,
    /// With `reboots`, each device that keeps its last rules reboots before the operator acts.
    Revert {
        reboots: bool,
    },
    Restore {
        reboots: bool,
    },
}

impl Token {
    pub(super) const ALL: [Token; 5] =
        [Token::Fleet, Token::Ephemeral, Token::Trusted, Token::Expired, Token::Revoked];

    pub(super) fn settings(self) -> Settings {
        match self {
            Token::Fleet | Token::Revoked => Settings { role: Role::Till, ssh: Ssh::OnUplink },
            Token::Ephemeral => Settings { role: Role::Kiosk, ssh: Ssh::From(Client::Alice) },
            Token::Trusted => Settings { role: Role::Till, ssh: Ssh::Everybody },
            Token::Expired => Settings { role: Role::Kiosk, ssh: Ssh::From(Client::Bob) },
        }
    }

    /// The flags of `token create` besides those of the settings.
    pub(super) fn flags(self) -> &'static str {
        match self {
            Token::Fleet | Token::Revoked => "--restricted",
            Token::Ephemeral => "--restricted --ephemeral 30d",
            Token::Trusted => "",
            Token::Expired => "--restricted --ttl 1m",
        }
    }
}

pub(super) fn sequence(seed: u64) -> Vec<Step> {
    let mut rng = Rng::new(seed);
    let mut steps = Vec::from_iter((0..DEVICES).map(|device| Step::Flash(device, *rng.choose(&Token::ALL))));
    for _ in 0..LENGTH {
        steps.push(step(&mut rng));
    }

    // A loss needs a backup before it, and takes most if that backup is early.
    let first_loss = steps.iter().position(|step| matches!(step, Step::Revert { .. } | Step::Restore { .. }));
    let latest = first_loss.unwrap_or(steps.len()).min(DEVICES + 2);
    steps.insert(1 + rng.below(latest as u64) as usize, Step::Backup);
    steps
}

fn step(rng: &mut Rng) -> Step {
    let device = rng.below(DEVICES as u64) as usize;
    let coin = rng.percent(50);

    match rng.below(40) {
        0..=3 => Step::Flash(device, *rng.choose(&Token::ALL)),
        4 => Step::FlashOutdated(device),
        5..=8 => Step::Protect(device, settings(rng)),
        9..=10 => Step::OwnPort(device),
        11..=13 => Step::Masquerade(device),
        14..=15 => Step::SharedPort,
        16..=17 => Step::Block { is_timed: coin },
        18 => Step::ClusterAccess,
        19..=20 => Step::Trust(device),
        21..=22 => Step::SwitchOff(device),
        23..=24 => Step::Reboot(device),
        25 if coin => Step::CrashAlone(device),
        25..=26 => Step::Crash(device),
        27 => Step::FillDisk(device),
        28..=29 => Step::RemoveAway { device, purges: coin },
        30 => Step::RemoveAndJoin { device, asks_check: coin },
        31 => Step::Rename(device),
        32 if coin => Step::Expire(device),
        32 => Step::Backup,
        33..=36 => Step::Revert { reboots: coin },
        _ => Step::Restore { reboots: coin },
    }
}

fn settings(rng: &mut Rng) -> Settings {
    let ssh = [Ssh::Everybody, Ssh::From(Client::Alice), Ssh::From(Client::Bob), Ssh::OnUplink];

    Settings { role: *rng.choose(&[Role::Till, Role::Kiosk]), ssh: *rng.choose(&ssh) }
}
