//! Finds the HostEndpoints whose packets a table filters, from the labels of its rules.
//!
//! It reads nft's text listing without set members, which is fast and needs no JSON support. So it works before
//! anything else is known.

use std::collections::BTreeSet;
use std::path::Path;

use crate::nft::command::is_dormant;
use crate::nft::fingerprint::Fingerprint;
use crate::nft::{Kernel, Nft, NftError};
use crate::rule_renderer::{blocks, cluster_access, names, purposes, trial_rules};

/// The label of a rule starts with this and the name of its endpoint.
const ENDPOINT: &str = "hep/";
const WORKLOAD: &str = "wep/";

/// The endpoints whose packets `inet table` in the kernel filters. There are none if the table is missing or dormant.
pub async fn in_kernel(nft: &Path, table: &str) -> Result<BTreeSet<String>, NftError> {
    let listing = Kernel::open(nft, table).text().await?;
    Ok(listing.map(|listing| in_text(&listing)).unwrap_or_default())
}

/// The same without the endpoints that are only observed.
pub async fn closed_in_kernel(nft: &Path, table: &str) -> Result<BTreeSet<String>, NftError> {
    let listing = Kernel::open(nft, table).text().await?.unwrap_or_default();
    let observing = format!(": {}\"", purposes::OBSERVED);

    let mut closed = in_text(&listing);
    for name in lasting_lines(&listing)
        .filter(|line| line.ends_with(&observing))
        .filter_map(|line| endpoint(line, ENDPOINT))
    {
        closed.remove(name);
    }
    Ok(closed)
}

/// The endpoints whose packets a listed table or a script filters.
pub(crate) fn in_text(text: &str) -> BTreeSet<String> {
    lasting_lines(text).filter_map(|line| endpoint(line, ENDPOINT)).map(str::to_owned).collect()
}

/// Whether a listed table or a script filters an endpoint, blocks addresses, limits the ports of the cluster, or has NAT, which can be
/// limited to some clients.
pub(crate) fn closes_anything(text: &str) -> bool {
    lasting_lines(text).any(|line| match chain(line) {
        Some(name) => {
            [blocks::CHAIN, cluster_access::CHAIN].contains(&name) || name.starts_with(names::NAT_PREFIX)
        }
        None => endpoint(line, ENDPOINT).is_some() || endpoint(line, WORKLOAD).is_some(),
    })
}

/// The lines that are in force. A trial does not count, because it ends by itself.
pub(crate) fn lasting_lines(text: &str) -> impl Iterator<Item = &str> {
    let active = if is_dormant(text) { "" } else { text };

    let mut in_trial = false;
    active.lines().filter(move |line| {
        if let Some(name) = chain(line) {
            in_trial = name.starts_with(trial_rules::PREFIX);
        }
        !in_trial
    })
}

/// The name of the chain that begins in this line.
pub(crate) fn chain(line: &str) -> Option<&str> {
    line.trim_start().strip_prefix("chain ")?.split(' ').next()
}

/// The endpoint of a rule, if this program wrote the rule and its label has this prefix.
fn endpoint<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    let (_, comment) = line.rsplit_once(" comment \"")?;
    let fingerprint = comment.get(..comment.find(' ')?)?;
    let label = comment.strip_prefix(fingerprint)?.trim_start().strip_prefix(prefix)?;
    Fingerprint::parse(fingerprint)?;
    label.split([' ', ':', '"']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTING: &str = "table inet appliance {
\tchain ep_h1-eth0_in {
\t\tct state established,related accept comment \"1111111111111111 hep/h1-eth0 ingress: known connections\"
\t\tcounter packets 0 bytes 0 drop comment \"2222222222222222 hep/h1-eth0 ingress: no rule matched\"
\t\tdrop comment \"hep/rule-of-another-program\"
\t}
\tchain input {
\t\ttype filter hook input priority -5; policy accept;
\t\tiifname vmap @ep_in comment \"3333333333333333 to the endpoint of the interface\"
\t}
}
";

    #[test]
    fn endpoints_are_found_by_the_labels_of_their_rules() {
        assert_eq!(in_text(LISTING), ["h1-eth0".to_owned()].into());
        assert_eq!(in_text(""), BTreeSet::new());
        assert_eq!(in_text(&LISTING.replace("hep/h1", "gns/h1")), BTreeSet::new());
        assert_eq!(in_text(&LISTING.replace("chain ep", "chain trial/ep")), BTreeSet::new());
    }

    #[test]
    fn dormant_table_polices_no_endpoint() {
        assert_eq!(in_text(&LISTING.replacen("{\n", "{\n\tflags dormant\n", 1)), BTreeSet::new());
    }
}
