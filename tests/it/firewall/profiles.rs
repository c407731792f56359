//! The application profiles of ufw and firewalld as names of ports, and the random ports of NFS.

use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::process::Stdio;

use appliance_tests::ctl::CommandOutput;
use appliance_tests::eventually::{eventually, eventually_true};
use appliance_tests::packets::tcp;
use appliance_tests::process::KillOnDrop;
use appliance_tests::testbed::Testbed;
use serde_json::json;
use tempfile::TempDir;

use super::{assert_has, change, ctl, json, protected};

const UFW_FILE: &str = "ufw/applications.d/shop";

/// A protected host on which `ctl` has its own `/etc`.
struct Shop {
    bed: Testbed,
    etc: TempDir,
}

impl Shop {
    fn new() -> Shop {
        let shop = Shop { bed: protected(), etc: tempfile::tempdir().expect("a directory") };
        shop.write(
            UFW_FILE,
            "[Shop Full]\nports=8055,8056/tcp\n[Samba]\nports=139,445/tcp\n[Broken]\nports=x",
        );
        shop.write("firewalld/services/till.xml", "<service><port protocol='tcp' port='8057'/></service>");
        shop
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.etc.path().join(file);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        fs::write(path, text).expect("written");
    }

    /// Runs a line of a shell, in which `appliance` uses the node.
    fn run(&self, line: &str) -> CommandOutput {
        self.bed.node.shell_with_etc(self.etc.path(), line)
    }

    /// The lines of `export` with rules.
    fn rules(&self) -> Vec<String> {
        let file = ctl(&self.bed.node, "export").success();
        let rules = file.lines().filter(|line| line.starts_with("allow") || line.starts_with("deny"));
        rules.map(|line| line.replace(" --to h1", "")).collect()
    }
}

#[test]
fn rule_has_the_ports_of_a_profile_and_its_name_as_the_comment() {
    let shop = Shop::new();
    let _ = shop
        .run("appliance allow 8056/tcp --comment mine && appliance allow 'shop full' 8060/tcp,TILL --wait")
        .success();
    assert_eq!([8055, 8056, 8057, 8061].map(|port| shop.bed.reaches(port)), [true, true, true, false]);

    let _ = shop.run("appliance deny till --from 172.17.0.9 --comment closed --wait").success();
    assert!(!shop.bed.reaches(8057));

    let rules = shop.rules().join("\n");
    assert_has(
        &rules,
        &["8055/tcp --comment 'Shop Full'", "8056/tcp --comment mine", "8057/tcp --comment till"],
    );
    assert_has(&rules, &["deny 8057/tcp --from 172.17.0.9 --comment closed"]);
    assert!(shop.rules().contains(&"allow 8060/tcp".to_owned()), "{rules}");
    assert_eq!(json(&shop.run("appliance allow 'Shop Full' --json"))["changed"], false);

    let samba = shop.run("appliance allow Samba");
    assert_eq!(samba.out, "* Allowed 445/tcp from anywhere to h1\n");
    assert_has(&samba.err, &["also has 139/tcp"]);

    // The exported file needs no profile, and a file cannot use one.
    let _ = shop
        .run("appliance export >/etc/rules && rm -r /etc/ufw && appliance sync /etc/rules --check")
        .success();
    let refused = shop.run("echo 'allow till --to h1' >/etc/rules; appliance sync /etc/rules").failure();
    assert_has(&refused, &["write its ports: 8057/tcp"]);
}

#[test]
fn rules_of_a_profile_are_removed_after_its_file_has_changed_or_gone() {
    let shop = Shop::new();
    let _ = shop.run("appliance protect --yes --ssh-port 22 --allow 'Shop Full'").success();
    let _ = shop
        .run("appliance deny 'Shop Full' --from 192.0.2.1 && appliance allow 8056/tcp --from 192.0.2.1")
        .success();

    shop.write(UFW_FILE, "[Shop Full]\nports=8055/tcp");
    let _ = shop.run("appliance allow 'Shop Full' --remove").success();
    assert!(shop.rules().iter().all(|rule| rule.contains("--from")), "{:?}", shop.rules());

    shop.write(UFW_FILE, "");
    assert_has(
        &shop.run("appliance allow 'Shop Full' --from 192.0.2.1 --remove").failure(),
        &["no known service"],
    );
    let _ = shop.run("appliance deny shop-full --from 192.0.2.1 --remove").success();
    assert_eq!(shop.rules(), ["allow 8056/tcp --from 192.0.2.1"]);
}

#[test]
fn shared_port_stays_open_until_its_last_profile_is_removed() {
    let shop = Shop::new();
    shop.write("ufw/applications.d/plain", "[Shop Plain]\nports=8055/tcp");
    let stays = "8055/tcp stays open, because the profile 'Shop Full' needs it";

    for setup in [
        "appliance allow shop-plain && appliance allow shop-full",
        "appliance allow shop-full shop-plain --comment mine",
        "appliance protect --yes --ssh-port 22 --allow shop-plain,shop-full",
        // A rules file has only the comments.
        "appliance allow 8055/tcp --comment 'Shop Plain' && appliance allow 8056/tcp --comment 'Shop Full'",
    ] {
        let _ = shop.run(setup).success();
        assert_has(&shop.run("appliance allow 'Shop Plain' --remove --wait").success(), &[stays]);
        assert!(shop.bed.reaches(8055), "{setup}");

        let _ = shop.run("appliance allow shop-full --remove").success();
        assert_eq!(shop.rules(), [""; 0], "{setup}");
    }

    let _ = shop.run("appliance allow shop-full && appliance allow shop-plain 8055/tcp --remove").success();
    assert_eq!(shop.rules(), ["allow 8056/tcp --comment 'Shop Full'"]);

    let _ = shop.run("appliance allow shop-full shop-plain --local --for 1h").success();
    assert_has(&shop.run("appliance allow shop-plain --local --remove").success(), &[stays]);
    assert!(shop.bed.reaches(8055));
}

#[test]
fn commands_that_read_take_the_name_of_a_profile() {
    let mut shop = Shop::new();
    let _ = shop.run("appliance allow till --wait && appliance trace 172.17.0.9 h1:till && appliance drops --port till").success();
    for line in ["trace 172.17.0.9 'h1:Shop Full'", "drops --port shop-full"] {
        assert_has(&shop.run(&format!("appliance {line}")).err, &["stands for 8055/tcp"]);
    }

    shop.bed.node.stop();
    let list = shop.run("appliance app list -o wide").success();
    assert_has(
        &list,
        &["https 443/tcp built in", "Shop Full 8055/tcp, 8056/tcp /etc/ufw/", "Broken - /etc/ufw/"],
    );
    assert_has(&shop.run("appliance app info samba -o pretty").success(), &["445/tcp", "also has 139/tcp"]);
    assert_has(&shop.run("appliance services tilll").failure(), &["did you mean till?"]);

    let till = json!({"name": "till", "ports": ["8057/tcp"], "source": "/etc/firewalld/services/till.xml", "notes": []});
    assert_eq!(json(&shop.run("appliance services till --json")), json!({"services": [till]}));
    assert_has(
        &shop.run("APPLIANCE_COMPLETE=fish appliance -- appliance allow shop").success(),
        &["shop-full"],
    );
}

#[test]
fn random_port_of_mountd_gets_an_explanation_instead_of_a_rule() {
    let bed = Testbed::new();
    let folder = tempfile::tempdir().expect("a directory");
    let mountd = folder.path().join("rpc.mountd");
    std::os::unix::fs::symlink("/bin/sleep", &mountd).expect("a link");

    // A process has the name of its link, and the socket through its standard input.
    let socket =
        bed.h1.namespace.inside(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 43_211))).expect("a port");
    let mut command = bed.h1.namespace.command(&mountd.display().to_string());
    command.arg("600").stdin(Stdio::from(std::os::fd::OwnedFd::from(socket)));
    let _mountd = KillOnDrop(command.spawn().expect("a process"));
    drop(command);

    // Only a command on the host itself can see the names of all its processes.
    let on_host = |line: &str| bed.node.ctl_on_host(&Vec::from_iter(line.split(' ')));
    let explains =
        |output: &CommandOutput| output.err.contains("43211/tcp (rpc.mountd). NFS 3 needs a fixed port");
    let _ = eventually("the preview", || on_host("protect --ssh-port 22 --dry-run"), explains);

    change(&bed.node, "protect --yes --ssh-port 22 --observe");
    eventually_true("a connection", || {
        appliance_tests::packets::open(&bed.x.namespace, bed.h1.ipv4.into(), 43_211).is_ok()
    });
    let _ = eventually("the suggestion", || on_host("suggest"), explains);

    change(&bed.node, "protect --yes --ssh-port 22");
    assert!(!tcp(&bed.x.namespace, bed.h1.ipv4.into(), 43_211));
    let drops = eventually("the drops", || on_host("drops -o pretty"), explains);
    assert!(!drops.out.contains("allow 43211"), "{drops:?}");
}
