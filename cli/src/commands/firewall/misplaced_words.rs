//! Explains an argument of `allow` or `deny` that is no port, because it is a host, an address, or a part of a name with a blank.

use appliance_planner::text::quoted_words;
use appliance_resources::{Message, parse_net};

use crate::environment::Environment;
use crate::fleet;
use crate::services::Services;

/// Improves the error `why` about the arguments `ports`. Scripts keep the released text.
pub(super) async fn explain(
    env: &mut Environment,
    services: &Services,
    ports: &[String],
    why: Message,
) -> Message {
    let Some((cause, wrong, right)) = correction(env, services, ports).await else { return why };

    // The first word is the program, which can have any path and name.
    let mut words = Vec::from_iter(env.words.iter().skip(1).skip_while(|word| *word == "ctl").cloned());
    let Some(position) = words.windows(wrong.len()).position(|typed| typed == wrong) else { return why };
    words.splice(position..position + wrong.len(), right);

    Message::default().either(why.to_string(), format!("{cause}: `appliance {}`", quoted_words(&words)))
}

/// The cause, the arguments that are wrong, and the words that belong in their place.
async fn correction<'a>(
    env: &mut Environment,
    services: &Services,
    ports: &'a [String],
) -> Option<(String, &'a [String], Vec<String>)> {
    let mut runs = (2..=ports.len()).rev().flat_map(|length| ports.windows(length));
    if let Some((run, name)) =
        runs.find_map(|run| Some((run, services.profile_or_its_ports(&run.join(" "))?)))
    {
        return Some((format!("{:?} is one name, so write", run.join(" ")), run, vec![name]));
    }

    let wrong = ports.chunks(1).skip(1).find(|word| services.resolve(word).is_err())?;
    let word = &wrong[0];
    let with_flag = |flag: &str| vec![flag.to_owned(), word.clone()];
    if parse_net(word).is_some() {
        return Some((format!("{word} is no port. If it is the client"), wrong, with_flag("--from")));
    }

    let is_host = word.contains('=')
        || fleet::hosts(&env.client().ok()?).await.ok()?.contains_key(&word.to_lowercase());
    is_host.then(|| (format!("{word} is no port. If it is the server"), wrong, with_flag("--to")))
}
