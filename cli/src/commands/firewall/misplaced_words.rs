//! Explains an argument of `allow` or `deny` that is no port, because it is a host, an address, or a part of a name with a blank.

use appliance_planner::text::quoted_words;
use appliance_resources::{Message, parse_net};

use crate::environment::Environment;
use crate::services::Services;
use crate::{fleet, usage};

/// Improves the error `why` about the arguments `ports`. The result of `--json` keeps the released text.
pub(super) async fn explain(
    env: &mut Environment,
    services: &Services,
    ports: &[String],
    why: Message,
) -> Message {
    let better = match of_name(env, services, ports) {
        None => of_peer(env, services, ports).await,
        found => found,
    };

    match better {
        Some(text) => Message::default().either(why.to_string(), text),
        None => why,
    }
}

/// For `allow Nginx Full`.
fn of_name(env: &Environment, services: &Services, ports: &[String]) -> Option<String> {
    let mut runs = (2..=ports.len()).rev().flat_map(|length| ports.windows(length));
    let (run, name) = runs.find_map(|run| Some((run, services.profile_or_its_ports(&run.join(" "))?)))?;

    Some(format!("{:?} is one name, so write: {}", run.join(" "), corrected(env, run, &[&name])?))
}

/// For `allow 8080 db1`. With only `--to`, the port would open to everybody, so the form for a client comes first.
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
