//! Reads what `calicoctl datastore migrate export` prints: manifests, ClusterInformation as JSON, and the assigned addresses as
//! JSON, with a line `===` before each of the last two parts.
//!
//! Other files, such as the output of `calicoctl get KIND -o yaml`, have only manifests.

use appliance_resources::{AnyResource, Unknown};
use serde::Deserialize;
use serde_json::{Value, json};

/// The line between the parts of an export.
const SEPARATOR: &str = "===";

/// The parts of a file.
#[derive(Debug, PartialEq)]
pub(super) struct Export<'a> {
    pub(super) manifests: &'a str,
    /// The assigned addresses.
    pub(super) addresses: Vec<AnyResource>,
}

/// Splits a file into its parts.
pub(super) fn split(text: &str) -> Result<Export<'_>, String> {
    let Some((manifests, rest)) = split_at_separator(text) else {
        // Each part of an export ends with a separator, so one at the end means that the rest is missing.
        return match text.trim_end().ends_with("\n---") {
            false => Ok(Export { manifests: text, addresses: Vec::new() }),
            true => Err("is incomplete: it ends before ClusterInformation. calicoctl stops there with an error if a Node has no \
                         orchestrator reference \"k8s\". Import the output of `calicoctl get KIND -A -o yaml` for every kind \
                         instead; if this is not an export, remove the last line \"---\""
                .to_owned()),
        };
    };
    let (_cluster_information, addresses) =
        split_at_separator(rest).ok_or("is incomplete: it ends before the assigned addresses")?;
    // Pad the JSON with empty lines, so that a parse error has the line number in the whole file.
    let lines_before = "\n".repeat(text[..text.len() - addresses.len()].matches('\n').count());
    let addresses: Addresses = serde_json::from_str(&(lines_before + addresses))
        .map_err(|error| format!("has damaged data about assigned addresses: {error}"))?;
    Ok(Export { manifests, addresses: addresses.objects()? })
}

fn split_at_separator(text: &str) -> Option<(&str, &str)> {
    let start = match text.strip_prefix(SEPARATOR) {
        Some(_) => 0,
        None => text.find("\n===\n")? + 1,
    };
    Some((&text[..start], text[start..].strip_prefix(SEPARATOR)?.trim_start_matches('\n')))
}

/// The assigned addresses, as Calico keeps them in etcd.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Addresses {
    block_affinities: Vec<Entry>,
    blocks: Vec<Entry>,
    handles: Vec<Entry>,
    config: Option<Entry>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    /// The key in etcd, for example `/calico/ipam/v2/host/node-1/ipv4/block/10.65.0.0-26`.
    key: String,
    value: Value,
}

impl Addresses {
    /// The same data as objects of the API.
    fn objects(self) -> Result<Vec<AnyResource>, String> {
        let affinities = self.block_affinities.into_iter().map(block_affinity);
        let blocks = self.blocks.into_iter().map(block);
        let handles = self.handles.into_iter().map(handle);
        affinities.chain(blocks).chain(handles).chain(self.config.into_iter().map(configuration)).collect()
    }
}

fn block_affinity(Entry { key, value }: Entry) -> Result<AnyResource, String> {
    let parts: Vec<&str> = key.trim_start_matches('/').split('/').collect();
    let ["calico", "ipam", "v2", kind, node, _family, "block", cidr] = parts[..] else {
        return Err(unknown(&key));
    };
    let spec = json!({"cidr": cidr.replace('-', "/"), "node": node, "type": kind, "state": value["state"],
        "deleted": value["deleted"]});
    object("BlockAffinity", &format!("{node}-{}", name_of(cidr)), spec)
}

fn block(Entry { key, value }: Entry) -> Result<AnyResource, String> {
    let cidr = key.rsplit('/').next().unwrap_or_default();
    let mut spec = value;
    if let Some(fields) = spec.as_object_mut() {
        fields.insert("cidr".to_owned(), cidr.replace('-', "/").into());
        if let Some(time) = fields.remove("affinity_claim_time") {
            fields.insert("affinityClaimTime".to_owned(), time);
        }
        // Older versions had the host in a field of its own.
        if let Some(host) = fields.remove("hostAffinity").filter(|host| host.is_string()) {
            fields
                .entry("affinity")
                .or_insert_with(|| format!("host:{}", host.as_str().unwrap_or_default()).into());
        }
    }
    object("IPAMBlock", &name_of(cidr), spec)
}

fn handle(Entry { key, value }: Entry) -> Result<AnyResource, String> {
    let id = key.rsplit('/').next().unwrap_or_default();
    let spec = json!({"handleID": id, "block": value["block"], "deleted": value["deleted"]});
    object("IPAMHandle", &id.to_lowercase(), spec)
}

fn configuration(Entry { value, .. }: Entry) -> Result<AnyResource, String> {
    // An omitted value is false.
    let flag = |field: &str| value[field].as_bool().unwrap_or(false);
    let spec = json!({
        "strictAffinity": flag("strict_affinity"),
        "autoAllocateBlocks": flag("auto_allocate_blocks"),
        "maxBlocksPerHost": value["maxBlocksPerHost"],
        "kubeVirtVMAddressPersistence": value["kubeVirtVMAddressPersistence"],
        "ipCooldownSeconds": value["ipCooldownSeconds"],
    });
    object("IPAMConfiguration", "default", spec)
}

/// The name of the object for a block, for example `10-65-0-0-26`.
fn name_of(cidr: &str) -> String {
    cidr.replace(['.', ':', '/'], "-")
}

fn object(kind: &str, name: &str, spec: Value) -> Result<AnyResource, String> {
    let object =
        json!({"apiVersion": "projectcalico.org/v3", "kind": kind, "metadata": {"name": name}, "spec": spec});
    AnyResource::from_value(object, Unknown::Keep)
        .map_err(|error| format!("has an invalid {kind} {name}: {error}"))
}

fn unknown(key: &str) -> String {
    format!("has an unknown key {key:?} in the assigned addresses")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assigned_addresses_become_objects() {
        let text = r#"kind: Tier
===
{"kind": "ClusterInformation"}
===
{"block_affinities": [{"Key": "/calico/ipam/v2/host/node-1/ipv4/block/10.65.0.0-26", "Value": {"state": "confirmed"}, "TTL": 0}],
 "blocks": [{"Key": "/calico/ipam/v2/assignment/ipv4/block/10.65.0.0-26", "Value": {"cidr": "10.65.0.0/26",
   "affinity": "host:node-1", "allocations": [0, null], "unallocated": [1], "attributes": [{"handle_id": "A"}],
   "sequenceNumber": 3, "sequenceNumberForAllocation": {"0": 2}, "deleted": false}}],
 "handles": [{"Key": "/calico/ipam/v2/handle/A", "Value": {"block": {"10.65.0.0/26": 1}, "deleted": false}}],
 "config": {"Key": "/calico/ipam/v2/config", "Value": {"auto_allocate_blocks": true}}}
"#;
        let export = split(text).unwrap();
        assert_eq!(export.manifests, "kind: Tier\n");
        let objects: Vec<String> = export.addresses.iter().map(|object| object.key().to_string()).collect();
        assert_eq!(
            objects,
            [
                "BlockAffinity(node-1-10-65-0-0-26)",
                "IPAMBlock(10-65-0-0-26)",
                "IPAMHandle(a)",
                "IPAMConfiguration(default)"
            ]
        );
        let block = export.addresses[1].to_value();
        assert_eq!(block["spec"]["allocations"], json!([0, null]), "free addresses are kept");
        assert_eq!(export.addresses[3].to_value()["spec"]["autoAllocateBlocks"], true);
        assert!(export.addresses.iter().all(|object| object.validate().is_ok()));
    }

    #[test]
    fn incomplete_exports_are_refused() {
        for (text, expected) in [
            ("kind: Tier\n---\n", "ends before ClusterInformation"),
            ("kind: Tier\n---\n===\n{}\n", "ends before the assigned addresses"),
            ("===\n{}\n===\n{\"blocks\":", "damaged data"),
        ] {
            let error = split(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(split("kind: Tier\n---\nkind: Tier\n").unwrap().addresses, []);
    }
}
