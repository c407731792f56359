//! Files as providers publish them, and as people save them.

use std::io::Write;

use appliance_resources::rule::cidr::net_text;
use flate2::Compression;
use flate2::write::GzEncoder;

use super::{BadLines, parse};

const BYTES_MAX: usize = 1_000;

fn read(file: impl AsRef<[u8]>) -> String {
    match parse(file.as_ref(), BYTES_MAX, BadLines::Refuse) {
        Ok(file) => file.nets.iter().map(net_text).collect::<Vec<_>>().join(" "),
        Err(error) => error.describe("").trim_start_matches([':', ' ']).to_owned(),
    }
}

#[test]
fn published_formats_are_read() {
    for (file, expected) in [
        (
            "; list\r\n192.0.2.0/24 ; SBL1\r\n\r\n  198.51.100.7\t# x\r\n192.0.2.9/24",
            "192.0.2.0/24 198.51.100.7",
        ),
        (r#"{"ip": "192.0.2.1", "reporter": {"ip": "198.51.100.1"}}"#, "192.0.2.1"),
        ("network,cidr_prefix_length\n192.0.2.0,24", "192.0.2.0/24"),
        ("network,subnet_bits\n192.0.2.0,24", "192.0.2.0/24"),
        ("# x\nip,score\n192.0.2.7,9\n", "192.0.2.7"),
        ("2001:DB8::1\r::ffff:192.0.2.1\r192.0.2.1/32\n", "192.0.2.1 2001:db8::1"),
        ("192.0.2.0-192.0.2.4\n2001:db8:: - 2001:db8::1", "192.0.2.0/30 192.0.2.4 2001:db8::/127"),
        ("192.0.2.7\t11\n\"198.51.100.0/24\",US,US-NY,,\n", "192.0.2.7 198.51.100.0/24"),
        (
            "192.0.2.0\t192.0.2.255\t24\t812\n198.51.100.0 255.255.255.128\n203.0.113.0/255.255.255.0",
            "192.0.2.0/24 198.51.100.0/25 203.0.113.0/24",
        ),
        (
            "{\"cidr\":\"192.0.2.0/24\",\"rir\":\"apnic\"}\n{\"type\":\"metadata\",\"records\":1}\n",
            "192.0.2.0/24",
        ),
        (
            r#"{"createDate": "2026-12-01-10-00-00", "prefixes": [{"ip_prefix": "192.0.2.0/24", "network_border_group": "eu-1"}],
                "ipv6_prefixes": [{"ipv6_prefix": "2001:db8::/32"}]}"#,
            "192.0.2.0/24 2001:db8::/32",
        ),
        (
            r#"{"values": [{"name": "A.B", "properties": {"addressPrefixes": ["192.0.2.0/25"]}}], "hooks": ["192.0.2.128/25"]}"#,
            "192.0.2.0/25 192.0.2.128/25",
        ),
    ] {
        assert_eq!(read(file), expected);
    }
}

#[test]
fn error_names_the_line() {
    for (file, expected) in [
        ("192.0.2.1\n\n192.0.2.300\n", "3: \"192.0.2.300\" is no address"),
        ("192.0.2.9-192.0.2.1", "1: \"192.0.2.9-192.0.2.1\" is no address"),
        ("192.0.2.0 /24", "1: \"192.0.2.0 /24\" is no address"),
        ("192.0.2.1, 192.0.2.9", "1: has two addresses"),
        ("192.0.2.4,192.0.2.5\n45.1.2.3,198.51.100.9", "2: has two addresses"),
        (r#"{"start": {"ip": "192.0.2.0"}, "end": {"ip": "192.0.2.9"}}"#, "1: has the end of a range inside"),
        ("ip,mask\n192.0.2.0,n/a", "2: \"192.0.2.0/n/a\" is no address"),
        ("ip,x\n192.0.2.1,\"see\n192.0.2.2", "2: has a quoted cell"),
        ("ip,x\n192.0.2.1,\"a\n192.0.2.2,b\n192.0.2.3,\"c\"", "2: has a quoted cell"),
        ("ip,x\n192.0.2.1,\"a\nb\"\noops,\"c\nd\"", "4: \"oops,"),
        ("ip,x\n\"192.0.2.1\n192.0.2.9\",a", "2: has two addresses"),
        ("ip,comment\noops,a\n192.0.2.1,b", "2: \"oops,a\" is no address"),
        ("ip,comment\noops,a", "2: \"oops,a\" is no address"),
        ("ip,comment,\noops,a,\n192.0.2.1,b,", "2: \"oops,a,\" is no address"),
        (",ip\n0,oops\n1,192.0.2.1", "2: \"0,oops\" is no address"),
        ("ip\n192.0.2\n192.0.2.1", "2: \"192.0.2\" is no address"),
        ("IP Address\noops\n192.0.2.1", "2: \"oops\" is no address"),
        ("ip score\noops 1\n192.0.2.1 2", "2: \"oops 1\" is no address"),
        ("who,why\noops,a\n192.0.2.1,b", "2: \"oops,a\" is no address"),
        ("IP list;\nname;ip\nhost;\nweb;192.0.2.1", "3: \"host;\" is no address"),
        ("test|*|ipv4|*|1\ntest|XX|ipv4|192.0.2.0|256", "2: has its address after the first column"),
        ("198.51.100.0/24\n203.0.113.0/2", "2: \"203.0.113.0/2\" has host bits"),
        ("2001:db8::/3", "1: \"2001:db8::/3\" has host bits"),
        ("network,prefix_length\n203.0.113.0,2", "2: \"203.0.113.0/2\" has host bits"),
        ("network,prefix_length\n203.0.113.0", "2: \"203.0.113.0/\" is no address"),
        ("start,end\n192.0.2.0,192.0.", "2: has only one end"),
        ("192.0.2.0,192.0.2.255\n198.51.100.0,198.5", "2: \"198.51.100.0,198.5\" is no address"),
        ("src_ip,dst_ip\n192.0.2.0,192.0.2.255", "2: has two addresses"),
        ("192.0.2.1;198.51.100.9", "1: has two addresses"),
        ("192.0.2.1,x,198.51.100.9", "1: has two addresses"),
        ("192.0.2.0/24 198.51.100.0/24", "1: has two addresses"),
        ("192.0.2.300,x\n192.0.2.1,y", "1: \"192.0.2.300\" is no address"),
        ("Your IP 192.0.2.7 is limited", "1: \"Your IP"),
        ("0.0.0.0 ads.example.org", "1: \"0.0.0.0 ads"),
        ("add a 192.0.2.0/24\nadd a 192.0.2.7 nomatch", "2: has an exception"),
        ("add bad 192.0.2.1\nadd good 192.0.2.7", "2: begins a second set"),
        ("add a 192.0.2.1,tcp:80", "1: \"192.0.2.1,tcp:80\" is no address"),
        (r#"{"error": "too many requests", "ip": "192.0.2.7"}"#, "1: is the error message"),
        ("[\n{\"start\": \"192.0.2.0\", \"count\": 256}]", "2: has only one end"),
        (r#"{"a": "192.0.2.1", "b": "198.51.100.9"}"#, "1: has two addresses"),
        ("<!DOCTYPE html>", "1: \"<!DOCTYPE html>\" is no address"),
        ("{\"cidr\":\"192.0.2.0/24\"}\n{\"cidr\":\"192.0.2.0/33\"}\n", "2: \"192.0.2.0/33\" is no address"),
        ("{\"cidr\":\"192.0.2.0/24\"}\n{\"cidr\":\"198", "2: is no complete JSON"),
        ("{\"message\": \"rate limit exceeded\"}\n", "1: has no address"),
    ] {
        assert!(read(file).starts_with(expected), "{file}: {}", read(file));
    }
}

#[test]
fn each_form_of_a_network_is_read() {
    for file in [
        "start_ip,end_ip,country\n192.0.2.0,192.0.2.255,XX",
        "192.0.2.0;192.0.2.255;Example",
        "Name|IP To|IP From\nx|192.0.2.255|192.0.2.0",
        "Start IP   End IP\n192.0.2.0  192.0.2.255",
        "Our networks\n\nname,network,prefix length\n\"a, #2\",192.0.2.0,24\n,,",
        "name,attacker_ip,bits\na; b,192.0.2.0,24.0",
        "# network,prefix_length\n192.0.2.0,24",
        "netmask\taddress\n255.255.255.0\t192.0.2.0",
        "\u{feff}IP;Comment\r\n192.0.2.0/24;198.51.100.1",
        "name;network\n;192.0.2.0/24",
        "ip\n192.0.2.0/24\nip\n192.0.2.0/24",
        "192.0.2.0/24 ; seen by 198.51.100.1\n;198.51.100.2",
        "192.0.2.0/24,scanned 198.51.100.1",
        "create bad hash:net family inet\nadd bad 192.0.2.0/24 timeout 5 comment \"no nomatch here\"",
        "create bad hash:ip netmask 24\nadd bad 192.0.2.0",
        r#"{"endAddress": "192.0.2.255", "startAddress": "192.0.2.0"}"#,
        r#"[{"address": "192.0.2.0", "prefix": 24}, {"ip": "192.0.2.0", "mask": "255.255.255.0"}]"#,
        r#"{"errors": [], "rows": [["192.0.2.0", "192.0.2.255", "XX"]]}"#,
    ] {
        assert_eq!(read(file), "192.0.2.0/24", "{file}");
    }
}

#[test]
fn only_a_quoted_cell_continues_in_the_next_line() {
    for file in [
        "ip,comment\n192.0.2.1,\"see\n198.51.100.1\"\n192.0.2.2,b",
        "note;ip\r\n\"a \"\"b\"\";\r\n\r\n# c\";192.0.2.1\r\n\"\r\n\";192.0.2.2\r\n",
        "\"IP\naddress\"\t\"seen\nby\"\n192.0.2.1\t\"a\nb\"\n192.0.2.2\tc",
        "192.0.2.1, \"a\nb\",\"c\nd\"\n192.0.2.2",
        "ip,ticket,comment\n192.0.2.1,see #5,\"a\n198.51.100.1\"\n192.0.2.2,#6,\"b\nc\"",
        "192.0.2.1\t# a,\"b\n192.0.2.2\t# c\"",
        "192.0.2.1,rack 19\"\n192.0.2.2,rack 19\"",
        "192.0.2.1 # a,\"b\n192.0.2.2 # c\"",
        "192.0.2.1 ; \"a\n192.0.2.2 ; b\"",
        "192.0.2.1; \"a\n192.0.2.2; b\"",
        "; \"a\n192.0.2.1\n; b\"\n192.0.2.2",
    ] {
        assert_eq!(read(file), "192.0.2.1 192.0.2.2", "{file}");
    }
}

#[test]
fn number_without_a_name_is_no_length() {
    for file in ["192.0.2.0\t24", "ip,count\n192.0.2.0,24", r#"{"ip": "192.0.2.0", "score": 24}"#] {
        assert_eq!(read(file), "192.0.2.0", "{file}");
    }
}

#[test]
fn host_bits_cause_a_warning() {
    let warning = parse(b"192.0.2.9/24\n198.51.100.1 255.255.255.0", BYTES_MAX, BadLines::Refuse)
        .unwrap()
        .warning
        .unwrap();
    assert_eq!(
        warning,
        "has host bits in 2 of its entries; for example, 192.0.2.9/24 counts as 192.0.2.0/24"
    );
}

#[test]
fn gzip_must_be_complete_and_within_the_limit() {
    let pack = |text: &str| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    };
    let packed = pack("192.0.2.1\n");
    assert_eq!(read([packed.clone(), pack("192.0.2.2\n")].concat()), "192.0.2.1 192.0.2.2");
    for length in 0..packed.len() {
        assert!(parse(&packed[..length], BYTES_MAX, BadLines::Refuse).is_err(), "{length}");
    }
    assert_eq!(read(pack(&"192.0.2.1\n".repeat(101))), "has more than 1000 bytes when it is unpacked");
}

#[test]
fn few_bad_lines_are_skipped_on_request_and_reported() {
    let skipping = |file: &str| match parse(file.as_bytes(), BYTES_MAX, BadLines::Skip) {
        Ok(file) => format!("{} {}", file.nets.len(), file.skipped.unwrap_or_default()),
        Err(error) => error.describe("f"),
    };
    let ten: String = (1..=10).map(|number| format!("192.0.2.{number}\r\n")).collect();

    for (file, expected) in [
        (
            "192.0.2.1\n192.0.2.300\n".to_owned(),
            "1 has a bad line, which the list leaves out; line 2: \"192.0.2.300\" is no",
        ),
        (format!("1.2.3.4.5\n{ten}192.0.2"), "10 has bad lines, which the list leaves out: 1, 12; line 1:"),
        (
            "{\"ip\": \"192.0.2.1\"}\n{\"ip\": 192.0.2.2}\n{\"ip\": \"192.0.2.3\"}\n".to_owned(),
            "2 has a bad line",
        ),
        (
            "ip,note\noops,\"see\n192.0.2.9\n\"\n192.0.2.1,a\n".to_owned(),
            "1 has a bad line, which the list leaves out; line 2:",
        ),
        ("<html>\n192.0.2.1\n</html>\n".to_owned(), "too much of the file is bad"),
        (format!("{ten}{}", "oops\n".repeat(11)), "f:11: \"oops\" is no address, network or range; too much"),
        ("add s 192.0.2.0/24\nadd s 192.0.2.1 nomatch\n".to_owned(), "f:2: has an exception"),
    ] {
        assert!(skipping(&file).contains(expected), "{file:?}: {}", skipping(&file));
    }
}
