//! The API over TLS, for a client without credentials.

use appliance_tests::ctl::run;
use appliance_tests::testbed::Testbed;

#[test]
fn unauthenticated_clients_can_only_read_health_checks() {
    let testbed = Testbed::new();
    testbed.node.wait_enforced();

    let curl = |path: &str, more: &[&str]| {
        let url = format!("https://127.0.0.1:6443{path}");
        let mut command = testbed.h1.namespace.command("curl");
        command.args(["-sS", "-k", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}"]).args(more).arg(url);
        let printed = run(&mut command, "");
        printed.out + &printed.err
    };
    for open in ["/healthz", "/livez", "/readyz"] {
        assert_eq!(curl(open, &[]), "200", "{open}");
    }
    let endpoints = "/apis/projectcalico.org/v3/hostendpoints";
    for closed in [endpoints, "/apis", "/api", "/metrics", "/apis/projectcalico.org/v3", "/nothing"] {
        assert_eq!(curl(closed, &[]), "401", "{closed}");
        assert_eq!(
            curl(closed, &["-H", "Authorization: Bearer guess"]),
            "401",
            "{closed} with an invalid token"
        );
    }
    assert_eq!(curl(endpoints, &["-X", "POST", "-d", "{}"]), "401");
    assert_eq!(curl(endpoints, &["-X", "DELETE"]), "401");
}
