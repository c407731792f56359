//! Resolves the names of services in commands such as `allow https` or `allow 'Nginx Full'` to ports. A node gets only the numbers.
//!
//! The names come from three sources, in this order: the built-in list, `/etc/services`, and the application [`profiles`] of ufw and
//! firewalld. The first source that has a name decides, so a package cannot change the ports of a name such as `samba`. Only the built-in
//! names of cluster software, such as `ceph`, come last, because scripts may rely on a profile with such a name.
//!
//! [`nfs`] has the advice for NFS 3, whose ports change at each start.

mod firewalld;
pub(crate) mod nfs;
mod profiles;
#[cfg(test)]
mod tests;
mod ufw;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use appliance_planner::ports::Ports;
pub(crate) use appliance_planner::rule::profiles::key;
use appliance_planner::suggestion::closest;
use appliance_planner::text::quoted;
use appliance_resources::command::ApplicationProfile;
use appliance_resources::compact::CompactSort;
use appliance_resources::protection::comment_text;
use appliance_resources::services::{CLUSTER_SOFTWARE, protocol_number, services};
use appliance_resources::{Message, ProtocolName};

use self::profiles::{Profile, Profiles};

/// The ports of well-known profiles, for the advice on a machine that lacks their package.
const USUAL_PROFILES: [(&str, &[&str]); 3] = [
    ("80/tcp", &["nginx-http", "apache"]),
    ("443/tcp", &["nginx-https", "apache-secure", "www-secure"]),
    ("80,443/tcp", &["nginx-full", "apache-full", "www-full"]),
];

/// The source of a name that no file defines.
const BUILT_IN: &str = "built in";

/// The names that a command can use.
pub(crate) struct Services {
    /// `/`, except in tests.
    root: PathBuf,
    /// The text of `/etc/services`.
    system: String,
    /// Read at the first use, so that a command with only numbers reads no profile.
    profiles: OnceCell<Profiles>,
    is_for_rules_file: bool,
}

/// The ports in the arguments of a command.
#[derive(Debug, Default)]
pub(crate) struct Resolved {
    pub(crate) ports: Vec<Ports>,
    /// For each port that comes from a profile, the name of that profile.
    pub(crate) comments: BTreeMap<String, String>,
    /// The profiles in the arguments, and the other ones that share a port with them.
    pub(crate) profiles: Vec<ApplicationProfile>,
    /// Where the ports differ from what the names may promise.
    pub(crate) notes: Vec<String>,
}

impl Services {
    pub(crate) fn of_this_machine() -> Services {
        Services::below("/".into())
    }

    fn below(root: PathBuf) -> Services {
        // A comment can be in any encoding.
        let bytes = std::fs::read(root.join("etc/services")).unwrap_or_default();
        let system = appliance_resources::text::decode(&bytes)
            .unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());

        Services { root, system, profiles: OnceCell::new(), is_for_rules_file: false }
    }

    /// The names for a rules file. It must mean the same on every host, so it can use only the built-in names.
    pub(crate) fn of_rules_file() -> Services {
        Services {
            root: "/".into(),
            system: String::new(),
            profiles: OnceCell::new(),
            is_for_rules_file: true,
        }
    }

    /// Replaces the names in the arguments by their ports.
    pub(crate) fn resolve(&self, arguments: &[String]) -> Result<Resolved, Message> {
        self.resolve_with(arguments, |_| Vec::new())
    }

    /// Like `resolve`, for a removal. A profile may have changed or gone since its rules were written, so `stored` returns the ports of the
    /// stored rules for a name, and these are included.
    pub(crate) fn resolve_with(
        &self,
        arguments: &[String],
        stored: impl Fn(&str) -> Vec<Ports>,
    ) -> Result<Resolved, Message> {
        // `fixed_names` gets the items that need no profile, and `named` the profiles, each with its ports.
        let mut resolved = Resolved::default();
        let mut fixed_names = Vec::new();
        let mut named = Vec::new();
        for (item, parsed) in Ports::parse_items(arguments, &self.system) {
            let why = match parsed {
                Ok(ports) => {
                    resolved.add(&[ports]);
                    fixed_names.push((item, ports));
                    continue;
                }
                Err(why) => why,
            };

            // The item is no port and no fixed name, so it must name a profile of this machine or of the stored rules.
            let earlier = stored(item);
            let (name, ports) = match self.profile(item, why) {
                Ok((profile, ports)) => {
                    resolved.add_profile(profile, ports, &self.profiles().unread);
                    (profile.name.as_str(), [ports, &earlier].concat())
                }
                Err(why) if earlier.is_empty() => return Err(why),
                Err(_) => (item, earlier),
            };
            resolved.add(&ports);
            named.push((name, ports));
        }

        for (name, _) in Ports::parse_items(arguments, &self.system) {
            resolved.notes.extend(self.note_on_software(name, &resolved.ports));
        }
        for (name, ports) in fixed_names {
            let notes = self.notes_on_fixed_name(name, ports, &resolved.ports);
            resolved.notes.extend(notes);

            // A port that the command also names itself does not depend on a profile.
            named.iter_mut().for_each(|(_, of_profile)| of_profile.retain(|one| *one != ports));
        }
        resolved.profiles = self.with_sharing_profiles(&named);
        Ok(resolved)
    }

    /// The `named` profiles and those that share a port with them, for the node.
    fn with_sharing_profiles(&self, named: &[(&str, Vec<Ports>)]) -> Vec<ApplicationProfile> {
        if named.is_empty() {
            return Vec::new();
        }
        let spec = |name: &str, ports: &[Ports], is_other| ApplicationProfile {
            name: comment_text(name),
            ports: ports.iter().map(Ports::to_string).collect(),
            is_other,
        };
        let is_shared = |one: &Ports| named.iter().any(|(_, ports)| ports.contains(one));

        let mut specs = Vec::from_iter(named.iter().map(|(name, ports)| spec(name, ports, false)));
        for other in &self.profiles().all {
            let ports = other.usable_ports().unwrap_or_default();
            let is_named = named.iter().any(|(name, _)| key(name) == key(&other.name));

            // No command can add or remove a profile whose name has another meaning, such as `http`.
            if !is_named && ports.iter().any(is_shared) && self.needs_profile(&other.name) {
                specs.push(spec(&other.name, ports, true));
            }
        }
        specs.retain(|spec| !spec.name.is_empty());
        specs
    }

    /// An argument for `allow` that stands for a profile: its name if this machine has it, or else the usual ports of a well-known profile.
    pub(crate) fn profile_or_its_ports(&self, name: &str) -> Option<String> {
        if !self.candidates(name).is_empty() {
            return Some(name.to_owned());
        }
        usual_ports(name).map(str::to_owned)
    }

    /// The items in the arguments that are neither ports nor names from the built-in list or `/etc/services`. Only a profile can define
    /// them.
    pub(crate) fn other_names<'a>(&self, arguments: &'a [String]) -> Vec<&'a str> {
        let items = Ports::parse_items(arguments, &self.system).into_iter();
        items.filter(|(_, parsed)| parsed.is_err()).map(|(item, _)| item).collect()
    }

    /// Whether an argument has an item that only a profile can define.
    fn needs_profile(&self, argument: &str) -> bool {
        !self.other_names(&[argument.to_owned()]).is_empty()
    }

    /// The built-in names and those of the profiles, in alphabetical order. `/etc/services` can have thousands, so they are left out.
    pub(crate) fn names(&self) -> Vec<&str> {
        let mut names: BTreeSet<&str> = services().map(|(name, _)| name).collect();
        for profile in &self.profiles().all {
            if !is_built_in(&profile.name) {
                names.insert(&profile.name);
            }
        }

        let mut names = Vec::from_iter(names);
        names.sort_by_cached_key(|name| key(name));
        names
    }

    /// What defines a name: `built in`, or a file.
    pub(crate) fn source(&self, name: &str) -> Option<String> {
        if is_built_in(name) {
            Some(BUILT_IN.to_owned())
        } else if !self.needs_profile(name) {
            Some("/etc/services".to_owned())
        } else {
            self.candidates(name).first().map(|profile| profile.file.display().to_string())
        }
    }

    /// The files and folders whose profiles are unknown, each with the cause.
    pub(crate) fn unread(&self) -> &[String] {
        &self.profiles().unread
    }

    fn profiles(&self) -> &Profiles {
        self.profiles.get_or_init(|| {
            let mut profiles = Profiles::default();
            ufw::read(&self.root, &mut profiles);
            firewalld::read(&self.root, &mut profiles);

            // A name of cluster software is a profile with the built-in ports, unless the machine has a profile with that name.
            // A rules file always gets the built-in ports.
            for (name, _) in CLUSTER_SOFTWARE {
                if self.is_for_rules_file {
                    profiles.all.retain(|profile| key(&profile.name) != name);
                }
                if profiles.named(name).is_empty() {
                    let ports = Ok(Ports::of_software(name).unwrap_or_default());
                    profiles.all.push(Profile {
                        name: name.to_owned(),
                        file: BUILT_IN.into(),
                        ports,
                        left_out: Vec::new(),
                    });
                }
            }
            profiles
        })
    }

    /// The profiles with this name. Those with exactly this spelling win.
    fn candidates(&self, name: &str) -> Vec<&Profile> {
        let mut found = self.profiles().named(name);
        if found.iter().any(|profile| profile.name == name) {
            found.retain(|profile| profile.name == name);
        }
        found
    }

    /// Finds the profile with this name, and its ports. Profiles with the same name must agree. `why` is the error if there is no such
    /// profile.
    fn profile(&self, name: &str, why: Message) -> Result<(&Profile, &[Ports]), Message> {
        let candidates = self.candidates(name);
        let Some((first, others)) = candidates.split_first() else { return Err(self.unknown(name, why)) };

        let ports = first.usable_ports()?;
        for other in others {
            let other_ports = other.usable_ports()?;
            let has_same_ports =
                missing(ports, other_ports).is_empty() && missing(other_ports, ports).is_empty();
            if !has_same_ports {
                return Err(format!(
                    "{name:?} stands for {} in {}, and for {} in {}; write the ports that you mean",
                    list(ports),
                    first.file.display(),
                    list(other_ports),
                    other.file.display()
                )
                .into());
            }
        }

        if self.is_for_rules_file && Ports::of_software(name).is_none() {
            return Err(format!(
                "{name:?} is a profile of this machine, but a file must mean the same on every host; write its ports: {}",
                list(ports)
            )
            .into());
        }
        Ok((first, ports))
    }

    /// Improves the error `why` about an item that is no port and no name.
    fn unknown(&self, name: &str, why: Message) -> Message {
        if let Some((profile, _)) = name.split_once('/')
            && self.needs_profile(profile)
            && !self.candidates(profile).is_empty()
        {
            return format!("{name}: a profile has its own protocols, so write only {}", quoted(profile))
                .into();
        }

        let key = key(name);
        let advice = if let Some(ports) = usual_ports(name) {
            format!(
                "{name:?} is no profile of this machine; it usually stands for {ports}, so write these ports"
            )
            .into()
        } else if key == nfs::MOUNTD {
            format!("{name:?} is no known service. {}", nfs::FIXED_PORTS).into()
        } else if let Some(similar) = closest(name, self.names())
            && !is_built_in(similar)
            && Ports::of_software(similar).is_none()
            && !self.is_for_rules_file
        {
            format!("{name:?} is no port and no known service; did you mean {}?", quoted(similar)).into()
        } else {
            why
        };

        self.unread().iter().fold(advice, |text, unread| text.then("\nNote: ").then(unread))
    }

    /// A note if a profile or `/etc/services` gives the name of some cluster software fewer ports than the built-in name has. `command` has
    /// all ports of the command.
    fn note_on_software(&self, name: &str, command: &[Ports]) -> Option<String> {
        let more = missing(command, &Ports::of_software(name)?);
        if more.is_empty() {
            return None;
        }

        let source = self.source(name)?;
        Some(format!(
            "{name} has its ports from {source}, but the built-in name also has {}; add these ports if you need them",
            list(&more)
        ))
    }

    /// Notes on a name from the built-in list or `/etc/services` that a profile defines differently. `ports` are those of the name, and
    /// `command` has all ports of the command.
    fn notes_on_fixed_name(&self, name: &str, ports: Ports, command: &[Ports]) -> Vec<String> {
        let is_bare_name = name.starts_with(char::is_alphabetic) && !name.contains('/');
        if self.is_for_rules_file || !is_bare_name {
            return Vec::new();
        }

        let mut notes = Vec::new();
        for profile in
            self.profiles().named(name).into_iter().filter(|profile| profile.file != Path::new(BUILT_IN))
        {
            let of_profile = profile.usable_ports().unwrap_or_default();
            if let Some(narrower) = with_one_protocol(ports, of_profile) {
                notes.push(format!(
                    "{name} stands for {ports} with TCP and UDP, but its profile in {} has only {narrower}; write that if you need no more",
                    profile.file.display()
                ));
            }

            let more = missing(command, of_profile);
            if !more.is_empty() {
                notes.push(format!(
                    "{name} stands only for {ports}, but its profile in {} also has {}; add these ports if you need them",
                    profile.file.display(),
                    list(&more)
                ));
            }
        }

        // NFS 4 needs only the built-in port, so its users get no note unless a profile suggests NFS 3.
        if key(name) == nfs::MOUNTD || (key(name) == "nfs" && !notes.is_empty()) {
            notes.push(nfs::FIXED_PORTS.to_owned());
        }
        notes
    }
}

impl Resolved {
    fn add(&mut self, ports: &[Ports]) {
        for ports in ports {
            if !self.ports.contains(ports) {
                self.ports.push(*ports);
            }
        }
    }

    fn add_profile(&mut self, profile: &Profile, ports: &[Ports], unread: &[String]) {
        for ports in ports {
            self.comments.entry(ports.to_string()).or_insert_with(|| comment_text(&profile.name));
        }

        let mut notes = Vec::from_iter(
            profile.left_out.iter().map(|part| format!("{} is used without {part}", quoted(&profile.name))),
        );
        if [nfs::MOUNTD, "nfs3"].contains(&key(&profile.name).as_str()) {
            notes.push(nfs::FIXED_PORTS.to_owned());
        }
        // A folder that cannot be read may have another version of the profile.
        notes.extend_from_slice(unread);

        notes.retain(|note| !self.notes.contains(note));
        self.notes.extend(notes);
    }
}

fn usual_ports(profile: &str) -> Option<&'static str> {
    let key = key(profile);
    USUAL_PROFILES.iter().find(|(_, names)| names.contains(&key.as_str())).map(|(ports, _)| *ports)
}

fn is_built_in(name: &str) -> bool {
    protocol_number(name).is_some() || services().any(|(known, _)| known.eq_ignore_ascii_case(name))
}

/// If a name stands for both TCP and UDP: the same ports with the only protocol that its profile has for them.
fn with_one_protocol(of_name: Ports, of_profile: &[Ports]) -> Option<Ports> {
    let Ports::Range { first, last, protocol: None } = of_name else { return None };
    let mut halves = [ProtocolName::Tcp, ProtocolName::Udp]
        .map(|name| Ports::Range { first, last, protocol: Some(name) })
        .into_iter();

    halves.find(|half| half.is_within(of_profile) && !of_name.is_within(of_profile))
}

/// Those of the `wanted` ports that `present` lacks.
fn missing(present: &[Ports], wanted: &[Ports]) -> Vec<Ports> {
    wanted.iter().copied().filter(|ports| !ports.is_within(present)).collect()
}

/// Ports as one argument of `allow`.
pub(crate) fn list(ports: &[Ports]) -> String {
    // In `53,80/tcp`, the protocol would also count for 53, so the ports without one come last.
    let mut texts = Vec::from_iter(ports.iter().map(Ports::to_string));
    texts.compact_sort_by_key(|text| !text.contains('/'));
    texts.join(",")
}
