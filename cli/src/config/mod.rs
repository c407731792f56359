//! Chooses the connection to the API: from flags, then environment variables, then calicoctl's connection file, then
//! the default socket, or `KUBECONFIG` on a host without a node.
//!
//! `kubeconfig` and `calicoctl_cfg` read the two file formats. The caller passes in the function that reads files, so
//! nothing here uses the disk or the environment.

mod calicoctl_cfg;
mod kubeconfig;

use std::io;
use std::path::{Path, PathBuf};

use appliance_resources::text;

use crate::args::ConnectionFlags;

/// The default socket of a node.
pub(crate) const DEFAULT_SOCKET: &str = "/run/appliance/appliance.sock";
/// The default data directory of a node.
const DEFAULT_DATA_DIR: &str = "/var/lib/appliance";
/// The default port of the API.
pub(crate) const DEFAULT_PORT: u16 = 6443;
/// The default connection file of calicoctl.
const DEFAULT_CONFIG: &str = "/etc/calico/calicoctl.cfg";

/// The address and the credentials for all requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Connection {
    /// The Unix socket of the local node, which authenticates the user by uid.
    Socket(PathBuf),
    /// One or more servers of a cluster.
    Tls(Remote),
}

/// A cluster reached over TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Remote {
    pub(crate) endpoints: Vec<Endpoint>,
    /// PEM of the CA that signed the server certificates.
    pub(crate) ca: Vec<u8>,
    /// The name to expect in the server certificate, if it is not the host of the address.
    pub(crate) server_name: Option<String>,
    pub(crate) credentials: Credentials,
}

/// One `https://host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// Without the brackets of an IPv6 address.
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// The credentials of the client.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Credentials {
    #[default]
    None,
    Token(String),
    /// PEM of the certificate chain and of the private key.
    Certificate {
        chain: Vec<u8>,
        key: Vec<u8>,
    },
}

/// Prints no secrets.
impl std::fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Credentials::None => "None",
            Credentials::Token(_) => "Token",
            Credentials::Certificate { .. } => "Certificate",
        })
    }
}

/// The environment variables that name a node: `APPLIANCE_SOCKET`, `APPLIANCE_KUBECONFIG`, `APPLIANCE_SERVER`.
///
/// They are not read by clap, because a flag overrides all three, not only its own variable.
#[derive(Clone, Debug, Default)]
pub(crate) struct EnvironmentVariables {
    pub(crate) socket: Option<String>,
    pub(crate) kubeconfig: Option<String>,
    pub(crate) server: Option<String>,
    /// `KUBECONFIG`: paths with colons between them.
    pub(crate) kubectl: Option<String>,
}

/// The chosen connection, and warnings about the files it comes from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Resolved {
    pub(crate) connection: Connection,
    pub(crate) warnings: Vec<String>,
}

/// Reads a file. Tests pass in files from memory.
pub(crate) type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// Chooses the connection.
pub(crate) fn resolve(
    flags: &ConnectionFlags,
    environment: &EnvironmentVariables,
    read: ReadFile,
) -> Result<Resolved, String> {
    let file = calicoctl_file(flags.config.as_deref(), read)?;
    let warnings: Vec<String> = file.iter().filter_map(calicoctl_cfg::ConfigFile::warning).collect();
    let found = |connection| Ok(Resolved { connection, warnings });

    let has_remote_flag = flags.server.is_some() || flags.kubeconfig.is_some();
    if flags.socket.is_some() && has_remote_flag {
        return Err("--socket cannot be combined with --kubeconfig or --server".into());
    }
    if let Some(socket) = &flags.socket {
        return found(Connection::Socket(socket.clone()));
    }
    let environment_kubeconfig = environment.kubeconfig.as_ref().map(PathBuf::from);
    // Read only when it is needed: an unusable default file must not affect a connection that is chosen elsewhere.
    let file_remote = || file.as_ref().map_or(Ok(None), |file| file.remote(read));
    if has_remote_flag {
        let kubeconfig = flags.kubeconfig.clone().or(environment_kubeconfig);
        return found(remote_connection(flags.server.as_deref(), kubeconfig.as_deref(), file_remote, read)?);
    }

    // `--config` is a flag too, so a server in that file has precedence over environment variables.
    if flags.config.is_some()
        && let Some(remote) = file_remote()?
    {
        return found(Connection::Tls(remote));
    }

    let has_remote_variable = environment.server.is_some() || environment_kubeconfig.is_some();
    if environment.socket.is_some() && has_remote_variable {
        return Err("APPLIANCE_SOCKET cannot be combined with APPLIANCE_KUBECONFIG or APPLIANCE_SERVER; unset one, or use a flag".into());
    }
    if let Some(socket) = &environment.socket {
        return found(Connection::Socket(PathBuf::from(socket)));
    }
    if has_remote_variable {
        let server = environment.server.as_deref();
        return found(remote_connection(server, environment_kubeconfig.as_deref(), file_remote, read)?);
    }
    if let Some(remote) = file_remote()? {
        return found(Connection::Tls(remote));
    }

    // `KUBECONFIG` counts only on a host without a node. A stopped node has no socket, so the data directory is checked too: otherwise
    // `ctl` could connect to a Kubernetes cluster on the same host.
    let exists = |path: &&str| match read(Path::new(path)) {
        Ok(_) => true,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    };
    let has_node = || [DEFAULT_SOCKET, DEFAULT_DATA_DIR].iter().any(exists);
    if let Some(paths) = &environment.kubectl
        && !has_node()
        && let Some(path) = paths.split(':').find(exists)
    {
        let remote =
            kubeconfig::read(Path::new(path), read).map_err(|error| format!("KUBECONFIG: {error}"))?;
        return found(Connection::Tls(remote));
    }
    found(Connection::Socket(PathBuf::from(DEFAULT_SOCKET)))
}

/// Builds a TLS connection. The addresses come from `server`, or else from the kubeconfig. The CA and the credentials come from the
/// kubeconfig, or else from calicoctl's connection file.
fn remote_connection(
    server: Option<&str>,
    kubeconfig: Option<&Path>,
    file: impl FnOnce() -> Result<Option<Remote>, String>,
    read: ReadFile,
) -> Result<Connection, String> {
    let base = match kubeconfig {
        Some(path) => kubeconfig::read(path, read)?,
        None => file()?.ok_or("--server needs the CA of the cluster and credentials: add --kubeconfig PATH (a node writes one at its first start)")?,
    };
    match server {
        Some(server) => Ok(Connection::Tls(Remote { endpoints: endpoints(server)?, ..base })),
        None => Ok(Connection::Tls(base)),
    }
}

/// Reads the connection file. The default file may be missing, a file that `--config` names must exist.
fn calicoctl_file(
    explicit: Option<&Path>,
    read: ReadFile,
) -> Result<Option<calicoctl_cfg::ConfigFile>, String> {
    let path = explicit.unwrap_or(Path::new(DEFAULT_CONFIG));
    let text = match (read(path), explicit) {
        (Ok(text), _) => text,
        (Err(_), Some(_)) => return Err(format!("Error reading config file: {}", path.display())),
        (Err(_), None) => return Ok(None),
    };
    calicoctl_cfg::parse(path, &text).map(Some)
}

/// Parses a comma-separated list of `https://host[:port]`.
pub(crate) fn endpoints(list: &str) -> Result<Vec<Endpoint>, String> {
    list.split(',').map(|url| endpoint(url.trim())).collect()
}

fn endpoint(url: &str) -> Result<Endpoint, String> {
    let bad = |reason| format!("invalid server address '{url}': {reason}; an example is https://node1:6443");
    let uri: http::Uri = url.parse().map_err(|_| bad("it is not a URL"))?;
    match uri.scheme_str() {
        Some("https") => {}
        Some("http") => return Err(bad("http is not supported, because credentials need TLS")),
        _ => return Err(bad("it must start with https://")),
    }
    if !matches!(uri.path(), "" | "/") {
        return Err(bad("it must not have a path"));
    }
    let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']').to_string();
    if host.is_empty() {
        return Err(bad("it has no host"));
    }
    Ok(Endpoint { host, port: uri.port_u16().unwrap_or(DEFAULT_PORT) })
}

/// Reads a file, and names its path in the error.
fn read_file(path: &Path, read: ReadFile) -> Result<Vec<u8>, String> {
    read(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Reads a certificate, a key or a token, and converts it to UTF-8 from the encoding in which it was saved.
fn read_text_file(path: &Path, read: ReadFile) -> Result<Vec<u8>, String> {
    let text = text::decode_foreign(&read_file(path, read)?);
    text.map(String::into_bytes).map_err(|error| format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const KUBECONFIG: &str = r#"
apiVersion: v1
kind: Config
clusters: [{name: appliance, cluster: {server: "https://10.0.0.1:6443", certificate-authority-data: Q0E=, tls-server-name: appliance}}]
users: [{name: admin, user: {client-certificate-data: Q0VSVA==, client-key-data: S0VZ}}]
contexts: [{name: appliance, context: {cluster: appliance, user: admin, namespace: default}}]
current-context: appliance
"#;
    const ETCD_CFG: &str = "apiVersion: projectcalico.org/v3\nkind: CalicoAPIConfig\nmetadata:\nspec:\n  \
                            datastoreType: etcdv3\n  etcdEndpoints: https://a:2379\n";
    const OWN_CFG: &str = "apiVersion: projectcalico.org/v3\nkind: CalicoAPIConfig\nmetadata:\nspec:\n  \
                           apiEndpoints: https://a:6443,https://[fd00::1]\n  apiCACertFile: /ca\n  apiToken: secret\n";

    /// Compares the chosen connection, or the error, as text.
    fn check(flags: &[(&str, &str)], environment: &[(&str, &str)], files: &[(&str, &str)], expected: &str) {
        let files: BTreeMap<&str, &str> = files.iter().copied().collect();
        let read = |path: &Path| {
            let text = path.to_str().and_then(|path| files.get(path));
            text.map(|text| text.as_bytes().to_vec()).ok_or(io::Error::from(io::ErrorKind::NotFound))
        };
        let of = |pairs: &[(&str, &str)], name: &str| {
            pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| value.to_string())
        };
        let flags = ConnectionFlags {
            socket: of(flags, "socket").map(PathBuf::from),
            kubeconfig: of(flags, "kubeconfig").map(PathBuf::from),
            server: of(flags, "server"),
            config: of(flags, "config").map(PathBuf::from),
        };
        let environment = EnvironmentVariables {
            socket: of(environment, "socket"),
            kubeconfig: of(environment, "kubeconfig"),
            server: of(environment, "server"),
            kubectl: of(environment, "kubectl"),
        };
        let found = match resolve(&flags, &environment, &read) {
            Err(error) => error.to_string(),
            Ok(resolved) => {
                let address = match resolved.connection {
                    Connection::Socket(path) => path.display().to_string(),
                    Connection::Tls(remote) => {
                        let ports: Vec<String> =
                            remote.endpoints.iter().map(|end| format!("{} {}", end.host, end.port)).collect();
                        format!("{} {:?}", ports.join(", "), remote.credentials)
                    }
                };
                std::iter::once(address).chain(resolved.warnings).collect::<Vec<_>>().join("; ")
            }
        };
        assert_eq!(found, expected);
    }

    #[test]
    fn default_is_the_socket_of_the_local_node() {
        check(&[], &[], &[], "/run/appliance/appliance.sock");
    }

    #[test]
    fn variable_of_kubectl_counts_only_without_a_local_node() {
        let (variable, file) = ([("kubectl", "/missing:/k")], ("/k", KUBECONFIG));
        check(&[], &variable, &[file], "10.0.0.1 6443 Certificate");
        for of_node in [DEFAULT_SOCKET, DEFAULT_DATA_DIR] {
            check(&[], &variable, &[file, (of_node, "")], DEFAULT_SOCKET);
        }
        check(&[], &variable, &[], DEFAULT_SOCKET);
    }

    #[test]
    fn flags_override_variables_and_variables_override_the_default_file() {
        check(&[("socket", "/a")], &[("socket", "/b")], &[], "/a");
        check(&[("socket", "/a")], &[("kubeconfig", "/b")], &[], "/a");
        check(&[], &[("socket", "/b")], &[(DEFAULT_CONFIG, OWN_CFG), ("/ca", "CA")], "/b");
        check(&[], &[("socket", "/b")], &[(DEFAULT_CONFIG, OWN_CFG)], "/b");
        check(&[], &[], &[(DEFAULT_CONFIG, OWN_CFG), ("/ca", "CA")], "a 6443, fd00::1 6443 Token");
        let explicit = [("/own", OWN_CFG), ("/ca", "CA")];
        check(&[("config", "/own")], &[("socket", "/b")], &explicit, "a 6443, fd00::1 6443 Token");
    }

    #[test]
    fn server_flag_overrides_the_server_of_the_kubeconfig() {
        let files = [("/k", KUBECONFIG)];
        check(&[("kubeconfig", "/k")], &[], &files, "10.0.0.1 6443 Certificate");
        check(&[("kubeconfig", "/k"), ("server", "https://n2:7443")], &[], &files, "n2 7443 Certificate");
        check(&[("server", "https://n2")], &[("kubeconfig", "/k")], &files, "n2 6443 Certificate");
    }

    #[test]
    fn kubeconfig_is_read_as_it_was_typed_or_refused_with_its_line() {
        for (old, new, expected) in [
            ("\n", "\r\n", "10.0.0.1 6443 Certificate"),
            ("admin", "007", "10.0.0.1 6443 Certificate"),
            ("Q0VSVA==", "\"Q0VS\n  VA==\"", "10.0.0.1 6443 Certificate"),
            (
                "tls-server-name",
                "insecure-skip-tls-verify: no, extensions: null, tls-server-name",
                "10.0.0.1 6443 Certificate",
            ),
            (
                "tls-server-name",
                "insecure-skip-tls-verify: True, tls-server-name",
                "/k: insecure-skip-tls-verify is not supported (line 4)",
            ),
            (
                "{client-certificate-data: Q0VSVA==, client-key-data: S0VZ}",
                "secret",
                "/k: not a kubeconfig: users: must have fields (line 5)",
            ),
            ("S0VZ", "S0V", "/k: client-key-data is not base64 (line 5)"),
            ("user: admin", "user: other", "/k: no user named 'other' (line 6)"),
            ("user: admin", "user: ", "/k: not a kubeconfig: contexts: a value is missing (line 6)"),
            (
                "context: appliance",
                "context: !a",
                "/k: not a kubeconfig: current-context: YAML reads !a as a tag, and not as a part of the value; put the value in \
                 quotes: \"!a\" (line 7)",
            ),
        ] {
            check(
                &[("kubeconfig", "/k")],
                &[],
                &[("/k", &format!("\u{feff}{}", KUBECONFIG.replace(old, new)))],
                expected,
            );
        }
    }

    #[test]
    fn conflicting_flags_and_missing_ca_are_rejected() {
        let two = "--socket cannot be combined with --kubeconfig or --server";
        check(&[("socket", "/a"), ("server", "https://n")], &[], &[], two);
        let trust = "--server needs the CA of the cluster and credentials: add --kubeconfig PATH (a node writes one at \
                     its first start)";
        check(&[("server", "https://n")], &[], &[], trust);
        let http = "invalid server address 'http://n': http is not supported, because credentials need TLS; an example is \
                    https://node1:6443";
        check(&[("server", "http://n"), ("kubeconfig", "/k")], &[], &[("/k", KUBECONFIG)], http);
        check(&[("config", "/nonexistent.cfg")], &[], &[], "Error reading config file: /nonexistent.cfg");
        let without_ca = OWN_CFG.replace("  apiCACertFile: /ca\n", "");
        check(&[("config", "/x")], &[], &[("/x", &without_ca)], "/x: apiEndpoints needs apiCACertFile");
        let without_key = OWN_CFG.replace("apiToken: secret", "apiCertFile: /cert");
        let expected = "/x: apiCertFile and apiKeyFile are needed together";
        check(&[("config", "/x")], &[], &[("/x", &without_key), ("/ca", "CA")], expected);
    }

    #[test]
    fn unsupported_keys_of_a_calicoctl_file_are_a_warning() {
        let expected = "/run/appliance/appliance.sock; /etc/calico/calicoctl.cfg: datastoreType, etcdEndpoints ignored: \
                        there is no external datastore";
        check(&[], &[], &[(DEFAULT_CONFIG, ETCD_CFG)], expected);
        let wrong = ETCD_CFG.replace("CalicoAPIConfig", "Other");
        let expected =
            "syntax error in /x: invalid config file: expected kind 'CalicoAPIConfig', got 'Other' (line 2)";
        check(&[("config", "/x")], &[], &[("/x", &wrong)], expected);
        let wrong = ETCD_CFG.replace("org/v3", "org/v9");
        let expected =
            "syntax error in /x: invalid config file: unknown APIVersion 'projectcalico.org/v9' (line 1)";
        check(&[("config", "/x")], &[], &[("/x", &wrong)], expected);
    }
}
