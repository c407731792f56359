//! `trace`: whether a client can connect to a server, and which rule decides. The node answers from its copy of the policy, or
//! with `--live` from real packets.

use std::net::IpAddr;

use appliance_analysis::tracer::{Question, Remark};
use appliance_planner::ports::Ports;
use appliance_protocol::OpenEnum;
use appliance_protocol::enforcement::LagCause;
use appliance_protocol::queries::trace::received::{LiveTraceStatus, TraceStatus};
use appliance_protocol::queries::trace::{TraceFlags, TraceRequest};
use appliance_protocol::request::Request;
use appliance_resources::Message;
use appliance_resources::packet::live_trace::DURATION_MAX;
use appliance_resources::rule::verdict::Verdict;
use appliance_resources::services::protocol_number;
use serde_json::json;

use crate::args::{Trace, TraceFormat};
use crate::client::Client;
use crate::commands::past;
use crate::console::printout::OutputFormat;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::facts::trace::not_enforced;
use crate::output::{live_trace, trace};
use crate::response::decode;
use crate::services::Services;
use crate::views::page::Page;
use crate::views::trace::{self as view, Asked};
use crate::write::writer::check_offline;
use crate::{fleet, manifest};

/// Upper limit for the pairs of hosts that labels stand for.
const PAIRS_MAX: usize = 32;

pub(crate) async fn run(args: &Trace, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let (from, to) = ends(args)?;
    let request = request(args, env)?;
    let mut client = env.client()?;

    let pairs = pairs(&client, &from, &with_port_number(&to, &Services::of_this_machine())?).await?;
    if args.live && pairs.len() > 1 {
        return Err("--live follows one client and one server; write their names instead of a label".into());
    }
    if args.live {
        client.extend_timeout(DURATION_MAX);
        env.console.err("Waiting for new connections. Connect now.\n");
    }

    let has_labels = from.contains('=') || to.contains('=');
    let format = if env.console.is_json() { OutputFormat::Json } else { args.output.into() };
    let mut verdicts = Vec::new();
    let mut results = Vec::new();
    for (from, to) in &pairs {
        let request = TraceRequest { from: from.clone(), to: to.clone(), ..request.clone() };
        let answer =
            client.query(&request.with_json_response()).await.map_err(|error| explain(args, error))?;

        // The wide form does not name its ends, so only this line tells the pairs apart.
        if has_labels && format.is_wide() {
            env.console.out(&format!("From {from} to {to}:\n"));
        }
        verdicts.push(if args.live {
            print_live(env, format, decode(&answer)?)
        } else {
            let question = Question::new(from, to).ok();
            let service = question.map(|question| (question.message.protocol, question.message.port));
            print(env, format, decode(&answer)?, &Asked { from, to, service, each_rule: args.rules })
        });
        results.push(json!({"from": from, "to": to, "status": answer}));
    }

    // The form of the result must not depend on how many hosts have a label today.
    let data = if has_labels { json!(results) } else { results.pop().unwrap_or_default()["status"].take() };
    if format.is_data() {
        env.console.take_json_flag();
        env.console.print(format, || data, Page::new);
    }

    // Several pairs have a verdict as their exit status only if they all agree.
    verdicts.dedup();
    Ok(match &verdicts[..] {
        [Some(OpenEnum::Known(Verdict::Allow))] => ExitStatus::Success,
        [Some(OpenEnum::Known(Verdict::Deny))] => ExitStatus::Denied,
        _ => ExitStatus::Failure,
    })
}

/// The client and the server, from the flags or from the words. A last word can be the port.
fn ends(args: &Trace) -> Result<(String, String), CommandError> {
    let mut words = args.ends.iter().cloned();
    let from = args.from.clone().or_else(|| words.next());
    let to = args.to.clone().or_else(|| words.next());

    match (from, to, words.next()) {
        (Some(from), Some(to), None) => Ok((from, to)),
        (Some(from), Some(to), Some(port)) if words.len() == 0 => match to.parse() {
            Ok(IpAddr::V6(address)) => Ok((from, format!("[{address}]:{port}"))),
            _ => Ok((from, format!("{to}:{port}"))),
        },
        _ => Err(with_example("trace takes one client, and one server with its port")),
    }
}

/// Replaces the name of a service by its port, because the node does not have the names of this machine.
pub(crate) fn with_port_number(to: &str, services: &Services) -> Result<String, CommandError> {
    let is_address = to.split('/').next().is_some_and(|server| server.parse::<IpAddr>().is_ok());
    let Some((server, service)) = to.rsplit_once(':') else { return Ok(to.to_owned()) };
    // The last group of an IPv6 address, as in `fd00::a` or `[fd00::a]`, looks like a name too.
    let names_service = !is_address && service.starts_with(char::is_alphabetic) && !service.contains(']');
    if !names_service {
        return Ok(to.to_owned());
    }

    let without_brackets = server.trim_matches(['[', ']']);
    if service == "ping" {
        return Ok(format!("{without_brackets}/{}", if server.contains(':') { "icmpv6" } else { "icmp" }));
    }
    if protocol_number(service).is_some() {
        return Ok(format!("{without_brackets}/{service}"));
    }

    let ports = Vec::from_iter(services.resolve(&[service.to_owned()])?.ports.iter().map(Ports::to_string));
    match &ports[..] {
        [port] if port.split('/').next().is_some_and(|number| number.parse::<u16>().is_ok()) => {
            Ok(format!("{server}:{port}"))
        }
        _ => Err(with_example(&format!("{service} stands for {}; trace one port", ports.join(" and ")))),
    }
}

fn with_example(problem: &str) -> CommandError {
    Message::from(problem).then(", as in: ").ctl("trace 10.0.0.9 db1:5432").into()
}

/// One pair for each host that a label stands for.
pub(crate) async fn pairs(
    client: &Client,
    from: &str,
    to: &str,
) -> Result<Vec<(String, String)>, CommandError> {
    let mut ends = Vec::new();
    for end in [from, to] {
        let Some(equals) = end.rfind('=') else {
            ends.push(vec![end.to_owned()]);
            continue;
        };

        // Split `role=db:5432` into the labels and the port.
        let labels_end = end[equals..].find([':', '/']).map_or(end.len(), |length| equals + length);
        let (labels, port) = end.split_at(labels_end);
        let hosts = fleet::resolve(client, &[labels.to_owned()]).await?;
        ends.push(hosts.iter().map(|host| format!("{host}{port}")).collect());
    }

    let count = ends[0].len().saturating_mul(ends[1].len());
    if count > PAIRS_MAX {
        return Err(format!("these labels stand for {count} pairs of hosts, and the limit is {PAIRS_MAX}; name one host instead").into());
    }
    Ok(ends[0].iter().flat_map(|from| ends[1].iter().map(move |to| (from.clone(), to.clone()))).collect())
}

/// Prints one answer, and returns its verdict. JSON and YAML have all answers in one document, which the caller prints.
fn print(
    env: &mut Environment,
    format: OutputFormat,
    mut status: TraceStatus,
    asked: &Asked<'_>,
) -> Option<OpenEnum<Verdict>> {
    if format == OutputFormat::Table {
        env.console.show(view::render(env.console.screen(), &status, asked));
        return status.answer.verdict;
    }

    if format.is_wide() {
        env.console.out(&trace::render(&status));
    }
    // A script often traces just after its change, or at a node that only serves as a test, so these hosts get no warning.
    status
        .lagging
        .retain(|host| !matches!(host.cause, LagCause::Behind | LagCause::Unknown | LagCause::Disabled));
    not_enforced(&status.lagging).into_iter().for_each(|warning| env.console.warn(warning));
    warn_of_obstacles(env, &status.answer.remarks);
    status.answer.verdict
}

/// The same for `--live`.
fn print_live(
    env: &mut Environment,
    format: OutputFormat,
    status: LiveTraceStatus,
) -> Option<OpenEnum<Verdict>> {
    if format == OutputFormat::Table {
        env.console.show(view::render_live(env.console.screen(), &status));
    } else if format.is_wide() {
        env.console.out(&live_trace::render(&status));
        warn_of_obstacles(env, &status.remarks);
    }
    status.verdict
}

/// Warns of other reasons why the connection can fail, because the verdict describes only our rules.
fn warn_of_obstacles(env: &mut Environment, remarks: &[Remark]) {
    for remark in remarks.iter().filter(|remark| remark.kind.is_obstacle()) {
        env.console.warn(&remark.text);
    }
}

/// Builds the request from the flags. The caller fills in the client and the server.
fn request(args: &Trace, env: &mut Environment) -> Result<TraceRequest, CommandError> {
    // The view needs the command of each rule.
    let is_view = args.output == TraceFormat::Text && !args.live;

    let mut request = TraceRequest {
        interface: args.interface.clone(),
        out_interface: args.out_interface.clone(),
        via: args.via.clone(),
        dnat: args.dnat,
        live: args.live,
        duration: args.duration.clone(),
        trial: args.trial,
        rules: args.rules || is_view,
        flags: TraceFlags { lagging: true },
        ..TraceRequest::default()
    };
    if let Some(at) = &args.at {
        match at.parse() {
            Ok(revision) => request.revision = Some(revision),
            Err(_) => request.time = Some(past::parse_time(at, env.now)?),
        }
    }
    if args.input.filename.is_some() {
        let manifests = manifest::read(&args.input, env)?.unwrap_or_default();
        for manifest in &manifests {
            check_offline(manifest).map_err(|why| manifest.origin.lines(&why))?;
        }
        request.objects = manifests.into_iter().map(|manifest| manifest.object).collect();
    }
    Ok(request)
}

/// Rewords an error about a field of the request, so that it names the option or the argument that the user has typed.
fn explain(args: &Trace, error: ClientError) -> CommandError {
    let ClientError::Api(refusal) = &error else { return error.into() };
    let Some(field) = refusal.field.strip_prefix("spec.") else { return error.into() };

    let subject = match field {
        "from" if args.from.is_none() => "the client".to_owned(),
        "to" if args.to.is_none() => "the server".to_owned(),
        "outInterface" => "--out-interface".to_owned(),
        flag => format!("--{flag}"),
    };
    CommandError::from(refusal.why()).context(format!("{subject}: "))
}

#[test]
fn server_can_have_the_name_of_a_service() {
    for (typed, meant) in [
        ("db1:postgresql", "db1:5432/tcp"),
        ("role=db:ssh", "role=db:22/tcp"),
        ("[fd00::a]:https/tcp", "[fd00::a]:443/tcp"),
        ("db1:ping", "db1/icmp"),
        ("[fd00::a]:ping", "fd00::a/icmpv6"),
        ("db1:vrrp", "db1/vrrp"),
        ("fd00::a/icmpv6:128", "fd00::a/icmpv6:128"),
        ("fd00::a/vrrp", "fd00::a/vrrp"),
        ("hep/db1-eth0:5432", "hep/db1-eth0:5432"),
    ] {
        assert_eq!(with_port_number(typed, &Services::of_rules_file()).unwrap(), meant);
    }
    assert!(with_port_number("db1:no-such-service", &Services::of_rules_file()).is_err());
}
