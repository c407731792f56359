//! Checks that labels keep their text, and that the labels of all releases are understood.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use appliance_resources::PolicyType::{Egress, Ingress};
use proptest::prelude::*;
use proptest::sample::select;

use super::purpose::TEXTS;
use super::*;

fn parse(text: &str) -> RuleLabel {
    let Ok(label) = text.parse();
    label
}

fn global(kind: Kind, name: &str) -> ResourceKey {
    ResourceKey::global(kind, name)
}

fn of_host(name: &str, direction: Option<PolicyType>, purpose: impl Into<Purpose>) -> RuleLabel {
    RuleLabel::Endpoint { endpoint: global(Kind::HostEndpoint, name), direction, purpose: purpose.into() }
}

#[test]
fn each_form_has_its_released_text() {
    let web = global(Kind::GlobalNetworkPolicy, "web");
    let rule = RuleLabel::Policy { direction: Ingress, index: 0, policy: web.clone() };
    let in_shop = ResourceKey::namespaced(Kind::NetworkPolicy, "shop", "db");
    let staged = RuleLabel::Staged { policy: "sgnp/web".to_owned(), detail: "ingress 0".to_owned() };

    for (text, label) in [
        ("ingress 0 gnp/web", rule.clone()),
        ("egress 12 np/shop/db", RuleLabel::Policy { direction: Egress, index: 12, policy: in_shop }),
        ("hep/h1 ingress: observed", of_host("h1", Some(Ingress), Purpose::Observed)),
        ("hep/h1 egress: end of tier ops", of_host("h1", Some(Egress), Purpose::EndOfTier("ops".to_owned()))),
        ("hep/h1 ingress: default: gnp/web", of_host("h1", Some(Ingress), "default: gnp/web")),
        ("hep/h1: all other interfaces", of_host("h1", None, "all other interfaces")),
        ("staged sgnp/web: ingress 0", staged),
        ("full limit of gnp/web", RuleLabel::FullLimit { policy: web }),
        ("lookup ingress 0 gnp/web", RuleLabel::Lookup(Some(Box::new(rule)))),
        ("lookup", RuleLabel::Lookup(None)),
        ("the list has ended", Purpose::ListEnded.into()),
        ("forwarding is closed", Purpose::ForwardingClosed.into()),
        ("DHCP", "DHCP".into()),
        ("", "".into()),
    ] {
        assert_eq!(label.to_string(), text);
        assert_eq!(parse(text), label);
    }
}

#[test]
fn purpose_lacks_the_endpoint_and_the_topic() {
    assert_eq!(parse("hep/h1 ingress: invalid").purpose(), Purpose::Invalid);
    assert_eq!(parse("invalid").purpose(), Purpose::Invalid);
    assert_eq!(parse("cluster access: other networks").purpose(), "other networks".into());
    assert_eq!(parse("hep/h1 ingr").purpose(), "hep/h1 ingr".into());
}

/// A NatPolicy has its name as its label, and the jump to a policy in a long list begins with the name of the tier.
#[test]
fn names_of_users_imitate_no_other_form() {
    for text in
        ["staged", "staged-web", "lookup-dns", "hep", "staged: gnp/web", "lookup: gnp/web", "ingress: gnp/0"]
    {
        assert_eq!(parse(text), text.into());
    }

    let profile = "hep/h1 ingress: profile observed";
    assert_eq!(parse(profile), of_host("h1", Some(Ingress), "profile observed"));
}

#[test]
fn cut_label_keeps_the_beginning_of_its_endpoint() {
    for length in 80..=253 {
        let name = "a".repeat(length);
        let stored = of_host(&name, Some(Ingress), Purpose::NoRuleMatched).stored();

        // The comment in the kernel does not end with a blank.
        let parsed = parse(stored.trim_end());
        let kept = &name[..length.min(LABEL_BYTES - "hep/".len())];
        assert_eq!(parsed.endpoint(), Some(&global(Kind::HostEndpoint, kept)));
        assert_eq!(parsed.to_string(), stored.trim_end());
    }
}

#[test]
fn cut_label_keeps_the_number_of_its_rule() {
    let rule = |length| {
        let policy = global(Kind::GlobalNetworkPolicy, &"a".repeat(length));
        RuleLabel::Policy { direction: Egress, index: 7, policy }
    };

    assert_eq!(parse(&rule(253).stored()), rule(LABEL_BYTES - "egress 7 gnp/".len()));
}

/// Includes the names that are words of labels.
fn any_name() -> impl Strategy<Value = String> {
    prop_oneof!["[a-z0-9][a-z0-9.-]{0,120}", "staged|lookup|ingress|full|hep|observed|0"]
}

fn any_key(kinds: &'static [Kind]) -> impl Strategy<Value = ResourceKey> {
    (select(kinds), any_name(), any_name()).prop_map(|(kind, namespace, name)| ResourceKey {
        kind,
        namespace: kind.namespaced().then_some(namespace),
        name,
    })
}

fn any_purpose() -> impl Strategy<Value = Purpose> {
    prop_oneof![
        select(&TEXTS[..]).prop_map(|(purpose, _)| purpose),
        any_name().prop_map(Purpose::EndOfTier),
        any_name().prop_map(|name| format!("profile {name}").into()),
        any_name().prop_map(|tier| format!("{tier}: gnp/web").into()),
    ]
}

fn any_label() -> impl Strategy<Value = RuleLabel> {
    let directions = || select(&[Ingress, Egress][..]);
    let policies = || any_key(&[Kind::GlobalNetworkPolicy, Kind::NetworkPolicy, Kind::Profile]);
    let endpoints = any_key(&[Kind::HostEndpoint, Kind::WorkloadEndpoint]);
    let staged = any_key(&[Kind::StagedGlobalNetworkPolicy, Kind::StagedNetworkPolicy]);

    let label =
        prop_oneof![
            (directions(), any::<usize>(), policies())
                .prop_map(|(direction, index, policy)| RuleLabel::Policy { direction, index, policy }),
            (endpoints, proptest::option::of(directions()), any_purpose()).prop_map(
                |(endpoint, direction, purpose)| RuleLabel::Endpoint { endpoint, direction, purpose }
            ),
            (staged, any_purpose()).prop_map(|(policy, end)| RuleLabel::Staged {
                policy: words::object(&policy),
                detail: format!("ingress {end}"),
            }),
            policies().prop_map(|policy| RuleLabel::FullLimit { policy }),
            any_purpose().prop_map(RuleLabel::Plain),
            Just(RuleLabel::Lookup(None)),
        ];
    (label, any::<bool>()).prop_map(
        |(label, is_lookup)| if is_lookup { RuleLabel::Lookup(Some(Box::new(label))) } else { label },
    )
}

proptest! {
    #[test]
    fn label_is_parsed_from_its_text(label in any_label()) {
        prop_assert_eq!(parse(&label.to_string()), label);
    }

    #[test]
    fn text_survives_parsing_wherever_it_is_cut(label in any_label()) {
        let text = label.stored();
        for end in 0..=text.len() {
            prop_assert_eq!(parse(&text[..end]).to_string(), &text[..end]);
        }
    }

    #[test]
    fn unknown_text_survives_parsing(text in "(hep/|gnp/|ingress|staged|lookup|full limit of|end of tier|: |[ :/7aä]){0,12}") {
        prop_assert_eq!(parse(&text).to_string(), text);
    }
}

/// Checks that each label keeps its text, and that its variant is the one that its first words promise.
fn check_labels<'a>(labels: impl Iterator<Item = &'a str>, source: &str) {
    let labels = BTreeSet::from_iter(labels);
    assert!(labels.len() >= 40, "{source} has only {} labels", labels.len());

    for text in labels {
        let label = parse(text);
        assert_eq!(label.stored(), text, "{source}");

        let beginnings: &[&str] = match label {
            RuleLabel::Policy { .. } => &["ingress ", "egress "],
            RuleLabel::Endpoint { .. } => &["hep/", "wep/"],
            RuleLabel::Staged { .. } => &["staged "],
            RuleLabel::FullLimit { .. } => &["full limit of "],
            RuleLabel::Lookup(_) => &["lookup"],
            RuleLabel::CutEndpoint { .. } => panic!("{source}: `{text}` is not cut"),
            RuleLabel::Plain(_) => {
                let of_others = ["ingress ", "egress ", "hep/", "wep/", "staged ", "full ", "lookup"];
                assert!(
                    !of_others.iter().any(|word| text.starts_with(word)),
                    "{source}: `{text}` is unknown"
                );
                continue;
            }
        };
        assert!(beginnings.iter().any(|word| text.starts_with(word)), "{source}: `{text}` is {label:?}");
    }
}

fn comments(script: &str) -> impl Iterator<Item = &str> {
    script.lines().filter_map(|line| line.strip_suffix('"')?.rsplit_once(" comment \"")).map(|(_, text)| text)
}

#[test]
fn labels_of_the_golden_rulesets_are_understood() {
    let cases = crate::rule_renderer::golden_case::cases();
    let scripts =
        String::from_iter(cases.iter().map(|case| fs::read_to_string(case.join("golden.nft")).unwrap()));

    check_labels(comments(&scripts), "testdata");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "tar reads the archives")]
fn labels_of_all_releases_are_understood() {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data/releases");
    let commits = fs::read_to_string(releases.join("commits")).unwrap();
    assert!(commits.lines().count() >= 6);

    for commit in commits.lines() {
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--to-stdout", "--file"]).arg(releases.join(format!("{commit}.tar.xz")));
        let output = tar.args(["--wildcards", "*/dataplane/ruleset*.nft"]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        let scripts = String::from_utf8(output.stdout).unwrap();
        let labels = comments(&scripts).map(|comment| comment.split_once(' ').expect("a fingerprint").1);
        check_labels(labels, commit);
    }
}
