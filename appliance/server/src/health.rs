//! `/healthz`, `/livez`, `/readyz` and `/metrics`.
//!
//! Probes need no authentication, so they name the failed check but not the reason. A node is live while raft runs,
//! and ready while it reaches a leader, so that it can serve writes.

use std::time::Duration;

use appliance_registry::error::ApiError;
use futures_util::FutureExt;
use http::StatusCode;

use crate::api::{Answer, Api};
use crate::call::Call;
use crate::metrics::members::MemberGauges;
use crate::metrics::to_prometheus_text;
use crate::request::Probe;
use crate::response::{accept, typed};

/// Time limit for the leader to confirm its leadership.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

struct Check {
    name: &'static str,
    holds: bool,
}

pub(crate) async fn probe(api: &Api, probe: Probe, call: &Call<'_>) -> Answer {
    let mut checks = vec![
        Check { name: "ping", holds: true },
        Check { name: "raft", holds: api.registry.raft().stopped().now_or_never().is_none() },
    ];
    if probe == Probe::Readyz {
        let index = tokio::time::timeout(READ_INDEX_TIMEOUT, api.registry.raft().read_index()).await;
        checks.push(Check { name: "leader", holds: matches!(index, Ok(Ok(_))) });
    }
    let options = ProbeOptions::read(call.query);
    checks.retain(|check| !options.excluded.iter().any(|name| name == check.name));
    let (code, text) = report(name(probe), &checks, options.verbose);
    Ok(typed(code, "text/plain; charset=utf-8", text.into_bytes()))
}

fn name(probe: Probe) -> &'static str {
    match probe {
        Probe::Healthz => "healthz",
        Probe::Livez => "livez",
        Probe::Readyz => "readyz",
    }
}

/// `?verbose` and `?exclude=`.
struct ProbeOptions {
    verbose: bool,
    excluded: Vec<String>,
}

impl ProbeOptions {
    fn read(query: &str) -> ProbeOptions {
        let mut options = ProbeOptions { verbose: false, excluded: Vec::new() };
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match name.as_ref() {
                "verbose" => options.verbose = true,
                "exclude" => options.excluded.push(value.into_owned()),
                _ => {}
            }
        }
        options
    }
}

/// `ok`, or one line for each check if a check failed or the client asked for `?verbose`.
fn report(probe: &str, checks: &[Check], verbose: bool) -> (StatusCode, String) {
    let healthy = checks.iter().all(|check| check.holds);
    if healthy && !verbose {
        return (StatusCode::OK, "ok".to_owned());
    }
    let line = |check: &Check| match check.holds {
        true => format!("[+]{} ok\n", check.name),
        false => format!("[-]{} failed: reason withheld\n", check.name),
    };
    let lines: String = checks.iter().map(line).collect();
    match healthy {
        true => (StatusCode::OK, format!("{lines}{probe} check passed\n")),
        false => (StatusCode::INTERNAL_SERVER_ERROR, format!("{lines}{probe} check failed\n")),
    }
}

/// The metrics of this node.
pub(crate) async fn metrics(api: &Api, call: &Call<'_>) -> Answer {
    const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";
    let text = api.options.metrics.encode(MemberGauges::read(api.cluster(), &api.registry).await?).map_err(
        |error| {
            ApiError::from(appliance_resources::Status::internal(format!(
                "cannot encode the metrics: {error}"
            )))
        },
    )?;
    Ok(match accept::prefers_prometheus_text(call.accept()) {
        true => typed(StatusCode::OK, PROMETHEUS_TEXT, to_prometheus_text(&text).into_bytes()),
        false => typed(StatusCode::OK, OPEN_METRICS, text.into_bytes()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::Harness;
    use crate::stopped_clock::StoppedClock;

    #[test]
    fn healthy_report_is_ok() {
        let checks = [Check { name: "ping", holds: true }];
        assert_eq!(report("livez", &checks, false), (StatusCode::OK, "ok".to_owned()));
        assert_eq!(
            report("livez", &checks, true),
            (StatusCode::OK, "[+]ping ok\nlivez check passed\n".to_owned())
        );
    }

    #[test]
    fn failed_check_is_named() {
        let checks = [Check { name: "ping", holds: true }, Check { name: "leader", holds: false }];
        let (code, text) = report("readyz", &checks, false);
        assert_eq!(code, StatusCode::INTERNAL_SERVER_ERROR);
        assert_eq!(text, "[+]ping ok\n[-]leader failed: reason withheld\nreadyz check failed\n");
    }

    #[tokio::test]
    async fn only_probes_need_no_authentication() {
        let api = Harness::start().await;
        let _clock = StoppedClock::new();
        let anonymous = api.anonymous();
        for path in ["/healthz", "/livez", "/readyz"] {
            let reply = anonymous.get(path).await;
            assert_eq!((reply.code, reply.body.as_ref()), (200, &b"ok"[..]), "{path}");
        }
        assert_eq!(anonymous.get("/livez").await.headers.get("appliance-node"), None);
        assert_eq!(api.get("/livez").await.headers["appliance-node"], "n1");
        assert_eq!(api.get("/livez").await.headers["appliance-version"], env!("CARGO_PKG_VERSION"));
        let verbose = anonymous.get("/readyz?verbose&exclude=raft").await;
        assert_eq!(verbose.body.as_ref(), b"[+]ping ok\n[+]leader ok\nreadyz check passed\n");
        for path in ["/metrics", "/version", "/apis", "/nowhere", "hostendpoints", "tiers/default"] {
            assert_eq!(anonymous.get(path).await.summary(), "401 Unauthorized: Unauthorized", "{path}");
        }
    }

    #[tokio::test]
    async fn metrics_count_requests() {
        let api = Harness::start().await;
        api.get("tiers").await;
        let metrics = api.get("/metrics").await;
        let text = String::from_utf8_lossy(&metrics.body).into_owned();
        assert!(text.contains(r#"api_requests_total{verb="list",resource="tiers",code="200"} 1"#), "{text}");
    }

    #[tokio::test]
    async fn stopped_member_is_neither_live_nor_ready() {
        let api = Harness::start().await;
        api.raft.stop().await;
        assert_eq!(api.get("/livez").await.code, 500);
        assert_eq!(api.get("/readyz").await.code, 500);
        let list = api.get("tiers").await;
        assert_eq!((list.code, list.headers["retry-after"].as_bytes()), (503, &b"1"[..]));
        assert_eq!(api.get("tiers?resourceVersion=0").await.code, 200, "local reads still work");
    }
}
