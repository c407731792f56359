//! Answers a trace. It finds all *routes* that the packet can take from host to host, and combines their verdicts.
//!
//! If the routes agree, the answer shows one of them, with notes about what it assumes. Otherwise it has no verdict, and lists the choices
//! with which the user can ask more precisely.
//! A *half* of the answer says what one endpoint does with the packet.

use std::collections::BTreeSet;

use appliance_resources::kinds::host_endpoint::ANY_INTERFACE;
use appliance_resources::name_list::{NAMED_MAX, first_names};
use appliance_resources::network::HostNetwork;
use appliance_resources::packet::stage::InterfaceSide;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::{Kind, Message};

use super::PreparedPolicy;
use super::answer::{Answer, Choice, NoteKind, Remark};
use super::ends::{changes_source, unknown_host};
use super::halves::halves;
use super::notes::{add_source_note, add_way_notes, dhcp_note, doubt_note, translation_note};
use super::question::{Question, QuestionError};
use super::route::{Route, Search, TooMany};
use crate::evaluator::Steps;

pub(super) const NO_COMMON_VERSION: &str =
    "the ends have no known addresses of the same IP version; add them to expectedIPs";

const NO_HOST: &str = "no host is known to have one of these addresses; if one has, add it to expectedIPs";

impl PreparedPolicy {
    /// Answers a question. The error names the field that cannot be understood.
    pub fn answer(&self, question: &Question) -> Result<Answer, QuestionError> {
        Ok(self.combine(question, &self.routes(question, Steps::Recorded)?))
    }

    /// The verdict alone, which is faster. `None` if the ways that the packet can take have different verdicts.
    pub fn verdict(&self, question: &Question) -> Result<Option<Verdict>, QuestionError> {
        let routes = self.routes(question, Steps::Omitted)?;
        let mut verdicts = routes.iter().map(Route::verdict);
        let Some(first) = verdicts.next() else { return Ok(None) };
        let all_agree = verdicts.all(|verdict| verdict == first);
        Ok(all_agree.then_some(first))
    }

    /// All ways that the packet can take: at least one.
    pub(super) fn routes(&self, question: &Question, steps: Steps) -> Result<Vec<Route<'_>>, QuestionError> {
        let mut routes = Vec::new();
        for pair in self.pairs(question)? {
            Search::run(self, question, steps, pair, &mut routes).map_err(|TooMany| {
                let reason = Message::from(
                    "there are too many ways; write addresses, via, interface and out-interface",
                );
                QuestionError::new("to", reason)
            })?;
        }

        if routes.is_empty() {
            return Err(QuestionError::new("to", NO_COMMON_VERSION));
        }

        self.check_names(question, &routes)?;
        Ok(routes)
    }

    /// Refuses misspelled names, and interfaces that the hosts on these routes do not have. A packet there would be allowed.
    pub(super) fn check_names(&self, question: &Question, routes: &[Route<'_>]) -> Result<(), QuestionError> {
        if let Some(via) = &question.via
            && self.via(question).is_none()
        {
            return Err(QuestionError::new("via", unknown_host(via)));
        }

        for (field, name, side) in [
            ("interface", &question.interface, InterfaceSide::Arriving),
            ("outInterface", &question.out_interface, InterfaceSide::Leaving),
        ] {
            let Some(name) = name.as_deref().filter(|name| *name != ANY_INTERFACE) else { continue };
            let lacks_it = |node: &&str| !self.topology.has_interface(node, name);
            let hops = routes.iter().flat_map(|route| &route.hops);
            let mut users = hops.filter(|hop| hop.path.interface(side) == Some(name)).map(|hop| hop.node);
            let endpoints = match users.find(lacks_it) {
                _ if self.topology.nodes().all(|node| lacks_it(&node)) => "no endpoint".to_owned(),
                Some(node) => format!("no endpoint of {node}"),
                None => continue,
            };
            let reason = format!("{endpoints} has the interface {name:?}; '*' is one without an endpoint");
            return Err(QuestionError::new(field, reason));
        }
        Ok(())
    }

    /// One answer if all routes have the same verdict, otherwise the choices.
    fn combine(&self, question: &Question, routes: &[Route<'_>]) -> Answer {
        let mut answer = Answer::default();
        let meets_no_host = routes.iter().all(|route| route.hops.is_empty());
        if meets_no_host && question.assumptions.needs_host && self.has_policy() {
            let advice =
                "if a host forwards the packet or gets it through NAT, name that host with --via or --to";
            answer.add_notes([NO_HOST, advice]);
            return answer;
        }

        let verdicts: Vec<Verdict> = routes.iter().map(Route::verdict).collect();
        if verdicts.iter().any(|verdict| *verdict != verdicts[0]) {
            let choice = |(route, verdict): (&Route<'_>, &Verdict)| {
                let (interface, out_interface) = route.interfaces();
                let from = question.message.client(route.from);
                let to = question.message.server(route.to);
                Choice {
                    from,
                    to,
                    via: route.via.map(str::to_owned),
                    interface,
                    out_interface,
                    dnat: route.chosen_target().map(|target| target.to_string()),
                    verdict: *verdict,
                }
            };
            let mut choices: Vec<Choice> = routes.iter().zip(&verdicts).map(choice).collect();
            choices.sort();
            choices.dedup();

            let with_choice = routes.iter().flat_map(|route| &route.hops).filter(|hop| hop.nat.has_choice());
            answer.add_notes(distinct(with_choice.filter_map(translation_note)));
            return Answer { choices, ..answer };
        }

        // A route with policy explains more than one without.
        let meets_policy = |route: &&Route<'_>| {
            let each_rule = false;
            !halves(self, route, each_rule).is_empty()
        };
        let shown = routes.iter().find(meets_policy).unwrap_or(&routes[0]);
        answer.verdict = Some(verdicts[0]);
        answer.halves = halves(self, shown, question.each_rule);
        if question.each_rule {
            for half in &mut answer.halves {
                self.add_rules(half);
            }
        }

        answer.add_notes(distinct(routes.iter().flat_map(|route| &route.hops).filter_map(translation_note)));
        for doubt in BTreeSet::from_iter(routes.iter().flat_map(Route::doubts)) {
            answer.is_uncertain = true;
            answer.note(NoteKind::UnknownNat, doubt_note(doubt));
        }

        self.note_way(&mut answer, question, shown);
        self.note_limits(&mut answer, shown);
        if meets_no_host {
            answer.note(NoteKind::Other, NO_HOST);
        }
        answer
    }

    /// Whether any host could deny a packet. If none can, the way of the packet does not matter.
    fn has_policy(&self) -> bool {
        let kinds = [Kind::HostEndpoint, Kind::WorkloadEndpoint, Kind::ClusterAccess];
        kinds.into_iter().any(|kind| self.of_kind(kind).next().is_some())
            || self.of_kind(Kind::GlobalNetworkSet).any(|set| set.block().is_some())
    }

    /// Adds the notes about the way of the packet.
    fn note_way(&self, answer: &mut Answer, question: &Question, route: &Route<'_>) {
        answer.add_notes(self.site_notes(route));
        for (position, hop) in route.hops.iter().enumerate() {
            if question.via.is_none() && route.via == Some(hop.node) {
                let note = format!("assumed: the packet reaches {}; for another host, use --via", hop.node);
                answer.note(NoteKind::Other, note);
            }
            if let Some(network) = self.network(hop.node) {
                add_way_notes(answer, hop, network, self.evaluator(hop.node));
                add_source_note(answer, hop, position + 1 < route.hops.len());
                answer.add_notes(dhcp_note(hop, network, self.evaluator(hop.node)));
            }
        }

        if question.assumptions.follows_links {
            answer.add_notes(self.vpn_note(route));
        }

        answer.remarks.extend(self.gateway_remark(question, route));
        if question.each_rule {
            answer.remarks.extend(self.client_remark(question, route));
        }
    }

    /// Names a denied client that only lacks its protection. A label stands for the protected hosts that have it.
    fn client_remark(&self, question: &Question, route: &Route<'_>) -> Option<Remark> {
        if route.verdict() == Verdict::Allow {
            return None;
        }

        let client = self.only_host_with(route.from)?;
        let verdict = self.as_if_protected(client)?.verdict(question).ok()??;
        let text = format!(
            "{client} is not protected, and its labels count in rules only after `appliance protect {client}`"
        );

        (verdict == Verdict::Allow).then_some(Remark { kind: NoteKind::UnprotectedClient, text })
    }

    /// The protected hosts that would route the packet if the client used them as its gateway.
    fn possible_routers(&self, route: &Route<'_>) -> Vec<&str> {
        let is_unused = |node: &str| route.via.is_none() && route.hops.iter().all(|hop| hop.node != node);
        let networks = self.topology.trusted_networks();

        networks
            .filter(|(node, network)| {
                is_unused(node) && self.is_protected(node) && routes_between(network, route)
            })
            .map(|(node, _)| node)
            .collect()
    }

    /// Names a host that would masquerade the client. It is not known whether the client uses that host as its gateway.
    ///
    /// The user knows our own masquerading, so that is only named for a denied client.
    fn gateway_remark(&self, question: &Question, route: &Route<'_>) -> Option<Remark> {
        if route.via.is_some() {
            return None;
        }

        let other_program_masquerades = |network: &HostNetwork| {
            self.hosts_with(route.from).next().is_none()
                && network.links().any(|(_, net)| net.contains(&route.from))
                && changes_source(network, question.message, route.from, route.to)
        };

        let (gateway, _) = self.topology.trusted_networks().find(|(node, network)| {
            route.hops.iter().all(|hop| hop.node != *node)
                && (other_program_masquerades(network)
                    || (route.verdict() == Verdict::Deny && masquerades(network, route)))
        })?;

        let text = format!(
            "if {} connects through {gateway}, it is masqueraded, and the answer can differ; add --via {gateway}",
            route.from
        );
        Some(Remark { kind: NoteKind::Other, text })
    }

    /// Names the hosts that may forward an allowed packet inside a VPN. No host tells whether its VPN has a server or is a mesh.
    fn vpn_note(&self, route: &Route<'_>) -> Option<String> {
        if route.via.is_some() || route.verdict() == Verdict::Deny {
            return None;
        }

        let mut servers = Vec::new();
        for (node, network) in self.topology.trusted_networks() {
            if network.connects_vpn_peers(route.from, route.to) {
                servers.push(node);
            }
        }
        if servers.is_empty() {
            return None;
        }

        let servers = first_names(servers, NAMED_MAX);
        Some(format!("assumed: the packet does not pass {servers}; for the server of a VPN, use --via"))
    }

    /// Adds the notes about what the verdict does not cover.
    fn note_limits(&self, answer: &mut Answer, route: &Route<'_>) {
        if answer.halves.is_empty() {
            let routers = self.possible_routers(route);

            if route.hops.iter().any(|hop| self.is_protected(hop.node)) {
                answer.note(NoteKind::Other, Message::from("the connection needs no rule on this way"));
            } else if let Some(first) = routers.first() {
                let names = first_names(&routers, NAMED_MAX);
                let text = format!(
                    "assumed: the packet does not pass {names}; if that is its router, add `--via {first}`"
                );
                answer.note(NoteKind::Other, Message::from(text));
            } else {
                answer.note(NoteKind::Unprotected, Message::from("no protected host is on the way"));
            }
        }

        let mut notes = Vec::new();
        for half in answer.halves.iter().filter(|half| !self.topology.is_member(&half.node)) {
            notes.push(format!("{} is no member of the cluster, so it does not enforce this", half.node));
        }
        notes.dedup();
        answer.add_notes(notes);
        if answer.verdict == Some(Verdict::Allow) {
            let note = "not evaluated: other nftables tables, and firewalls between the hosts";
            answer.note(NoteKind::OnlyOwnRules, note);
        }
    }
}

fn distinct(notes: impl Iterator<Item = Message>) -> Vec<Message> {
    let mut notes = Vec::from_iter(notes);
    notes.sort_by_cached_key(Message::to_string);
    notes.dedup();
    notes
}

/// Whether a host forwards packets, and has the two ends of the route behind different interfaces.
fn routes_between(network: &HostNetwork, route: &Route<'_>) -> bool {
    let leaves_elsewhere = |arriving| {
        network.leaving(Some(arriving), route.from, route.to).into_iter().any(|leaving| leaving != arriving)
    };

    network.forwards(route.to) && network.arriving(route.from, route.to).into_iter().any(leaves_elsewhere)
}

/// Whether a host between the ends of the route would masquerade its client.
fn masquerades(network: &HostNetwork, route: &Route<'_>) -> bool {
    network.own_nat.iter().any(|nat| {
        network.arriving(route.from, route.to).into_iter().any(|arriving| {
            let mut exits = network.leaving(Some(arriving), route.from, route.to).into_iter();
            exits.any(|leaving| leaving != arriving && nat.masquerades(arriving, leaving, route.from))
        })
    })
}
