//! Interfaces and addresses as the kernel lists them.

use std::net::IpAddr;

use appliance_host::interfaces::{Interfaces, Monitor, follow};
use tokio::sync::watch;

use crate::netns::{eventually, inside, sh};

/// Pairs of interfaces that are created at once.
const PAIRS: usize = 150;

/// Waits for a change, and then for the wanted listing, because an interface can appear in several steps.
async fn until(monitor: &mut Monitor, wanted: impl Fn(&Interfaces) -> bool) {
    monitor.changed().await.expect("listen");
    eventually(async || {
        let listing = monitor.list().expect("listing");
        if wanted(&listing) { Ok(()) } else { Err(listing) }
    })
    .await;
}

#[test]
fn changes_of_interfaces_and_addresses_are_seen() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let mut monitor = Monitor::open().expect("open");
            let listing = monitor.list().expect("listing");
            let loopback = &listing["lo"];
            assert!(loopback.up && loopback.addresses.contains(&IpAddr::from([127, 0, 0, 1])), "{listing:?}");
            namespace.run("ip link add d0 type veth peer name d1");
            until(&mut monitor, |listing| listing.get("d0").is_some_and(|link| !link.up)).await;
            namespace.run("ip link set d1 up");
            namespace.run("ip link set d0 up");
            until(&mut monitor, |listing| listing["d0"].up).await;
            let address: IpAddr = "10.77.0.1".parse().unwrap();
            namespace.run("ip addr add 10.77.0.1/24 dev d0");
            namespace.run("ip addr add 10.77.0.2/24 dev d0");
            namespace.run("ip addr add fd77::1/64 dev d0 nodad");
            let six: IpAddr = "fd77::1".parse().unwrap();
            until(&mut monitor, |listing| listing["d0"].addresses.contains(&six)).await;
            assert!(
                monitor.list().unwrap()["d0"].addresses.is_superset(&[address, [10, 77, 0, 2].into()].into())
            );
            namespace.run("ip addr del 10.77.0.1/24 dev d0");
            namespace.run("ip addr add 10.77.0.1 peer 10.78.0.1 dev lo");
            until(&mut monitor, |listing| listing["lo"].addresses.contains(&address)).await;
            assert!(!monitor.list().unwrap()["d0"].addresses.contains(&address));
            namespace.run("ip link set d0 name renamed");
            until(&mut monitor, |listing| listing.contains_key("renamed") && !listing.contains_key("d0"))
                .await;
            namespace.run("ip link del renamed");
            until(&mut monitor, |listing| listing.len() == 1).await;
        });
    });
}

#[test]
fn many_new_interfaces_are_reported_together() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let mut monitor = Monitor::open().expect("open");
            let (sender, mut interfaces) = watch::channel(Some(monitor.list().expect("list")));
            tokio::spawn(follow(monitor, sender));
            let file = tempfile::NamedTempFile::new().expect("a file");
            let commands =
                (0..PAIRS).map(|number| format!("link add a{number} type veth peer name b{number}\n"));
            std::fs::write(file.path(), commands.collect::<String>()).expect("write");
            let name = namespace.name.clone();
            #[expect(clippy::disallowed_methods, reason = "the number of reports depends on the time")]
            let start = std::time::Instant::now();
            let path = file.path().to_owned();
            let created = tokio::task::spawn_blocking(move || {
                sh(&["ip", "-n", &name, "-batch", path.to_str().expect("a path")]);
            });
            let mut reports = 0;
            while interfaces.borrow_and_update().as_ref().map_or(0, Interfaces::len) < 2 * PAIRS + 1 {
                interfaces.changed().await.expect("the interfaces are followed");
                reports += 1;
            }
            created.await.expect("created");
            // One report immediately, and then at most ten in a second.
            let expected = 2 + start.elapsed().as_millis() / 100;
            assert!(reports <= expected, "{reports} reports, at most {expected} expected");
        });
    });
}
