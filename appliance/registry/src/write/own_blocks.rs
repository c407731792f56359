//! Refuses a block of the user who writes it, or of a member.

use std::collections::BTreeMap;
use std::net::IpAddr;

use appliance_cluster::records::{self, ADDRESSES, MEMBERS, MemberRecord, reported_addresses};
use appliance_resources::{Kind, ReportedAddresses, Status, parse_net};
use appliance_storage::{Key, Op, Reader};

use crate::error::ApiError;
use crate::stored;

/// `own` are the addresses of the user.
pub(super) fn check(reader: &Reader, ops: &[Op], own: &[IpAddr]) -> Result<(), ApiError> {
    let mut spared = None;
    for op in ops {
        let Op::Put { key, value } = op else { continue };
        let Some(object) = stored::with_block_label(key, value) else { continue };
        let Some(block) = object.block() else { continue };
        let spared = match &spared {
            Some(spared) => spared,
            None => spared.insert(addresses(reader, own)?),
        };
        for (text, net) in block.spec.nets.iter().filter_map(|text| Some((text, parse_net(text)?))) {
            let Some((address, whose)) = spared.range(net.network()..=net.broadcast()).next() else {
                continue;
            };
            let subject = if net.network() == net.broadcast() {
                format!("{address} is")
            } else {
                format!("{text} contains {address},")
            };
            return Err(Status::forbidden(
                Kind::GlobalNetworkSet,
                &block.metadata.name,
                &format!("{subject} {whose}"),
            )
            .into());
        }
    }
    Ok(())
}

/// The addresses that must not be blocked, each with the reason. Packets of the host itself are never blocked.
fn addresses(reader: &Reader, own: &[IpAddr]) -> Result<BTreeMap<IpAddr, String>, ApiError> {
    let (_, stored) = reader.list_several(&[Key::from(MEMBERS), Key::from(ADDRESSES)])?;
    let (mut spared, mut reported) = (BTreeMap::new(), ReportedAddresses::default());
    let of_member = |name: &str| {
        format!("an address of the member {name}: the block would cut it off from the services of the others")
    };
    for record in stored {
        if let Some(node) = reported_addresses::node_of(&record.key) {
            reported.set(node, reported_addresses::decode(&record.key, &record.value));
        } else if let Ok(member) = records::decode::<MemberRecord>(&record.value) {
            // The addresses of a restricted host are only its claims.
            let advertised =
                member.socket_addresses().filter(|_| !member.restricted).map(|address| address.ip());
            spared.extend(
                advertised
                    .chain(member.seen.iter().copied())
                    .map(|address| (address, of_member(&member.name))),
            );
        }
    }
    spared.extend(reported.iter().map(|(node, _, address)| (address, of_member(node))));
    spared.extend(
        own.iter().map(|address| (*address, "your own address: the block would lock you out".to_owned())),
    );
    spared.retain(|address, _| !address.is_loopback());
    Ok(spared)
}
