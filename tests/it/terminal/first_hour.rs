//! The first hour of a user who knows ufw, compared with the stored copy in `first_hour.txt`.
//!
//! `UPDATE_EXPECT=1` writes that file. Read the difference before you commit.

use std::fs;
use std::net::IpAddr;

use appliance_tests::eventually::eventually;
use appliance_tests::netns::Lan;
use appliance_tests::node::Node;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::tree::root;

use super::Terminal;
use super::transcript::Transcript;

const STORED: &str = "tests/it/terminal/first_hour.txt";

const IPTABLES_RULES: &str = "*filter
:INPUT DROP [0:0]
-A INPUT -i lo -j ACCEPT
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p tcp --dport 22 -j ACCEPT
-A INPUT -p tcp --dport 80 -j ACCEPT
-A INPUT -p tcp --dport 3306 -s 172.17.0.9 -j ACCEPT
COMMIT
";

#[test]
fn first_hour_is_in_the_words_of_the_user() {
    let lan = Lan::new();
    let [web_host, db_host, client] = [2, 3, 9].map(|number| lan.host(number));
    let _listeners =
        [Listeners::new(&web_host.namespace, &[22, 443]), Listeners::new(&db_host.namespace, &[22, 5432])];
    let web_node = Node::start_with(&web_host, "web1", &["--advertise-address", "172.17.0.2"]);
    let db_node = Node::start_with(&db_host, "db1", &["--advertise-address", "172.17.0.3"]);
    let web = Terminal::new(&web_host, &web_node);
    let db = Terminal::new(&db_host, &db_node);
    let mut hour = Transcript::open(root().join(STORED));

    // One host, over SSH.
    hour.run(&web, "appliance --help", 0);
    hour.run(&web, "appliance allow -h", 0);
    hour.wait_for(&web, "appliance status");
    let session = packets::open(&client.namespace, IpAddr::V4(web_host.ipv4), 22).expect("an SSH connection");
    let over_ssh = Terminal::new(&web_host, &web_node).in_session(&session);
    let dialogue = [("Continue? [y/N] ", "y\n"), ("Press Enter to revert now. ", "\n")];
    hour.add(
        "appliance protect --allow https",
        &over_ssh.answer("appliance protect --allow https", &dialogue),
        3,
    );
    hour.run(&web, "appliance protect --ssh-port 22 --dry-run", 0);
    hour.run(
        &web,
        "appliance protect --ssh-port 22 --ssh-from 172.17.0.0/24 --allow 443/tcp --yes --wait",
        0,
    );

    // A second host joins with the printed command.
    let token = hour.run(&web, "appliance token create", 0);
    let join = token.lines().find(|line| line.contains("at1.")).expect("a command");
    hour.add("appliance join 172.17.0.2:6443 --token TOKEN", &db.run(join), 0);
    hour.wait_for(&web, "appliance status --all");
    hour.run(&web, "appliance label web1 role=web env=prod", 0);
    hour.run(&db, "appliance protect --ssh-port 22 --label role=db --yes --wait", 0);
    hour.run(&db, "appliance allow postgresql --from role=web --to role=db --comment 'shop orders' --reason 'ticket 88'", 0);
    hour.run(&db, "appliance allow 873/tcp --from 172.17.0.9 --for 2h", 0);
    hour.run(&db, "appliance block 203.0.113.7 --for 5h --comment scans --wait", 0);
    hour.run(&db, "appliance block 172.17.0.0/24", 1);

    // A connection fails, and the operator finds out why.
    assert!(packets::tcp(&web_host.namespace, IpAddr::V4(db_host.ipv4), 5432));
    assert!(!packets::udp(&client.namespace, IpAddr::V4(db_host.ipv4), 5432));
    eventually("the denied packet", || db.run("appliance drops").text(), |text| text.contains("172.17.0.9"));
    hour.wait_for(&db, "appliance status");
    hour.wait_for(&db, "appliance status --all");
    hour.run(&db, "appliance status 203.0.113.7", 0);
    hour.wait_for(&db, "appliance drops");
    hour.wait_for(&db, "appliance flows --port 5432");
    hour.run(&db, "appliance trace 172.17.0.9 db1:postgresql", 1);
    hour.run(&db, "appliance trace role=web db1:5432", 0);
    hour.run(&db, "appliance trace 203.0.113.7 db1:22", 1);

    // Changes are tried, reviewed and taken back.
    hour.run(&db, "appliance deny 5432/tcp --impact", 0);
    hour.run(&db, "appliance deny 8080/tcp --confirm 10m --detach", 0);
    hour.wait_for(&db, "appliance trial status");
    hour.run(&db, "appliance trial confirm --at-console", 0);
    hour.run(&db, "appliance allow 8080/tcp --from web1", 0);
    hour.run(&db, "appliance undo --now", 0);
    hour.run(&db, "appliance deny 8080/tcp --to db1 --remove --wait", 0);
    hour.run(&db, "appliance history", 0);
    hour.wait_for(&db, "appliance report db1");
    hour.wait_for(&db, "appliance suggest");

    let rules = db_node.data_dir().with_file_name("rules.v4");
    fs::write(&rules, IPTABLES_RULES).expect("write the rules");
    let import = db.run(&format!("appliance import -f {} --ssh-port 22 --dry-run", rules.display()));
    hour.add("appliance import -f rules.v4 --dry-run", &import, 0);

    hour.finish();
}
