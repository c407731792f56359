//! Answers the questions of another member about DNS names, which that member needs for a trace.
//!
//! A rule can name a DNS name in place of addresses. Each host learns the addresses of such a name for itself, and does not store them in
//! the cluster. So only that host knows them, and `sever` and the records of traffic also get the names from it.

use std::net::IpAddr;
use std::time::Duration;

pub use appliance_dataplane::dns::Names;
use appliance_dataplane::dns::addresses_of;
use appliance_resources::rule::domain::AddressNames;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long the answer of a node may take.
pub const TIME_LIMIT: Duration = Duration::from_secs(5);

/// Time limit for a DNS lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// Upper limit for the pairs of addresses in a question.
const PAIRS_MAX: usize = 64;

/// Upper limit for concurrent lookups.
static LOOKUPS: Semaphore = Semaphore::const_new(8);

/// The question. Only the node that it names answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NamesQuestion {
    pub node: String,
    pub subject: NamesSubject,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NamesSubject {
    /// Which addresses do the resolvers of the host return for this name?
    Lookup(String),
    /// By which names do the rules of the host know these addresses? Each pair is a client and a server.
    Pairs(Vec<(IpAddr, IpAddr)>),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NamesReply {
    Addresses(Vec<IpAddr>),
    /// In the order of the pairs.
    Names(Vec<AddressNames>),
    /// Why the name has no address.
    Problem(String),
}

impl NamesSubject {
    pub async fn answer(self, names: &Names) -> NamesReply {
        let name = match self {
            NamesSubject::Pairs(pairs) => {
                return NamesReply::Names(
                    pairs
                        .into_iter()
                        .take(PAIRS_MAX)
                        .map(|(client, server)| names.of(client, server))
                        .collect(),
                );
            }
            NamesSubject::Lookup(name) => name,
        };

        // For a name in a rule, the answer has the addresses that the rule uses, which are those of the last lookup.
        if let Some(addresses) = names.followed().remove(&name).filter(|addresses| !addresses.is_empty()) {
            return NamesReply::Addresses(addresses.into_iter().collect());
        }

        let lookup = async {
            let _permit = LOOKUPS.acquire().await;
            addresses_of(&name, names).await
        };
        match timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(addresses)) => NamesReply::Addresses(addresses.into_iter().collect()),
            Ok(Err(why)) => NamesReply::Problem(why),
            Err(_) => NamesReply::Problem("its DNS servers do not respond".to_owned()),
        }
    }
}
