//! Joins without a person: by the settings, with the options of a token, and after a device was reflashed.

use std::fs;

use appliance_resources::yaml;
use appliance_tests::cluster::{API_PORT, Cluster};
use appliance_tests::eventually::eventually;
use appliance_tests::node::assert_start_fails;
use appliance_tests::packets::{self, Listeners};
use appliance_tests::tree::root;
use serde_json::json;

use super::devices::{
    SERVICE, add_device, advised_replacement, members, reaches, server, token, wait_enforcing, wait_silent,
};
use super::network::ctl;

fn use_settings(cluster: &mut Cluster, number: usize, token: &str) {
    let address = format!("{}:{API_PORT}", cluster.hosts[0].ipv4);

    cluster.nodes[number].set_argument("--join", &address);
    cluster.nodes[number].set_argument("--token", token);
}

#[test]
fn settings_join_a_node_only_if_it_has_nothing_to_lose() {
    let mut cluster = server();
    let token = token(&cluster, "--restricted --label role=shop");
    let [unused, used] = [(); 2].map(|()| cluster.add_host());

    // After a crash, only the log has the rule.
    cluster.nodes[used].run();
    let _ = ctl(&cluster.nodes[used], "block 192.0.2.1").success();
    cluster.nodes[used].kill();
    use_settings(&mut cluster, used, &token);
    assert!(assert_start_fails(&mut cluster.nodes[used]).contains("appliance join"));
    cluster.nodes[used].remove_argument("--join");
    cluster.nodes[used].run();
    assert!(ctl(&cluster.nodes[used], "export").success().contains("block 192.0.2.1"));
    let _ = cluster.nodes[used].logged("the token is ignored");

    cluster.nodes[unused].run();
    cluster.nodes[unused].kill();
    cluster.begin_join_with(unused, 0, &token);
    wait_enforcing(&cluster, unused);
}

#[test]
fn user_data_of_the_manual_joins_a_node_that_the_package_has_started() {
    let page = fs::read_to_string(root().join("docs/cluster/fleet.md")).unwrap();
    let example = page.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let user_data = yaml::to_value(example).unwrap();
    assert_eq!(user_data["write_files"][0]["path"], "/etc/appliance/config.yaml");
    assert_eq!(user_data["runcmd"], json!([["systemctl", "restart", "--no-block", "appliance"]]));

    let mut cluster = server();
    let token = token(&cluster, "--restricted --label role=shop");
    let device = cluster.add_host();
    let _listener = Listeners::new(&cluster.hosts[device].namespace, &[SERVICE]);
    cluster.nodes[device].set_name("localhost");
    cluster.nodes[device].run();

    let settings = user_data["write_files"][0]["content"].as_str().unwrap();
    let settings = settings.replace("10.0.0.1", &cluster.hosts[0].ipv4.to_string()).replace("at1.…", &token);
    let node = &mut cluster.nodes[device];
    let file = node.data_dir().with_file_name("config.yaml");
    fs::write(&file, settings).unwrap();
    node.set_config(&file);
    node.set_name(user_data["hostname"].as_str().unwrap());
    node.stop();
    node.run();

    cluster.eventually("the device to close", || reaches(&cluster, 0, device, SERVICE), |is_open| !is_open);
    assert_eq!(members(&cluster), ["h1", "shop-17"]);
}

#[test]
fn first_host_keeps_its_empty_cluster_with_the_settings_of_the_others() {
    let mut cluster = server();
    let token = token(&cluster, "");
    let before = cluster.status(0).unwrap()["cluster"].clone();

    cluster.nodes[0].stop();
    use_settings(&mut cluster, 0, &token);
    cluster.nodes[0].run();

    assert_eq!(cluster.status(0).unwrap()["cluster"], before);
    let _ = cluster.nodes[0].logged("the token is ignored");
}

#[test]
fn token_without_labels_protects_with_its_options() {
    let mut cluster = server();
    let (server, stranger) = (cluster.hosts[0].ipv4, cluster.network.host(200));
    let token = token(
        &cluster,
        &format!(
            "--restricted --ssh-from {server} --ssh-on eth0 --ssh-port 2222 --outgoing closed --forward closed"
        ),
    );
    let device = add_device(&mut cluster, &token);
    let _listeners =
        [&cluster.hosts[device], &stranger].map(|host| Listeners::new(&host.namespace, &[2222, SERVICE]));

    assert!(reaches(&cluster, 0, device, 2222));
    assert!(!packets::tcp(&stranger.namespace, cluster.hosts[device].ipv4.into(), 2222));
    assert!(!packets::tcp(&stranger.namespace, cluster.hosts[device].ipv6.into(), 2222));
    assert!(!reaches(&cluster, 0, device, SERVICE));
    assert!(!packets::tcp(&cluster.hosts[device].namespace, stranger.ipv4.into(), SERVICE));

    let listed = ctl(&cluster.nodes[0], "token list").success();
    assert!(listed.contains("--ssh-on eth0 --ssh-port 2222 --outgoing closed --forward closed"), "{listed}");
}

#[test]
fn token_with_wrong_options_is_refused_at_once() {
    let cluster = server();

    for (flags, why) in [
        ("--ttl 365d", "only a token with --restricted"),
        ("--restricted --ttl 4000d", "3650d"),
        ("--ssh-from role=admin", "only addresses and networks"),
        ("--allow 99999/tcp", "99999"),
        ("--ephemeral 5s", "at least 1m"),
    ] {
        let error = ctl(&cluster.nodes[0], &format!("token create {flags}")).failure();
        assert!(error.contains(why), "{flags}: {error}");
    }
}

#[test]
fn only_the_approved_host_takes_over_a_name() {
    let mut cluster = server();
    let token = token(&cluster, "--restricted --label role=shop");
    let old = add_device(&mut cluster, &token);
    let _ = ctl(&cluster.nodes[0], &format!("allow {SERVICE}/tcp --to h2")).success();

    // The new host has the package, and an operator types the command there.
    let [new, thief] = [(); 2].map(|()| cluster.add_host());
    for host in [new, thief] {
        cluster.nodes[host].set_name("h2");
    }
    cluster.nodes[new].run();
    let join = format!("join {} --token {token}", cluster.hosts[0].ipv4);
    let refusal = ctl(&cluster.nodes[new], &join).failure();
    let replace = advised_replacement(&cluster, "h2");
    assert!(refusal.contains(&replace), "{refusal}");

    assert!(ctl(&cluster.nodes[0], &replace).failure().contains("h2 is still connected"));
    for typo in [
        replace.replace("h2", "h22"),
        replace.replace("--with ", "--with 0"),
        "member replace h2 --with 4f1c".into(),
    ] {
        assert!(ctl(&cluster.nodes[0], &typo).failure().contains("typing error"), "{typo}");
    }
    cluster.nodes[old].kill();
    wait_silent(&cluster, old);
    let _ = ctl(&cluster.nodes[0], &replace).success();
    let check = || ctl(&cluster.nodes[0], "cluster check").out;
    eventually("the alarm to end", check, |printed| !printed.contains("member replace"));

    use_settings(&mut cluster, thief, &token);
    assert!(assert_start_fails(&mut cluster.nodes[thief]).contains("approved another host"));

    let _listener = Listeners::new(&cluster.hosts[new].namespace, &[SERVICE, 8080]);
    let _ = ctl(&cluster.nodes[new], &join).success();
    assert!(reaches(&cluster, 0, new, SERVICE) && !reaches(&cluster, 0, new, 8080));
    assert!(ctl(&cluster.nodes[0], &replace).success().contains("already"));
    assert_eq!(members(&cluster), ["h1", "h2"]);
}

#[test]
fn name_in_a_rule_of_another_host_stays_reserved_after_a_purge() {
    let mut cluster = server();
    let token = token(&cluster, "--restricted --label role=shop");
    let devices = [(); 2].map(|()| add_device(&mut cluster, &token));
    for line in [
        "allow 80/tcp --from site-of:h2 --to h1",
        "allow 81/tcp --from h3 --to h1",
        "member remove h2 h3 --purge -y",
    ] {
        let _ = ctl(&cluster.nodes[0], line).success();
    }

    for device in devices {
        let node = &mut cluster.nodes[device];
        node.kill();
        fs::remove_dir_all(node.data_dir()).unwrap();
        assert!(assert_start_fails(node).contains("the cluster has rules"));
    }
}

#[test]
fn node_under_systemd_waits_longer_after_each_refused_join() {
    let mut cluster = server();
    let token = token(&cluster, "--restricted --node-name other");
    let device = cluster.add_host();
    use_settings(&mut cluster, device, &token);

    let node = &mut cluster.nodes[device];
    fs::create_dir_all(node.run_dir()).unwrap();
    node.set_environment("NOTIFY_SOCKET", &node.run_dir().join("notify").display().to_string());
    for _ in 0..3 {
        assert!(!assert_start_fails(node).contains("the next attempt"));
    }

    node.spawn();
    let _ = node.logged("the next attempt follows in 4 s");
    assert_eq!(node.wait().code(), Some(1));
}
