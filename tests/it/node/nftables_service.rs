//! The commands of the drop-in for `nftables.service`.

use std::fs;
use std::io::Write;
use std::process::{Child, Stdio};

use appliance_tests::ctl::run;
use appliance_tests::eventually::eventually_true;
use appliance_tests::netns::Namespace;
use appliance_tests::units::{unit, values};

/// The command that replaces the one of the unit.
fn command(directive: &str) -> String {
    values(&unit("nftables-drop-in.conf"), directive)[1].replace("$$", "$")
}

/// A host with our table, two others, and one that the returned process owns until its input ends.
fn host() -> (Namespace, Child) {
    let host = Namespace::new("host");
    let _ = host.shell("nft 'add table inet appliance; add table ip appliance; add table inet appliance2'");
    let mut nft = host.command("nft");
    let owner = nft
        .arg("-i")
        .env("HOME", "/nonexistent")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    owner.stdin.as_ref().unwrap().write_all(b"add table inet owned { flags owner; }\n").unwrap();
    eventually_true("the owned table", || tables(&host).contains("owned"));
    (host, owner)
}

fn tables(host: &Namespace) -> String {
    host.shell("nft list tables | cut -d ' ' -f 3 | xargs").trim().to_owned()
}

#[test]
fn stop_deletes_all_tables_but_ours_and_owned_ones() {
    let (host, mut owner) = host();
    for _ in 0..2 {
        assert_eq!(run(host.command("sh").args(["-c", &command("ExecStop")]), "").code, 0);
        assert_eq!(tables(&host), "appliance owned");
    }
    owner.wait().unwrap();
}

#[test]
fn flush_in_the_configuration_spares_our_table() {
    assert_eq!(command("ExecStart").replace("ExecStart", "ExecReload"), command("ExecReload"));
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().display().to_string();
    let write =
        |name: &str, text: &str| fs::write(folder.path().join(name), text.replace("DIR", &path)).unwrap();
    write("first.nft", "flush ruleset\n");
    let (debian, red_hat) = ("/usr/sbin/nft -f DIR/conf", "/sbin/nft 'flush ruleset; include \"DIR/conf\";'");
    let (flushed, kept) = ("appliance owned filter", "appliance appliance appliance2 owned");
    for (original, start, expected) in [
        (debian, "#!/usr/sbin/nft -f\n\nflush ruleset", flushed),
        (debian, "\tflush  ruleset; # all of it", flushed),
        (debian, "include \"DIR/*.nft\"\nflush ruleset # again", flushed),
        (red_hat, "", flushed),
        (debian, "# flush ruleset", &format!("{kept} filter")),
        (debian, "flush ruleset\ninclude \"DIR/missing.nft\"", kept),
    ] {
        let (host, mut owner) = host();
        write("nftables.service", &format!("[Service]\nExecReload={original}\n"));
        write("conf", &format!("{start}\ntable inet filter {{\n chain input {{\n }}\n}}\n"));
        for _ in 0..2 {
            let output = run(
                host.command("sh").args(["-c", &command("ExecReload").replace("/etc/systemd/system", &path)]),
                "",
            );
            assert_eq!(
                (tables(&host).as_str(), output.code == 0),
                (expected, expected != kept),
                "{start}: {}",
                output.err
            );
        }
        owner.wait().unwrap();
    }
}
