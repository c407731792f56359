//! A *fact* is one line with a title in `status` or in the preview of `protect`, such as `Blocked: nothing`.

use appliance_resources::Message;

/// A text, and what it is about.
#[derive(PartialEq)]
pub(crate) struct Fact {
    pub(crate) kind: FactKind,
    pub(crate) text: Message,
}

/// What a fact is about. Its title and its colour follow from this.
#[derive(PartialEq)]
pub(crate) enum FactKind {
    // The services of a host.
    OpenByGap,
    CannotSend,
    OnlyBroadcasts,
    NewDhcpClients,

    // What passes without a rule.
    AlsoOpen,
    AlwaysOut,

    // The network of a host.
    NotForwarded,
    NotFiltered,
    GuestBridges,
    Nat,
    ClientsByName,
    OtherFirewall,
    BehindNat,
    BehindRelay,
    PeersBehindNat,

    // The cluster.
    Blocked,
    NeverBlocked,
    List,
    Note,
    Problem,
    Trial,

    // The preview of `protect`.
    OnlyObserved,
    Outgoing,
    AlsoClosedFor,
    LocalResolver,
}

impl Fact {
    pub(crate) fn new(kind: FactKind, text: impl Into<Message>) -> Fact {
        Fact { kind, text: text.into() }
    }
}

impl FactKind {
    /// The title before the colon.
    pub(crate) fn title(&self) -> &'static str {
        match self {
            FactKind::OpenByGap => "Open until the problems are solved",
            FactKind::CannotSend => "Cannot send",
            FactKind::OnlyBroadcasts => "Only broadcasts",
            FactKind::NewDhcpClients => "New DHCP clients",
            FactKind::AlsoOpen => "Also open",
            FactKind::AlwaysOut => "Always out",
            FactKind::NotForwarded => "Not forwarded",
            FactKind::NotFiltered => "Not filtered",
            FactKind::GuestBridges => "Guest bridges",
            FactKind::Nat => "NAT",
            FactKind::ClientsByName => "Clients by name",
            FactKind::OtherFirewall => "Other firewall",
            FactKind::BehindNat => "Behind NAT",
            FactKind::BehindRelay => "Behind a relay",
            FactKind::PeersBehindNat => "Peers behind NAT",
            FactKind::Blocked => "Blocked",
            FactKind::NeverBlocked => "Never blocked",
            FactKind::List => "List",
            FactKind::Note => "Note",
            FactKind::Problem => "Problem",
            FactKind::Trial => "Trial",
            FactKind::OnlyObserved => "Only observed",
            FactKind::Outgoing => "Outgoing",
            FactKind::AlsoClosedFor => "Also closed for",
            FactKind::LocalResolver => "Local resolver",
        }
    }
}
