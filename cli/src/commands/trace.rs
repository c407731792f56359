//! `trace`: whether a client can connect to a server, and which rule decides. The node answers from its copy of the policy, or
//! with `--live` from real packets.

use appliance_resources::packet::live_trace::DURATION_MAX;
use appliance_resources::yaml;
use serde_json::{Value, json};
use time::format_description::well_known::Rfc3339;

use crate::args::{Trace, TraceFormat};
use crate::commands::past;
use crate::commands::writer::check_offline;
use crate::environment::Environment;
use crate::error::ClientError;
use crate::exit::{CommandError, ExitStatus};
use crate::manifest;
use crate::output::{json as json_text, live_trace, trace};

const PATH: &str = "/apis/appliance/v1/traces";

pub(super) async fn run(args: &Trace, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let request = json!({"kind": "Trace", "apiVersion": "appliance/v1", "spec": spec(args, env)?});
    let mut client = env.client()?;
    if args.live {
        client.extend_timeout(DURATION_MAX);
        env.console.err("Waiting for new connections. Connect now.\n");
    }
    let answer = client.create(PATH, &request).await.map_err(|error| explain(&error))?;
    let status = &answer["status"];
    env.console.out(&match args.output {
        TraceFormat::Text if args.live => live_trace::render(status)?,
        TraceFormat::Text => trace::render(status)?,
        TraceFormat::Json => json_text::render(status),
        TraceFormat::Yaml => yaml::write(status),
    });
    match status["verdict"].as_str() {
        Some("Allow") => Ok(ExitStatus::Success),
        Some("Deny") => Ok(ExitStatus::Denied),
        _ => Ok(ExitStatus::Failure),
    }
}

fn spec(args: &Trace, env: &mut Environment) -> Result<Value, CommandError> {
    let mut spec = json!({"from": args.from, "to": args.to, "interface": args.interface,
        "outInterface": args.out_interface, "via": args.via, "dnat": args.dnat});
    if args.live {
        spec["live"] = true.into();
        spec["for"] = json!(args.duration);
    }
    if let Some(at) = &args.at {
        match at.parse::<u64>() {
            Ok(revision) => spec["revision"] = revision.into(),
            Err(_) => {
                spec["time"] = past::parse_time(at, env.now)?.format(&Rfc3339).unwrap_or_default().into()
            }
        }
    }
    if args.rules {
        spec["rules"] = true.into();
    }
    if args.trial {
        spec["trial"] = true.into();
    }
    if args.input.filename.is_some() {
        let manifests = manifest::read(&args.input, env)?.unwrap_or_default();
        for manifest in &manifests {
            check_offline(manifest).map_err(|why| manifest.origin.lines(&why))?;
        }
        spec["objects"] = manifests.into_iter().map(|manifest| manifest.object).collect();
    }
    Ok(spec)
}

/// The node names a field of the request. Here, it is an option.
fn explain(error: &ClientError) -> String {
    let text = error.to_string().replace("outInterface", "out-interface");
    text.strip_prefix("spec.").map_or(text.clone(), |option| format!("--{option}"))
}
