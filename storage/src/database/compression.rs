//! Compresses the rows of the history with LZ4 on their way into sled. All other code, and each snapshot, has them uncompressed.

use lz4_flex::block::{compress_with_dict, decompress_into_with_dict};
use sled::IVec;

use crate::database::chunk::ROW_BYTES_MAX;
use crate::database::layout::Tree;

/// The first byte of a compressed row. Other rows begin with their format.
const COMPRESSED: u8 = 0x80;

/// The dictionary for LZ4: text that most rows have. A single row is too short to compress well without it. Stored rows refer to these
/// bytes, so they must never change.
const DICTIONARY: &[u8] = concat!(
    r#"/appliance/v1/archive/ /calico/resources/v3/projectcalico.org/globalnetworkpolicies/ globalnetworksets/ "#,
    r#"hostendpoints/ workloadendpoints/ {"kind":"GlobalNetworkPolicy","apiVersion":"projectcalico.org/v3","#,
    r#""metadata":{"name":"","namespace":"","uid":"","generation":1,"creationTimestamp":"20Z","#,
    r#""labels":{"projectcalico.org/tier":"default"},"annotations":{"kubectl.kubernetes.io/last-applied-configuration":""}},"#,
    r#""spec":{"tier":"default","order":1,"ingress":[{"action":"Allow","protocol":"TCP","source":{"nets":["10.0/24"]},"#,
    r#""destination":{"ports":[443]}}],"egress":[{"action":"Deny","protocol":"UDP","source":{},"destination":{}}],"#,
    r#""selector":"all()","types":["Ingress","Egress"],"applyOnForward":true}} "kind":"GlobalNetworkSet","spec":{"nets":[" "#,
    r#""kind":"WorkloadEndpoint","orchestrator":"","ipNetworks":[" "kind":"HostEndpoint","spec":{"node":"","#,
    r#""interfaceName":"eth0","expectedIPs":["192.168."],"profiles":["projectcalico-default-allow"]}}"#,
)
.as_bytes();

/// The compressed row, or the row itself if that is shorter or is not part of the history.
pub(super) fn compress(tree: Tree, row: &IVec) -> IVec {
    if tree != Tree::Rev || row.len() > ROW_BYTES_MAX {
        return row.clone();
    }
    let compressed = [&[COMPRESSED], &compress_with_dict(row, DICTIONARY)[..]].concat();
    if compressed.len() < row.len() { compressed.into() } else { row.clone() }
}

/// The original row. A damaged row is returned as it is, and then fails the check of its format.
pub(super) fn decompress(tree: Tree, stored: IVec) -> IVec {
    let (Tree::Rev, [COMPRESSED, block @ ..]) = (tree, &*stored) else { return stored };
    let mut row = [0; ROW_BYTES_MAX];
    decompress_into_with_dict(block, &mut row, DICTIONARY).map_or(stored, |length| row[..length].into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::chunk;

    #[test]
    fn dictionary_of_stored_rows_is_unchanged() {
        expect_test::expect!["2354388024"].assert_eq(&crc32fast::hash(DICTIONARY).to_string());
    }

    #[test]
    fn damaged_row_is_refused_or_has_its_old_content() {
        let blob = r#"{"action":"Allow","protocol":"TCP","destination":{"ports":[8080]}}"#.repeat(200);
        let (key, row) = chunk::split(b"key", blob.as_bytes()).remove(0);
        let stored = compress(Tree::Rev, &row.clone().into());
        assert!(row.len() == ROW_BYTES_MAX && stored.len() < 100, "{} bytes", stored.len());
        assert_eq!(decompress(Tree::Rev, stored.clone()), row);
        for bit in 0..stored.len() * 8 {
            let mut damaged = stored.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let read = decompress(Tree::Rev, damaged.into());
            assert!(read == row || chunk::check(&key, &read).is_err(), "bit {bit}");
        }
    }
}
