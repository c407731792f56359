//! The script of `make demo`, which the README offers to a new user.

use std::process::Command;

use appliance_tests::node_limit::Reservation;
use appliance_tests::prerequisites;
use appliance_tests::tree::root;

const TABLE: &str = "
client -> host  ssh    tcp/22   IPv4         yes       yes       yes       yes
client -> host  http   tcp/80   IPv4         yes         -       yes       yes
client -> host  http   tcp/80   IPv6         yes         -       yes       yes
client -> host  https  tcp/443  IPv4         yes         -         -       yes
host -> client  http   tcp/80   IPv4         yes         -         -       yes
host -> client  http   tcp/80   IPv6         yes         -         -       yes
";

#[test]
fn demo_shows_the_connections_that_pass_after_each_step() {
    let _room = Reservation::wait_for(1);
    prerequisites::check();

    let output = Command::new(root().join("tests/demo")).arg(prerequisites::appliance()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);

    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert!(printed.contains(TABLE), "{printed}");
}
