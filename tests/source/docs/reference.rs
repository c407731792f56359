//! Compares the reference pages with what the schema and the command line say now.
//!
//! `UPDATE_EXPECT=1 make quick` writes the pages. Read the difference before you commit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use appliance_resources::kinds::felix_configuration::{FAILSAFE_INBOUND, FAILSAFE_OUTBOUND};
use appliance_resources::rule::protocol::ProtocolName;
use appliance_resources::{Kind, Writers, field_definition};
use appliance_tests::manual::markdown_files;
use appliance_tests::tree::root;
use expect_test::expect_file;

use super::{ctl_page, kind_page, limits_page, stages_page};

const FOLDER: &str = "docs/reference";

#[test]
fn reference_pages_are_current() {
    let mut pages = BTreeMap::from([
        (path("kinds"), index()),
        (path("metadata"), kind_page::metadata()),
        (path("ctl"), ctl_page::page()),
        (path("stages"), stages_page::page()),
        (path("limits"), limits_page::page()),
    ]);
    let kinds = Kind::ALL.iter().filter(|kind| has_page(**kind));
    pages.extend(kinds.map(|kind| (path(&kind.singular()), kind_page::page(*kind))));

    let existing = markdown_files(Path::new(FOLDER));
    // The page of the JSON needs running nodes, so `tests/it/docs/json_page` generates it.
    let unknown: Vec<_> =
        existing.iter().filter(|file| !pages.contains_key(*file) && **file != path("json")).collect();
    assert!(unknown.is_empty(), "no kind has these pages, delete them: {unknown:#?}");

    for (path, text) in pages {
        expect_file![root().join(path)].assert_eq(&text);
    }
}

/// The descriptions of the failsafe ports are texts, so they cannot use the constants.
#[test]
fn failsafe_ports_in_the_descriptions_are_the_defaults() {
    for (field, ports) in
        [("failsafeInboundHostPorts", FAILSAFE_INBOUND), ("failsafeOutboundHostPorts", FAILSAFE_OUTBOUND)]
    {
        let of = |protocol: ProtocolName| {
            let ports = ports.iter().filter(move |port| port.protocol == protocol);
            ports.map(|port| port.port.to_string()).collect::<Vec<_>>().join(", ")
        };
        let defaults =
            format!("If omitted: TCP {} and UDP {}.", of(ProtocolName::Tcp), of(ProtocolName::Udp));
        let field = field_definition(Kind::FelixConfiguration, &format!("spec.{field}")).expect("a field");
        let description = field["description"].as_str().expect("a description");
        assert!(
            description.replace("\n ", " ").ends_with(&defaults),
            "{description:?} must end with {defaults:?}"
        );
    }
}

fn path(name: &str) -> PathBuf {
    Path::new(FOLDER).join(format!("{name}.md"))
}

/// Whether a host uses the objects of a kind. The hosts do not enforce a staged policy, but they count what it would deny.
fn has_page(kind: Kind) -> bool {
    kind.info().no_effect.is_none()
        || matches!(kind, Kind::StagedGlobalNetworkPolicy | Kind::StagedNetworkPolicy)
}

/// The page with links to all others.
fn index() -> String {
    let name = |kind: Kind| match has_page(kind) {
        true => format!("[{kind}]({}.md)", kind.singular()),
        false => format!("{kind} ([example](examples/{}.yaml))", kind.singular()),
    };
    let row = |kind: &&Kind| format!("| {} | {} |\n", name(**kind), kind_page::summary(**kind));
    let table = |rows: String| format!("| kind | meaning |\n|---|---|\n{rows}\n");
    let (with_effect, without): (Vec<&Kind>, Vec<&Kind>) =
        Kind::ALL.iter().partition(|kind| has_page(**kind));
    let (policy, settings): (Vec<&Kind>, Vec<&Kind>) =
        with_effect.into_iter().partition(|kind| kind.info().writers == Writers::Operators);
    let rows = |kinds: Vec<&Kind>| table(kinds.iter().map(row).collect());
    format!(
        "# Kinds of objects\n\n\
         These pages describe each kind of object, and [each command of `appliance`](ctl.md). All kinds have the same\n\
         [metadata](metadata.md). `appliance explain KIND` shows the same texts on the command line.\n\n\
         ## Policy\n\nThe roles admin and operator can write these objects.\n\n{}\
         ## Settings and reports\n\n{}\
         ## Stored without an effect\n\n\
         These objects of Calico are stored and checked, so that the data of an existing Calico can move here. They have no\n\
         effect on packets. `appliance explain KIND` describes their fields.\n\n{}",
        rows(policy),
        rows(settings),
        rows(without).trim_end().to_owned() + "\n",
    )
}
