//! The cases that concern only one command, or one way to run it.

use appliance_tests::replicas::add_restricted;

use super::*;

#[test]
fn observing_and_limiting_the_cluster_leave_ssh_and_labels_alone() {
    let mut site = Site::new();
    let by_label = by_label(&mut site, LostAccess, H1, "").connection;
    let ssh = Connection { client: Client::Operator, server: H1, port: 22 };

    for line in ["protect h2 --observe", "cluster-access --from 192.0.2.0/24"] {
        let shown =
            site.terminal(H1).answer(&format!("appliance {line} --wait"), &[(DANGER, "y\n")]).words(0);
        assert!(!shown.contains("lock you out") && !shown.contains("- 5432"), "{shown}");
        assert!(site.connects(ssh) && site.connects(by_label), "{line}");
    }
}

#[test]
fn plan_of_resume_has_the_protection_that_the_command_puts_back() {
    let mut site = Site::new();
    site.succeed(H1, &format!("snapshot save {}", site.file("snapshot")));
    site.protect(H1);
    site.succeed(H1, &format!("allow 5432/tcp --from {} --wait", site.peer.ipv4));
    site.restore_and_wait_for_hold();

    let shown = site.terminal(H1).answer("appliance cluster resume", &[(TYPE_YES, "yes\n")]).words(0);
    assert_has(&shown, &["- 5432/tcp"]);
    assert!(!shown.contains("all other ports") && !shown.contains("no protection"), "{shown}");

    eventually_true("the lost rule to end", || !site.connects(situation_at(H1, LostAccess)));
    assert!(!site.connects(situation_at(H1, OpenedPort)));
}

#[test]
fn resume_leaves_out_a_host_that_was_not_in_the_plan() {
    let mut site = Site::new();
    let connection = resume(&mut site, LostAccess).connection;

    let socket = site.cluster.nodes[H1].socket();
    let post = format!(
        r#"curl -s --unix-socket {} -H 'Content-Type: application/json' -d '{{"only": ["h2"]}}' http://node/cluster/resume"#,
        socket.display()
    );
    assert_has(&site.cluster.hosts[H1].namespace.shell(&post), &["h1 keeps its last rules"]);

    site.wait_for_hold();
    assert!(site.connects(connection));
}

#[test]
fn person_is_asked_although_a_pipe_delivers_the_input() {
    let mut site = Site::new();
    let join = join_open_host(&mut site, LockOut);
    let (command, token) = join.line.split_once(" --token ").expect("a token");
    let import = import_calico(&mut site, LockOut);
    let (import_command, file) = import.line.split_once(" -f ").expect("a file");

    for (step, line) in
        [(&join, format!("echo {token} | {command}")), (&import, format!("{import_command} -f - < {file}"))]
    {
        let shown = site.terminal(step.on).answer(&line, &[(DANGER, "\n")]).words(1);
        assert_has(&shown, &["can lock you out", "nothing was changed"]);
        assert!(site.connects(step.connection), "{line}");
    }
}

#[test]
fn local_rule_asks_before_a_lock_out() {
    let site = Site::new();
    let ssh = situation_at(H1, LockOut);
    site.succeed(H1, &format!("protect {PROTECT} --yes --now"));
    site.succeed(H1, &format!("allow 22/tcp --from {} --local --for 1h", site.operator.ipv4));
    eventually_true("the local rule", || site.connects(ssh));
    let line = format!("appliance allow 22/tcp --from {} --local --remove", site.operator.ipv4);

    assert_has(&site.terminal(H1).answer(&line, &[(DANGER, "\n")]).words(1), &["can lock you out"]);
    assert!(site.connects(ssh));

    let script = site.script(H1, &line);
    assert!(script.code == 0 && script.err.contains("can lock you out"), "{script:?}");
    eventually_true("the lock-out", || !site.connects(ssh));
}

#[test]
fn plans_follow_the_addresses_that_a_restricted_host_may_claim() {
    let mut site = Site::new();
    let second = Ipv4Addr::new(198, 51, 100, 2);
    assert_eq!(site.cluster.hosts[H2].namespace.shell(&format!("ip address add {second}/32 dev eth0")), "");
    by_label(&mut site, LostAccess, H1, "");
    let trace = format!("appliance trace {second} h1:5432");
    eventually_true("the second address", || site.script(H1, &trace).code == 0);

    for (verb, is_admitted) in [("restrict", false), ("unrestrict", true)] {
        let shown = site.script(H1, &format!("appliance member {verb} h2"));
        assert!(shown.code == 0 && shown.out.contains("5432/tcp"), "{shown:?}");

        eventually("the verdict", || site.script(H1, &trace), |traced| (traced.code == 0) == is_admitted);
    }
}

#[test]
fn lock_out_of_a_restricted_host_is_found_in_the_other_ip_version() {
    let mut site = Site::new();
    let device = add_restricted(&mut site.cluster);
    let host = name(device);
    site.sessions[H1] = packets::open(&site.operator.namespace, site.cluster.hosts[H1].ipv6.into(), 22)
        .expect("an open host");
    site.succeed(H1, &format!("protect {host} --ssh-port 22 --ssh-from {} --yes --now", site.operator.ipv6));

    let check = || site.script(H1, &format!("appliance protect {host} {PROTECT} --dry-run"));
    eventually("the warning", check, |check| check.err.contains(&format!("can lock you out of {host}")));
}

#[test]
fn restore_says_that_it_has_no_rules_to_compare_with() {
    let mut site = Site::new();
    let step = restore(&mut site, LockOut);
    for folder in [site.cluster.nodes[H1].data_dir().join("dataplane"), site.cluster.nodes[H1].run_dir()] {
        fs::remove_file(folder.join(appliance_cluster::data_dir::layout::ENFORCED_POLICY))
            .expect("the copy exists");
    }

    let shown = site.terminal(H1).answer(&step.line, &[(DANGER, "\n")]).words(1);
    assert_has(&shown, &["no readable copy of its last rules", "can lock you out"]);
}

#[test]
fn repeated_join_names_what_its_token_would_have_done() {
    let mut site = Site::new();
    site.join_as_replica();
    let line = site.join_line(&format!("--restricted --label role=shop {PROTECT}"));

    let repeated = site.script(H2, &line);
    assert_eq!(repeated.code, 0, "{repeated:?}");
    assert_has(&repeated.err, &["nothing has changed", "appliance member restrict h2"]);

    let advised = repeated.err.lines().filter_map(|line| line.split_once(": appliance "));
    for (_, command) in advised {
        let now = if command.starts_with("protect") { "--now" } else { "" };
        site.succeed(H1, &format!("{command} --yes {now}"));
    }
    eventually_true("the limit of the token", || !site.connects(situation_at(H2, LockOut)));
    eventually(
        "no advice",
        || site.script(H2, &line),
        |again| again.code == 0 && !again.err.contains("Warning"),
    );
}

#[test]
fn undo_needs_a_trial_only_for_a_script_or_for_ssh() {
    let site = Site::new();
    let database = situation_at(H1, LostAccess);
    site.protect(H1);
    site.succeed(H1, "allow 5432/tcp --wait");

    // A trial that ends unconfirmed brings the mistake back, and says so.
    let shown = site.terminal(H1).answer("appliance undo --confirm 60s", &[(TRIAL, "\n")]).words(3);
    assert!(shown.ends_with("On h1, 5432/tcp is open to anyone again."), "{shown}");
    assert_has(&site.script(H1, "appliance undo --detach").out, &["Trial"]);
    assert_has(&site.script(H1, "appliance trial abort").err, &["5432/tcp is open to anyone again"]);
    assert_has(&site.script(H1, "appliance undo").err, &["a trial asks whether to keep the change"]);
    eventually_true("the open port", || site.connects(database));

    assert_has(&site.terminal(H1).run("appliance undo").words(0), &["Undid change"]);
    eventually_true("the closed port", || !site.connects(database));

    // The operator is not this client, but somebody would lose SSH.
    site.succeed(H1, &format!("allow 22/tcp --from {} --wait", site.peer.ipv4));
    let shown = site.terminal(H1).answer("appliance undo", &[(TRIAL, "\n")]).words(3);
    assert_has(&shown, &["22/tcp is open to", "again."]);
}

#[test]
fn undo_does_not_pass_over_a_later_action_in_silence() {
    let mut site = Site::new();
    let database = situation_at(H1, LostAccess);
    site.protect(H1);
    site.succeed(H1, "allow 5432/tcp --wait");

    let refuses = |site: &Site, action: &str| {
        assert_has(&site.terminal(H1).run("appliance undo").words(1), &["nothing was changed", action]);
        assert_has(&site.script(H1, "appliance undo --dry-run").err, &["cannot take back", action]);
        assert!(site.connects(database));
    };
    site.join_as_replica();
    refuses(&site, "h2");
    site.succeed(H1, "member remove h2 --yes");
    refuses(&site, "removed");
}

#[test]
fn repeated_block_does_not_end_a_hold_that_keeps_ssh_open() {
    let mut site = Site::new();
    let ssh = resume(&mut site, LockOut).connection;

    site.succeed(H1, "block 203.0.113.7");
    let status = || site.script(H1, "appliance status").out;
    eventually("the new reason", status, |status| status.contains("close SSH for some clients"));
    assert!(site.connects(ssh));
}

#[test]
fn abort_names_a_host_that_still_enforces_the_trial() {
    let mut site = Site::new();
    let database = situation_at(H2, LostAccess);
    site.join_as_replica();
    site.succeed(
        H1,
        &format!("protect h2 --ssh-port 22 --ssh-from {} --yes --now --wait", site.operator.ipv4),
    );
    let trial = "allow 5432/tcp --to h2 --confirm 5m --detach";

    site.succeed(H1, trial);
    let aborted = site.script(H1, "appliance trial abort");
    assert!(aborted.code == 0 && !aborted.err.contains("may stay in force"), "{aborted:?}");
    assert!(!site.connects(database));

    site.succeed(H1, trial);
    eventually_true("the open port", || site.connects(database));
    site.cluster.nodes[H2].kill();
    assert_has(&site.script(H1, "appliance trial abort").err, &["may stay in force on h2 until"]);
    assert!(site.connects(database));
}

#[test]
fn host_that_waits_after_its_join_loses_ssh_only_without_a_trial() {
    let mut site = Site::new();
    let ssh = situation_at(H2, LockOut);
    site.cluster.nodes[H2].run();
    site.succeed(H2, &format!("protect {PROTECT},{} --yes --now --wait", site.operator.ipv4));

    let data_dir = site.cluster.nodes[H2].data_dir().display().to_string();
    site.cluster.nodes[H2].stop();
    site.succeed(H2, &format!("reset --yes --data-dir {data_dir}"));
    site.join_as_replica();
    site.wait_for_hold();

    // The host does not try the change, so a new login proves nothing.
    site.succeed(H1, &format!("protect h2 {PROTECT} --yes --confirm 5m --detach"));
    site.sessions[H1] = site.open(situation_at(H1, LockOut)).expect("an open host");
    let confirmed = site.script(H1, "appliance confirm");
    assert!(confirmed.code != 0 && confirmed.err.contains("not all hosts have tried"), "{confirmed:?}");
    site.succeed(H1, "trial abort");
    assert!(site.connects(ssh));

    let direct = site.script(H1, &format!("appliance protect h2 {PROTECT} --yes --now --wait"));
    assert!(direct.code == 0 && direct.err.contains("can lock you out of h2"), "{direct:?}");
    assert!(!site.connects(ssh));
}

#[test]
fn second_restore_says_that_the_host_goes_on_waiting_for_ssh() {
    let mut site = Site::new();
    let ssh = resume(&mut site, LockOut).connection;

    // This snapshot opens nothing.
    site.succeed(H1, "block 203.0.113.7");
    fs::remove_file(site.file("snapshot")).expect("the first snapshot");
    site.succeed(H1, &format!("snapshot save {}", site.file("snapshot")));
    site.cluster.nodes[H1].stop();

    let restored = site.script(H1, &site.restore_line());
    assert_eq!(restored.code, 0, "{restored:?}");
    assert_has(&restored.err, &["will keep its last rules, because the snapshot would close SSH"]);

    site.cluster.nodes[H1].run();
    site.wait_for_hold();
    assert!(site.connects(ssh));
}

#[test]
fn list_that_loses_the_address_of_the_operator_is_a_trial() {
    let site = Site::new();
    let ssh = situation_at(H1, LockOut);
    fs::write(site.file("old"), site.operator.ipv4.to_string()).expect("write a file");
    fs::write(site.file("new"), "198.51.100.0/24").expect("write a file");

    site.succeed(H1, &format!("list admins -f {}", site.file("old")));
    site.succeed(H1, "allow 22/tcp --from admins");
    site.succeed(H1, &format!("protect {PROTECT} --yes --now --wait"));

    let line = format!("appliance list admins -f {}", site.file("new"));
    assert_has(&site.terminal(H1).answer(&line, &[(TRIAL, "\n")]).words(3), &["can lock you out"]);
    eventually_true("the trial has reverted", || site.connects(ssh));

    assert_has(&site.script(H1, &format!("{line} --wait")).err, &["can lock you out"]);
    assert!(!site.connects(ssh));
}
