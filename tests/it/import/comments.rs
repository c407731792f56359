//! The comments of the other firewall arrive unchanged in each form of the output, even if they look like our own text.

use std::fs;

use appliance_resources::protection::short_hash;
use appliance_tests::testbed::Testbed;

const COMMENT: &str = "kept from an older policy until 2030-01-01T00:00:00Z  # `see`: appliance status.";

#[test]
fn preview_and_refusal_keep_the_comments() {
    let testbed = Testbed::new();
    let folder = tempfile::tempdir().expect("a folder");
    let write = |name: &str, content: &str| {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().expect("a parent")).expect("create the folder");
        fs::write(&path, content).expect("write");
        path.display().to_string()
    };
    let check = |path: &str, flags: &[&str], expected: &[&str]| {
        let output = testbed.node.ctl(&[&["import", "--dry-run", "-f", path], flags].concat());
        let shown = output.out + &output.err;
        for text in expected {
            assert!(shown.contains(text), "{path} with {flags:?} lacks {text:?}:\n{shown}");
        }
    };
    let in_command = format!(" --comment '{COMMENT}'\n");

    // A rule with a source port becomes an ordered rule, and one with a mark cannot be imported.
    let [plain, ordered, unknown] = ["--dport 80", "--sport 20 --dport 81", "--dport 82 -m mark --mark 1"]
        .map(|matches| format!("-A INPUT -p tcp {matches} -m comment --comment \"{COMMENT}\" -j ACCEPT\n"));
    let iptables = write("rules.v4", &format!("*filter\n:INPUT DROP\n{plain}{ordered}{unknown}COMMIT\n"));
    let id = short_hash(unknown.trim_end());
    check(&iptables, &["-o", "pretty"], &[&unknown, &format!("--skip {id}")]);

    // With `-o yaml`, the preview goes to standard error.
    let in_ordered_rule = format!(", source port 20  # {COMMENT}\n");
    for form in ["plain", "pretty", "yaml"] {
        check(&iptables, &["--skip", &id, "-o", form], &[&in_command, &in_ordered_rule, &unknown]);
    }

    let hexadecimal = String::from_iter(COMMENT.bytes().map(|byte| format!("{byte:02x}")));
    let ufw = format!(
        "*filter\n### RULES ###\n### tuple ### allow tcp 80 0.0.0.0/0 any 0.0.0.0/0 in comment={hexadecimal}\n\
         -A ufw-user-input -p tcp --dport 80 -j ACCEPT\nCOMMIT\n"
    );
    check(&write("user.rules", &ufw), &["-o", "pretty"], &[&in_command]);

    let nft = format!(
        "add table inet filter\nadd chain inet filter input {{ type filter hook input priority 0; policy drop; }}\n\
         add rule inet filter input tcp dport 80 accept comment \"{COMMENT}\"\n"
    );
    check(&write("nftables.conf", &nft), &["-o", "pretty"], &[&in_command]);

    // The comment for a rule of firewalld is the name of its service, which is one word.
    write("services/shop..xml", r#"<service><port protocol="tcp" port="80"/></service>"#);
    check(
        &write("zones/public.xml", r#"<zone><service name="shop."/></zone>"#),
        &["-o", "pretty"],
        &[" --comment shop.\n"],
    );
}
