//! Suggests a corrected command line if `allow` or `deny` gets a word that is no port where it expects one. The word can be a host or an
//! address (`allow 8080 db1`), or half of a name with a blank (`allow Nginx Full`).

use appliance_planner::text::quoted_words;
use appliance_resources::{Message, parse_net};

use crate::environment::Environment;
use crate::services::Services;
use crate::usage::blanks::Correction;
use crate::{fleet, usage};

/// Improves the error `why` about the arguments `ports`.
pub(super) async fn explain(
    env: &mut Environment,
    services: &Services,
    ports: &[String],
    why: Message,
) -> Message {
    let better = match of_name(env, services, ports).or_else(|| of_several_ports(env, services, ports)) {
        None => of_peer(env, services, ports).await,
        found => found,
    };

    better.map_or(why, Message::from)
}

/// Warns if a word counts as a port although it is also the name of a host, like `mysql` in `deny 80 --except web1 mysql`. Such a command
/// is valid, so it causes no error.
pub(super) async fn warn_of_hosts_as_ports(env: &mut Environment, services: &Services) {
    let words = usage::words_after_ctl(&env.words);
    let is_port = |word: &str| services.resolve(&[word.to_owned()]).is_ok();
    let is_first_port =
        |word: &str| words.iter().find(|first| is_port(first)).is_some_and(|first| first == word);

    // Ask the node only if a word after the first port could be the value of a flag. A line that needs a correction anyway gets it with
    // its error.
    let has_ambiguous_word = Correction::with(&words, services, &is_first_port).is_some();
    if !has_ambiguous_word || Correction::of(&words, services).is_some() {
        return;
    }

    let Ok(client) = env.client() else { return };
    let Ok(hosts) = fleet::hosts(&client).await else { return };
    let is_only_port = |word: &str| is_port(word) && !hosts.contains_key(word);
    if let Some(correction) = Correction::with(&words, services, &is_only_port) {
        let (host, _) = &correction.strays[0];
        env.console.warn(format!(
            "{host} counts as a port here, and not as the host. {}",
            correction.text("appliance ")
        ));
    }
}

/// The correction for a name that lacks its quotes, as in `allow Nginx Full`.
fn of_name(env: &Environment, services: &Services, ports: &[String]) -> Option<String> {
    // Try each run of neighbouring words as one name, the longest first.
    let mut runs = (2..=ports.len()).rev().flat_map(|length| ports.windows(length));
    let (run, name) = runs.find_map(|run| Some((run, services.profile_or_its_ports(&run.join(" "))?)))?;

    Some(format!("{:?} is one name, so write: {}", run.join(" "), corrected(env, run, &[&name])?))
}

/// The correction for ports that are separated by blanks in one argument, as in `allow '80 443'`.
fn of_several_ports(env: &Environment, services: &Services, ports: &[String]) -> Option<String> {
    let wrong = ports.chunks(1).find(|word| services.resolve(word).is_err())?;
    let joined = Vec::from_iter(wrong[0].split_whitespace()).join(",");
    services.resolve(std::slice::from_ref(&joined)).ok()?;

    Some(format!("several ports need commas, so write: {}", corrected(env, wrong, &[&joined])?))
}

/// The correction for a host or an address without its flag, as in `allow 8080 db1`. It suggests `--from` first, because with only `--to`
/// the port would open to everybody.
async fn of_peer(env: &mut Environment, services: &Services, ports: &[String]) -> Option<String> {
    let wrong = ports.chunks(1).skip(1).find(|word| services.resolve(word).is_err())?;
    let word = &wrong[0];
    let as_client =
        format!("{word} is no port. If it is the client: {}", corrected(env, wrong, &["--from", word])?);
    if parse_net(word).is_some() {
        return Some(as_client);
    }

    let is_host = word.contains('=')
        || fleet::hosts(&env.client().ok()?).await.ok()?.contains_key(&word.to_lowercase());
    let as_server = corrected(env, wrong, &["--to", word])?;
    is_host.then(|| format!("{as_client}. If it is the server: {as_server}"))
}

/// The user's command line in backticks, with other words in the place of the `wrong` ones.
fn corrected(env: &Environment, wrong: &[String], right: &[&str]) -> Option<String> {
    let mut words = usage::words_after_ctl(&env.words);

    let position = words.windows(wrong.len()).position(|typed| typed == wrong)?;
    words.splice(position..position + wrong.len(), right.iter().map(ToString::to_string));
    Some(format!("`appliance {}`", quoted_words(&words)))
}
