//! Set members by netlink: large batches, refused ones, and the listing of a large table.

use std::net::Ipv4Addr;

use appliance_dataplane::nft::diff::diff;
use appliance_dataplane::nft::plan::{LoadMode, plan};
use appliance_dataplane::nft::{
    Actual, Delta, Element, Family, Kernel, Nft, NftError, Operation, Ruleset, SetKind,
};
use ipnet::{IpNet, Ipv4Net};

use crate::netns::{NFT, inside};
use crate::rulesets::{TABLE, everything, nets, set};
use crate::shell_script;

const MANY: u32 = 100_000;

/// `count` disjoint prefixes, some of them adjacent.
fn prefixes(count: u32) -> Vec<Element> {
    let net = |number: u32| Ipv4Net::new(Ipv4Addr::from(number << 8), 25 + (number % 8) as u8).unwrap();
    (0..count).map(|number| Element::Net(IpNet::V4(net(number).trunc()))).collect()
}

fn of(kind: SetKind, elements: impl IntoIterator<Item = Element>) -> Ruleset {
    let mut wanted = Ruleset::new(TABLE);
    wanted.sets.insert("s".into(), set(kind, elements));
    wanted
}

/// Changes the table as the enforcer does, without a listing.
async fn change_to(kernel: &mut Kernel, known: &mut Actual, wanted: &Ruleset) {
    for transaction in plan(&known.clone(), wanted, LoadMode::Direct) {
        kernel.run(&transaction).await.unwrap();
        known.replay(&transaction);
    }
}

#[test]
#[ignore = "long: make test-all runs it"]
fn one_batch_adds_and_removes_100000_members() {
    for kind in [SetKind::Nets(Family::V4), SetKind::Addresses(Family::V4)] {
        inside(|_, runtime| {
            runtime.block_on(async {
                let members = match kind {
                    SetKind::Nets(_) => prefixes(MANY),
                    _ => (0..MANY).map(|number| Element::address(Ipv4Addr::from(number).into())).collect(),
                };
                let mut kernel = Kernel::open(NFT.as_ref(), TABLE);
                let mut known = Actual::default();
                change_to(&mut kernel, &mut known, &of(kind, members[..1].to_vec())).await;
                let full = of(kind, members.clone());
                change_to(&mut kernel, &mut known, &full).await;
                assert!(diff(&kernel.list().await.unwrap(), &full).is_empty());
                let mut one_less = full.clone();
                one_less.sets.get_mut("s").unwrap().elements.remove(&members[50_000]);
                change_to(&mut kernel, &mut known, &one_less).await;
                assert!(diff(&kernel.list().await.unwrap(), &one_less).is_empty());
                change_to(&mut kernel, &mut known, &of(kind, [])).await;
                assert!(diff(&kernel.list().await.unwrap(), &of(kind, [])).is_empty());
            });
        });
    }
}

#[test]
fn error_of_a_refused_batch_names_the_set() {
    inside(|_, runtime| {
        runtime.block_on(async {
            let mut kernel = Kernel::open(NFT.as_ref(), TABLE);
            let kind = SetKind::Nets(Family::V4);
            let wanted = of(kind, prefixes(10));
            change_to(&mut kernel, &mut Actual::default(), &wanted).await;
            let change = |set: &str, added: Vec<Element>| Operation::ChangeSet {
                name: set.into(),
                kind,
                delta: Delta { added, removed: Vec::new() },
            };
            let good = Element::Net("200.0.0.0/8".parse().unwrap());
            let overlapping = Element::Net("0.0.0.0/1".parse().unwrap());
            let refused = kernel.run(&[change("s", vec![good, overlapping])]).await;
            assert!(
                matches!(&refused, Err(NftError::Refused(reason)) if reason.starts_with("set s: ")),
                "{refused:?}"
            );
            let stale = kernel.run(&[change("s", vec![good]), change("missing", vec![good])]).await;
            assert!(
                matches!(&stale, Err(NftError::Stale(reason)) if reason.contains("missing")),
                "{stale:?}"
            );
            assert!(diff(&kernel.list().await.unwrap(), &wanted).is_empty());
        });
    });
}

#[test]
fn large_table_is_listed_by_an_nft_with_little_memory() {
    let directory = tempfile::tempdir().unwrap();
    let limited = directory.path().join("nft");
    shell_script::write(&limited, &format!("exec prlimit --data=20000000 {NFT} \"$@\""));
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let mut wanted = everything();
            wanted.sets.insert("large".into(), set(SetKind::Nets(Family::V4), prefixes(40_000)));
            wanted.sets.insert("ends".into(), nets(Family::V6, &["::/1", "8000::1/128", "ff00::/8"]));
            let mut kernel = Kernel::open(&limited, TABLE);
            let mut known = kernel.list().await.unwrap();
            change_to(&mut kernel, &mut known, &wanted).await;
            namespace.nft(&format!("add table inet other; add chain inet other {TABLE}"));
            assert!(diff(&kernel.list().await.unwrap(), &wanted).is_empty());
            let mut whole = Kernel::without_netlink(NFT.as_ref(), TABLE);
            assert_eq!(Kernel::open(&limited, TABLE).text().await.unwrap(), whole.text().await.unwrap());

            namespace.nft(&format!("add element inet {TABLE} ends {{ 9000::1-9000::5 }}"));
            let after_restart = Kernel::open(&limited, TABLE).list().await.unwrap();
            let listed = whole.list().await.unwrap();
            assert!(after_restart.sets == listed.sets && after_restart.maps == listed.maps);
            assert_eq!(Vec::from_iter(diff(&after_restart, &wanted).refilled_sets.into_keys()), ["ends"]);
        });
    });
}
