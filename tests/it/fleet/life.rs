//! Does each step to the real fleet, and to its model.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use appliance_tests::cluster::API_PORT;
use appliance_tests::eventually::eventually_true;
use appliance_tests::replicas::REPLICA_ONLY;
use regex_lite::Regex;
use tempfile::TempDir;

use super::judge::Fleet;
use super::machines::Machine;
use super::model::{Client, DEVICES, Device, Name, Probe, Role, Store};
use super::site::{CLUSTER_NETWORK, Site};
use super::steps::{Step, Token};

/// The rules that never change.
const RULES: [&str; 6] = [
    "protect --ssh-port 22 --yes --now",
    "allow 80/tcp --to all",
    "allow 83/tcp --to role=till",
    "allow 5432/tcp --from role=till --to server",
    "allow 8080/tcp --to server",
    "deny 8080/tcp --from role=kiosk --to server",
];

/// How long a device runs with a full disk.
const FULL_DISK_TIME: Duration = Duration::from_secs(3);

pub(super) struct Life<'a> {
    fleet: Fleet<'a>,
    fault: Option<&'static str>,
    steps: usize,
    /// Each is used again at later steps, as the token in an image is.
    tokens: BTreeMap<Token, String>,
    backup: Option<Backup>,
    /// How far the silence clock of the running server is ahead.
    skipped_silence: Duration,
}

struct Backup {
    folder: TempDir,
    store: Store,
    tokens: BTreeMap<Token, String>,
    /// After a restore, the image belongs to a cluster that the devices have left.
    has_image: bool,
}

impl<'a> Life<'a> {
    pub(super) fn begin(site: &'a Site, fault: Option<&'static str>) -> Life<'a> {
        let devices: [Device; DEVICES] = std::array::from_fn(|number| Device::new(format!("shop{number}")));
        let machines = std::array::from_fn(|number| {
            let mut machine = Machine::new(&site.devices[number], &devices[number].name, fault);
            machine.node.set_argument("--join", &format!("{}:{API_PORT}", site.server.ipv4));
            machine.node.set_environment(REPLICA_ONLY, "true");
            machine
        });
        let fleet = Fleet {
            site,
            server: Machine::new(&site.server, "server", fault),
            machines,
            store: Store::default(),
            devices,
            may_be_open: std::array::from_fn(|_| Probe::OWN.into_iter().chain(Probe::OF_SERVER).collect()),
            diary: Vec::new(),
            followed: BTreeMap::new(),
            last_check: None,
        };

        let mut life = Life {
            fleet,
            fault,
            steps: 0,
            tokens: BTreeMap::new(),
            backup: None,
            skipped_silence: Duration::ZERO,
        };
        life.fleet.server.node.skip_time("expiry", Duration::from_secs(120));
        life.boot_server();
        eventually_true("the feature level to rise", || {
            life.fleet.status()["featureLevel"].as_u64() > Some(0)
        });

        RULES.iter().for_each(|rule| life.fleet.script(rule));
        life
    }

    pub(super) fn take(&mut self, step: Step) {
        self.fleet.diary.push(format!("\n==== {step:?}"));
        self.fleet.followed.clear();
        self.fleet.last_check = None;

        match step {
            Step::Flash(device, token) => self.flash(device, token),
            Step::FlashOutdated(device) => self.flash_outdated(device),
            Step::Protect(device, settings) => {
                let name = self.switch_on(device);
                self.fleet.script(&format!("protect {name} {} --yes --now", settings.flags()));
                self.stored(device).settings = settings;
                self.fleet.devices[device].given = Some(settings);
            }
            Step::OwnPort(device) => self.change_own_port(device),
            Step::Masquerade(device) => {
                let name = self.switch_on(device);
                let line = toggled(
                    &mut self.stored(device).masquerades,
                    format!("masquerade --on lan --out-on eth0 --at {name}"),
                );
                self.fleet.script(&line);
            }
            Step::SharedPort => {
                let line = toggled(&mut self.fleet.store.has_shared_port, "allow 81/tcp --to all".to_owned());
                self.fleet.script(&line);
            }
            Step::Block { is_timed } => self.change_block(is_timed),
            Step::ClusterAccess => {
                self.fleet.store.limits_cluster_ports ^= true;
                let network = if self.fleet.store.limits_cluster_ports { CLUSTER_NETWORK } else { "any" };
                self.fleet.script(&format!("cluster-access --from {network}"));
            }
            Step::Trust(device) => {
                let name = self.switch_on(device);
                self.fleet.devices[device].is_restricted ^= true;
                let verb = if self.fleet.devices[device].is_restricted { "restrict" } else { "unrestrict" };
                self.fleet.command(&format!("member {verb} {name} --yes"));
            }
            Step::SwitchOff(device) => self.switch_off(device),
            Step::Reboot(device) => {
                self.switch_off(device);
                self.switch_on(device);
            }
            Step::Crash(device) => {
                self.switch_on(device);
                self.fleet.machines[device].crash();
            }
            Step::CrashAlone(device) => self.crash_alone(device),
            Step::FillDisk(device) => self.fill_disk(device),
            Step::RemoveAway { device, purges } => self.remove_away(device, purges),
            Step::RemoveAndJoin { device, asks_check } => self.remove_and_join(device, asks_check),
            Step::Rename(device) => self.rename(device),
            Step::Expire(device) => self.expire(device),
            Step::Backup => self.back_up(),
            Step::Revert { .. } if self.backup.as_ref().is_some_and(|backup| backup.has_image) => {
                self.revert()
            }
            Step::Revert { .. } | Step::Restore { .. } => self.restore(),
        }

        self.settle(matches!(step, Step::Revert { reboots: true } | Step::Restore { reboots: true }));
    }

    fn settle(&mut self, reboots_held: bool) {
        self.steps += 1;
        self.fleet.settle(self.steps, reboots_held);
    }

    fn flash(&mut self, number: usize, kind: Token) {
        // The operator must have seen what the device was last given.
        if self.fleet.devices[number].is_ahead_of(&self.fleet.store) {
            self.switch_on(number);
        }

        let token = self.token(kind);
        let Fleet { machines, devices, store, may_be_open, .. } = &mut self.fleet;
        machines[number].replace_disk(None);
        machines[number].node.set_argument("--token", &token);
        machines[number].start();

        let device = &mut devices[number];
        device.is_restricted |= kind != Token::Trusted;
        device.given =
            Some(store.names.entry(device.name.clone()).or_insert(Name::new(kind.settings())).settings);
        (device.is_on, device.last_step) = (true, None);
        may_be_open[number].extend(Probe::OWN);
    }

    fn flash_outdated(&mut self, number: usize) {
        if self.fleet.devices[number].is_ahead_of(&self.fleet.store) {
            self.switch_on(number);
        }
        self.fleet.machines[number].set_fault(Some("older-protocol"));
        self.flash(number, Token::Fleet);

        let name = self.fleet.devices[number].name.clone();
        self.fleet.wait_for_problem(&[&name, "install the version of the members"]);
        self.fleet.machines[number].set_fault(self.fault);
    }

    /// Creates a token when a device first needs it.
    fn token(&mut self, kind: Token) -> String {
        if let Some(token) = self.tokens.get(&kind) {
            return token.clone();
        }

        let token = self.fleet.token(&format!("token create {} {}", kind.flags(), kind.settings().flags()));
        if kind == Token::Revoked {
            self.fleet.script(&format!("token revoke {token}"));
        }
        self.tokens.insert(kind, token.clone());
        token
    }

    fn change_own_port(&mut self, device: usize) {
        let name = self.switch_on(device);
        let line = toggled(&mut self.stored(device).has_own_port, format!("allow 82/tcp --to {name}"));

        self.fleet.script(&line);
    }

    fn change_block(&mut self, is_timed: bool) {
        let address = Client::Mallory.address();
        self.fleet.store.has_block ^= true;

        self.fleet.script(&match (self.fleet.store.has_block, is_timed) {
            (false, _) => format!("unblock {address} --by test"),
            (true, false) => format!("block {address} --by test"),
            (true, true) => format!("block {address} --by test --for 1h"),
        });
    }

    /// Returns the name of the device when it follows the cluster.
    fn switch_on(&mut self, number: usize) -> String {
        if !self.fleet.devices[number].is_on {
            self.boot(number);
            self.settle(false);
        }

        self.fleet.devices[number].name.clone()
    }

    fn boot(&mut self, number: usize) {
        self.fleet.devices[number].is_on = true;
        self.fleet.machines[number].boot();
    }

    fn switch_off(&mut self, number: usize) {
        self.fleet.devices[number].is_on = false;
        self.fleet.machines[number].shut_down();
    }

    fn crash_alone(&mut self, number: usize) {
        self.switch_on(number);
        if !self.fleet.store.has_block {
            // A replica writes the first ban of a series at once.
            self.fleet.script("block 192.0.2.1 --by test --for 1h");
            self.change_block(true);
            self.settle(false);
        }

        self.fleet.machines[number].crash();
        self.fleet.server.shut_down();
        self.fleet.machines[number].start();
        self.fleet.wait("the device to enforce its own copy", |fleet| {
            let machine = &fleet.machines[number];
            (machine.enforces() || machine.has_rules_of_unknown_age()).then_some(()).ok_or(())
        });
        self.fleet.wait("one more look", |_| Ok::<_, ()>(()));
        self.boot_server();
    }

    fn fill_disk(&mut self, number: usize) {
        self.switch_on(number);
        self.fleet.machines[number].fill_disk();
        self.change_own_port(number);
        self.fleet.allow_what_the_store_allows();

        let start = Instant::now();
        self.fleet.wait("some time with a full disk", |_| {
            (start.elapsed() >= FULL_DISK_TIME).then_some(()).ok_or(())
        });
        self.fleet.machines[number].free_disk();
    }

    fn remove_away(&mut self, number: usize, purges: bool) {
        let name = self.switch_on(number);
        self.switch_off(number);

        self.fleet.command(&format!("member remove {name} --yes {}", if purges { "--purge" } else { "" }));
        if purges {
            self.forget(number);
        }
        self.boot(number);
    }

    fn remove_and_join(&mut self, number: usize, asks_check: bool) {
        let name = self.switch_on(number);
        let mut shown = self.fleet.command(&format!("member remove {name} --yes"));
        if asks_check {
            shown = self.fleet.server.node.view("cluster check").out;
        }

        let advice = Regex::new(&format!(r"appliance (token create --node-name {name}[^`\n]*)")).unwrap();
        let line = advice.captures(&shown).unwrap_or_else(|| panic!("no advice in {shown}"));
        self.reset_and_join(number, &line[1]);
    }

    fn rename(&mut self, number: usize) {
        let old = self.switch_on(number);
        self.fleet.command(&format!("member remove {old} --yes"));

        let device = &mut self.fleet.devices[number];
        device.name = format!("shop{number}{:02}", self.steps);
        (device.is_forgotten, device.is_restricted) = (true, true);
        self.fleet.machines[number].node.set_name(&device.name);
        self.reset_and_join(number, "token create --restricted");
    }

    fn reset_and_join(&mut self, number: usize, token_command: &str) {
        let token = self.fleet.token(token_command);
        let machine = &mut self.fleet.machines[number];

        machine.shut_down();
        let _ = machine.run_offline("reset --yes").success();
        machine.node.set_argument("--token", &token);
        machine.start();
    }

    /// The removal of a kiosk would end a `deny`, so it needs a command.
    fn expire(&mut self, number: usize) {
        (0..DEVICES).for_each(|device| drop(self.switch_on(device)));
        self.flash(number, Token::Ephemeral);
        self.settle(false);
        self.switch_off(number);

        let name = self.fleet.devices[number].name.clone();
        self.fleet.wait("the silence to count", |fleet| {
            let preview = fleet.server.node.view(&format!("member remove {name} --silent-for 1s --dry-run"));
            preview.out.contains("would be removed").then_some(()).ok_or(preview)
        });
        self.skipped_silence += Duration::from_secs(31 * 86_400);
        self.fleet.server.node.skip_time("silence", self.skipped_silence);

        if self.stored(number).settings.role == Role::Kiosk {
            let line = format!("member remove {name} --purge");
            self.fleet.wait_for_problem(&[&line]);
            self.fleet.command(&format!("{line} --yes"));
        }
        self.fleet.wait("the removal", |fleet| fleet.member(&name).map_or(Ok(()), Err));
        self.forget(number);
        self.boot(number);
    }

    fn forget(&mut self, number: usize) {
        self.fleet.store.names.remove(&self.fleet.devices[number].name);
        self.fleet.devices[number].is_forgotten = true;
    }

    fn back_up(&mut self) {
        let folder = TempDir::with_prefix("appliance-backup-").unwrap();
        let server = &self.fleet.server;
        fs::copy(server.node.data_dir().join("pki/seal.key"), folder.path().join("seal.key")).unwrap();
        server.save_image(&folder.path().join("image"));
        self.fleet.script(&format!("snapshot save {}", folder.path().join("snapshot").display()));

        // This step changes nothing, so a device that has seen it is not ahead of the backup.
        self.fleet.store.history.insert(self.steps + 1);
        self.backup = Some(Backup {
            folder,
            store: self.fleet.store.clone(),
            tokens: self.tokens.clone(),
            has_image: true,
        });
    }

    fn revert(&mut self) {
        let image = self.backup.as_ref().unwrap().folder.path().join("image");
        self.fleet.server.replace_disk(Some(&image));

        self.return_to_backup();
    }

    fn restore(&mut self) {
        let backup = self.backup.as_mut().unwrap();
        backup.has_image = false;
        let folder = backup.folder.path().display();
        let line = format!(
            "snapshot restore {folder}/snapshot --keep-members {folder}/seal.key --node-name server --yes"
        );

        self.fleet.server.replace_disk(None);
        let _ = self.fleet.server.run_offline(&line).success();
        self.return_to_backup();
    }

    /// The person who brings an older server back has asked for its older rules.
    fn return_to_backup(&mut self) {
        let backup = self.backup.as_ref().unwrap();
        let Fleet { devices, store, .. } = &mut self.fleet;
        for device in devices.iter_mut().filter(|device| !device.is_ahead_of(store)) {
            device.has_lost_nothing = device.enforced == backup.store.allows(&device.name, &Probe::OWN);
        }

        *store = backup.store.clone();
        self.tokens = backup.tokens.clone();
        self.fleet.may_be_open.iter_mut().for_each(|open| open.extend(Probe::OF_SERVER));

        self.boot_server();
    }

    fn boot_server(&mut self) {
        self.skipped_silence = Duration::ZERO;
        let server = &mut self.fleet.server;
        server.node.skip_time("silence", Duration::ZERO);

        server.boot();
        eventually_true("the server to enforce its rules", || server.enforces());
    }

    fn stored(&mut self, number: usize) -> &mut Name {
        self.fleet.store.names.get_mut(&self.fleet.devices[number].name).unwrap()
    }
}

/// Notes the change of a rule, and returns the command that makes it.
fn toggled(exists: &mut bool, rule: String) -> String {
    *exists ^= true;

    if *exists { rule } else { rule + " --remove" }
}
