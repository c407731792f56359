//! Reads the certificate of a server with `openssl`.

use crate::ctl::run;
use crate::netns::Host;

/// The certificate that the server on this port uses.
pub fn server_certificate(host: &Host, port: u16) -> String {
    let mut command = host.namespace.command("openssl");
    command.args(["s_client", "-connect", &format!("127.0.0.1:{port}"), "-servername", "appliance"]);
    let printed = run(&mut command, "").out;
    let end = "-----END CERTIFICATE-----";
    let begin = printed.find("-----BEGIN CERTIFICATE-----").unwrap_or(printed.len());
    let stop = printed.find(end).map_or(printed.len(), |at| at + end.len());
    printed[begin..stop.max(begin)].to_owned()
}
