//! Guesses from the name of a column or of a JSON field what its values mean in a list of addresses. For example, `start_ip` is the first
//! address of a range, `prefix_length` a length, and `comment` is ignored.

/// The words that only say that a value is an address. They are removed from a name in this order, so a word comes before the shorter ones
/// that it contains.
const ADDRESS_WORDS: [&str; 12] = [
    "addresses",
    "address",
    "adresse",
    "addr",
    "ipv4",
    "ipv6",
    "ip",
    "ranges",
    "range",
    "networks",
    "network",
    "host",
];

/// The words that mark a column as a remark.
const NOTE_WORDS: [&str; 8] =
    ["comment", "description", "note", "reason", "remark", "reporter", "reportedby", "hostname"];

/// The meaning of a column or a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// An address, a network or a range.
    Address,
    /// The first address of a range. The name can also stand for a date.
    First,
    /// The last address of a range.
    Last,
    /// A prefix length or a mask.
    Length,
    /// A network, or only its length.
    Prefix,
    /// A remark, whose addresses are no entries.
    Note,
    /// The name says nothing, or there is none.
    Unknown,
}

impl Role {
    pub(super) fn of(name: &str) -> Role {
        let mut name = name.to_lowercase();
        let mentions_ip = name.split(|letter: char| !letter.is_alphanumeric()).any(|word| word == "ip");
        name.retain(char::is_alphanumeric);

        if name.is_empty() {
            return Role::Unknown;
        }
        if NOTE_WORDS.iter().any(|word| name.contains(word)) {
            return Role::Note;
        }

        // What remains without these words tells the role: `startipaddress` becomes `start`.
        for word in ADDRESS_WORDS {
            if name.contains(word) {
                name = name.replace(word, "");
            }
        }
        match name.as_str() {
            "" | "s" | "net" | "src" | "dst" | "source" | "destination" | "client" | "remote" => {
                Role::Address
            }
            "first" | "start" | "starting" | "begin" | "from" | "low" | "lower" | "min" => Role::First,
            "last" | "end" | "ending" | "stop" | "to" | "high" | "upper" | "max" => Role::Last,
            _ if names_length(&name) => Role::Length,
            "prefix" | "prefixes" | "cidr" | "cidrs" | "cidrprefix" | "cidrblock" | "subnet" | "netblock" => {
                Role::Prefix
            }
            _ if mentions_ip => Role::Address,
            _ => Role::Unknown,
        }
    }

    /// Whether an entry can begin in such a column.
    pub(super) fn begins_entry(self) -> bool {
        matches!(self, Role::Address | Role::First | Role::Prefix)
    }
}

/// Whether a name consists of words for a network and words for its length, as `cidrprefixlength` does.
fn names_length(name: &str) -> bool {
    let mut rest = name.to_owned();
    for word in ["cidr", "prefix", "pfx", "subnet", "net"] {
        rest = rest.replace(word, "");
    }
    ["length", "len", "plen", "bits", "mask", "masklength", "masklen", "maskbits"].contains(&rest.as_str())
        || name == "prefixsize"
}
