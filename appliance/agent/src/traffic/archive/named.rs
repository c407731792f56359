//! The part of the traffic archive that has the outgoing flows to servers with a DNS name. The addresses of such a server can change by the
//! minute, so the name identifies the flow.

use std::collections::BTreeMap;

use appliance_analysis::traffic::{Key, NamedFlow, Observed};
use appliance_resources::compact::CollectMap;

#[derive(Default)]
pub(super) struct NamedFlows {
    /// By name, protocol and port.
    flows: BTreeMap<(String, u8, u16), Observed>,
    flows_max: usize,
}

impl NamedFlows {
    pub(super) fn new(saved: Vec<NamedFlow>, flows_max: usize) -> NamedFlows {
        let keyed = |NamedFlow { name, flow }| ((name, flow.protocol, flow.port), flow);
        NamedFlows { flows: saved.into_iter().take(flows_max).map(keyed).collect_map(), flows_max }
    }

    pub(super) fn get(&self, name: &str, key: &Key) -> Option<&Observed> {
        self.flows.get(&(name.to_owned(), key.protocol, key.port))
    }

    /// Returns the flow, and adds it if it is new. If there is no room, it replaces the oldest flow that never got a reply. `None` if there
    /// is no such flow.
    pub(super) fn get_or_add(&mut self, name: &str, key: &Key) -> Option<&mut Observed> {
        if self.flows.len() >= self.flows_max && self.get(name, key).is_none() {
            let unanswered = self.flows.iter().filter(|(_, flow)| flow.answered == 0);
            let oldest = unanswered.min_by_key(|(_, flow)| flow.last)?.0.clone();
            self.flows.remove(&oldest);
        }
        let new =
            Observed { is_outgoing: true, protocol: key.protocol, port: key.port, ..Observed::default() };
        Some(self.flows.entry((name.to_owned(), key.protocol, key.port)).or_insert(new))
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&Observed) -> bool) {
        self.flows.retain(|_, flow| is_kept(flow));
    }

    /// All flows for which `convert` has a result.
    pub(super) fn list(&self, convert: impl Fn(&Observed) -> Option<Observed>) -> Vec<NamedFlow> {
        self.flows
            .iter()
            .filter_map(|((name, ..), flow)| Some(NamedFlow { name: name.clone(), flow: convert(flow)? }))
            .collect()
    }
}
