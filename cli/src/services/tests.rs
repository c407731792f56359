//! Tests of the names, with the files of a machine in a temporary folder.

use std::fs;

use tempfile::TempDir;

use super::*;

const UFW: &str = "etc/ufw/applications.d";
const PACKAGED: &str = "usr/lib/firewalld/services";
const LOCAL: &str = "etc/firewalld/services";

struct Machine(TempDir);

impl Machine {
    fn new() -> Machine {
        Machine(tempfile::tempdir().unwrap())
    }

    fn file(self, folder: &str, name: &str, content: impl AsRef<[u8]>) -> Machine {
        let folder = self.0.path().join(folder);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(name), content).unwrap();
        self
    }

    fn service(self, folder: &str, name: &str, elements: &str) -> Machine {
        self.file(folder, &format!("{name}.xml"), format!("<service><short>A</short>{elements}</service>"))
    }

    fn services(&self) -> Services {
        Services::below(self.0.path().to_owned())
    }

    /// Compares the ports of an argument, and expects one note with each of the texts in `notes`.
    #[track_caller]
    fn check(&self, argument: &str, ports: &str, notes: &[&str]) {
        let resolved = self.services().resolve(&[argument.to_owned()]).unwrap();
        assert_eq!(Vec::from_iter(resolved.ports.iter().map(Ports::to_string)).join(" "), ports);

        assert_eq!(resolved.notes.len(), notes.len(), "{resolved:?}");
        assert!(resolved.notes.iter().zip(notes).all(|(note, part)| note.contains(part)), "{resolved:?}");
    }

    #[track_caller]
    fn refuses(&self, argument: &str, expected: &str) {
        let why = self.services().resolve(&[argument.to_owned()]).unwrap_err().to_string();
        assert!(why.contains(expected), "{why}");
    }
}

fn tcp(port: u16) -> String {
    format!("<port protocol='tcp' port='{port}'/>")
}

#[test]
fn profile_of_ufw_has_groups_ranges_and_ports_without_a_protocol() {
    let text = "# The shop\n[Shop Full]\ndescription=It has no\n  ports=1\nPorts : 81,90:95/tcp|53|7/udp\n\n[Till]\nports=82/tcp\n";
    let machine = Machine::new().file(UFW, "shop", text).file(UFW, "shop.dpkg-old", "[Till]\nports=83");

    for name in ["Shop Full", "SHOP FULL", "shop-full"] {
        machine.check(name, "81/tcp 90-95/tcp 53 7/udp", &[]);
    }
    machine.check("Till", "82/tcp", &[]);
    machine.refuses("Till/udp", "write only Till");
}

#[test]
fn only_ports_of_profiles_get_a_comment() {
    let machine = Machine::new().file(UFW, "shop", "[Shop]\nports=81|82/tcp\n[Till]\nports=82,83/tcp");
    let resolved = machine.services().resolve(&["1,shop,https,2/udp".into(), "TILL".into()]).unwrap();

    assert_eq!(list(&resolved.ports), "1/udp,82/tcp,443/tcp,2/udp,83/tcp,81");
    assert_eq!(format!("{:?}", resolved.comments), r#"{"81": "Shop", "82/tcp": "Shop", "83/tcp": "Till"}"#);
}

#[test]
fn list_of_ports_means_the_same_as_an_argument() {
    let ports = Ports::parse(&["53".into(), "80/tcp".into()], "").unwrap();
    Machine::new().check(&list(&ports), "80/tcp 53", &[]);
}

#[test]
fn service_of_firewalld_has_its_includes_and_etc_replaces_the_package() {
    let machine = Machine::new()
        .service(
            PACKAGED,
            "shop",
            "<include service='till'/><protocol value='esp'/><port protocol='udp' port='5-6'/>",
        )
        .service(PACKAGED, "till", &tcp(81))
        .service(LOCAL, "till", &(tcp(82) + "<include service='shop'/><protocol value='103'/>"))
        .service(LOCAL, "lost", "<include service='gone'/>");

    machine.check("shop", "esp 5-6/udp 82/tcp proto/103", &[]);
    machine.refuses("lost", "includes the service gone, which does not exist");
}

#[test]
fn part_that_no_rule_can_express_is_left_out_and_named() {
    let machine = Machine::new()
        .service(PACKAGED, "finder", &(tcp(81) + "<destination ipv4='239.1.1.1'/>"))
        .service(PACKAGED, "replies", "<source-port protocol='udp' port='82'/>")
        .service(
            PACKAGED,
            "shop",
            &(tcp(83) + "<helper name='sip'/><include service='finder'/><include service='replies'/>"),
        );

    machine.refuses("finder", "only 81/tcp, which firewalld admits only to 239.1.1.1");
    machine.refuses("replies", "the client's port 82/udp");
    machine.check("shop", "83/tcp", &["without the helper sip", "without 81/tcp", "port 82/udp"]);
}

#[test]
fn name_that_needs_no_profile_keeps_its_ports() {
    let machine = Machine::new()
        .file("etc", "services", "till 81/tcp\n")
        .file(UFW, "all", "[Samba]\nports=137/udp|139,445/tcp\n[Till]\nports=82/tcp\n[DNS]\nports=53/tcp|53/udp\n[SSH]\nports=x");

    machine.check("Samba", "445/tcp", &["also has 137/udp,139/tcp"]);
    machine.check("Samba,137,139", "445/tcp 137 139", &[]);
    machine.check("Till", "81/tcp", &["also has 82/tcp"]);
    machine.check("dns,ssh", "53 22/tcp", &[]);
}

#[test]
fn name_in_both_tools_needs_the_same_ports_or_its_own_spelling() {
    let machine = Machine::new()
        .file(UFW, "all", "[Shop]\nports=81/tcp\n[till]\nports=83/tcp\n[door]\nports=85/tcp")
        .service(PACKAGED, "shop", &tcp(82))
        .service(PACKAGED, "till", &tcp(84))
        .service(PACKAGED, "door", &tcp(85));

    machine.check("Shop", "81/tcp", &[]);
    machine.check("shop", "82/tcp", &[]);
    machine.check("DOOR", "85/tcp", &[]);
    machine.refuses("SHOP", "write the ports that you mean");
    machine.refuses("till", "and for 84/tcp in");
}

#[test]
fn damaged_profile_breaks_only_its_own_name() {
    let sections = "[Word]\nports=any\n[Empty]\nports=\n[None]\n[Twice]\nports=1\nports=2\n[High]\nports=1|70000\n[Good]\nports=81";
    let machine = Machine::new()
        .file(UFW, "all", sections)
        .file(UFW, "binary", [0xff, 1, 0x80, b'[', b'\n'])
        .service(PACKAGED, "cut", &tcp(82))
        .file(LOCAL, "cut.xml", "<service><port")
        .service(LOCAL, "deep", &"<a>".repeat(50_000))
        .service(LOCAL, "nested", &"<a>".repeat(450))
        .service(LOCAL, "newer", &(tcp(83) + "<only-on-mondays/>"));

    for name in ["Word", "Empty", "None", "Twice", "High", "cut", "deep", "nested", "newer"] {
        machine.refuses(name, &format!("cannot use the profile {name} in "));
    }
    machine.check("Good,https", "81 443/tcp", &[]);
}

#[test]
fn files_from_other_systems_are_read() {
    let machine = Machine::new()
        .file(UFW, "shop", "\u{feff}[Shop]\r\nports=81/tcp\r\n")
        .file(UFW, "door", b"[Door]\ntitle=T\xfcr\nports=83/tcp")
        .file(
            LOCAL,
            "till.xml",
            format!("\u{feff}<?xml version='1.0'?>\r\n<service>\r\n{}</service>", tcp(82)),
        );

    machine.check("Shop,till,Door", "81/tcp 82/tcp 83/tcp", &[]);
}

#[test]
fn folder_that_cannot_be_read_is_named() {
    let machine = Machine::new().service(PACKAGED, "shop", &tcp(81)).file("etc/firewalld", "services", "");

    machine.check("shop", "81/tcp", &["cannot read the profiles in"]);
    machine.refuses("till", "cannot read the profiles in");
    machine.check("https", "443/tcp", &[]);
}

#[test]
fn unknown_name_gets_advice() {
    let machine = Machine::new().file(UFW, "shop", "[Shop Full]\nports=81");

    machine.refuses("Shop Ful", "did you mean 'Shop Full'?");
    machine.refuses("postgrsql", "did you mean postgresql?");
    machine.refuses("Nginx Full", "usually stands for 80,443/tcp");
}

#[test]
fn names_of_nfs_3_explain_the_port_of_mountd() {
    Machine::new().refuses("mountd", "needs a fixed port");
    Machine::new().check("nfs", "2049", &[]);

    let machine =
        Machine::new().file(UFW, "nfs", "[NFS]\nports=2049|111").service(PACKAGED, "mountd", &tcp(20048));
    machine.check("NFS", "2049", &["also has 111", "needs a fixed port"]);
    machine.check("mountd", "20048/tcp", &["needs a fixed port"]);
}

#[test]
fn installed_profile_wins_over_a_name_of_cluster_software() {
    Machine::new().check("corosync", "5404-5412/udp", &[]);

    let machine = Machine::new().service(PACKAGED, "galera", &tcp(3306));
    machine.check("galera", "3306/tcp", &["the built-in name also has"]);
}

#[test]
fn name_for_both_protocols_tells_of_a_profile_with_one() {
    let machine = Machine::new().service(PACKAGED, "openvpn", "<port protocol='udp' port='1194'/>");

    machine.file("etc", "services", "openvpn 1194/tcp\nopenvpn 1194/udp\n").check(
        "openvpn",
        "1194",
        &["has only 1194/udp"],
    );
}

#[test]
fn services_file_is_read_as_the_c_library_reads_it() {
    let text =
        b"# caf\xe9\n  shop\t81/tcp  till # the other name\r\nshop 82/tcp\nbroken\nlast 83/udp#comment";
    let machine = Machine::new().file("etc", "services", text);

    machine.check("shop", "81/tcp", &[]);
    machine.check("till", "81/tcp", &[]);
    machine.check("last", "83/udp", &[]);
}
