//! `Call` is what every handler gets: the caller, headers, query and time of a request, without its body.
//!
//! The clock is read once per request, so that the creation time of an object, the time of its revision and the ages in
//! a table agree.

use std::net::IpAddr;

use appliance_agent::connections::tunnel;
use appliance_cluster::access::caller::{Caller, Identity};
use appliance_host::sockets::connections::{TcpConnection, established};
use appliance_host::sockets::ssh;
use appliance_host::sockets::tun::TunPorts;
use appliance_protocol::header::{
    FORWARDED, LOGIN_PORTS_HEADER, REASON_HEADER, REQUEST_HEADER, SESSION_HEADER, SKIP_TESTS_HEADER,
    SSH_PORTS_HEADER, TUN_PORTS_HEADER,
};
use appliance_registry::error::ApiError;
use appliance_registry::options::WriteOptions;
use appliance_registry::write::incoming::Decoded;
use appliance_registry::write::test_check::{TestCheck, Warnings};
use appliance_registry::write::{ClientAddresses, TunnelPeers, write_request};
use appliance_resources::Status;
use appliance_resources::kinds::trial::AT_CONSOLE;
use appliance_storage::{AUTHOR_FIELD_BYTES_MAX, Author};
use bytes::Bytes;
use http::Uri;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderName, USER_AGENT};
use http::request::Parts;
use time::OffsetDateTime;

use crate::auth::permissions;
use crate::request::options::write_options;
use crate::request::{Scope, Verb, decode};
use crate::response::accept;
use crate::response::body::DrainLimit;
use crate::response::representation::Renderer;

/// Length of a request id, in hexadecimal digits.
const REQUEST_ID_DIGITS: usize = 32;

/// The prefix of all headers that request impersonation.
const IMPERSONATE: &str = "impersonate-";

pub struct Call<'a> {
    pub(crate) caller: &'a Caller,
    pub(crate) query: &'a str,
    pub(crate) now: OffsetDateTime,
    pub(crate) tests: TestCheck,
    pub(crate) warnings: Warnings,
    head: &'a Parts,
}

impl<'a> Call<'a> {
    pub(crate) fn new(caller: &'a Caller, head: &'a Parts) -> Call<'a> {
        let warnings = Warnings::default();
        let tests = TestCheck::new(head.headers.contains_key(SKIP_TESTS_HEADER), warnings.clone());
        Call {
            caller,
            query: head.uri.query().unwrap_or(""),
            now: OffsetDateTime::now_utc(),
            tests,
            warnings,
            head,
        }
    }

    pub(crate) fn header(&self, name: &HeaderName) -> Option<&'a str> {
        self.head.headers.get(name).and_then(|value| std::str::from_utf8(value.as_bytes()).ok())
    }

    /// The ports of this host's SSH server. Empty if they are not known.
    pub(crate) fn ssh_ports(&self) -> Vec<u16> {
        self.ports_in(&SSH_PORTS_HEADER)
    }

    fn ports_in(&self, header: &HeaderName) -> Vec<u16> {
        let ports = self.header(header).unwrap_or_default().split(',');
        ports.filter_map(|port| port.parse().ok()).take(ssh::PORTS_MAX).collect()
    }

    /// The SSH session in which `ctl` runs.
    pub(crate) fn session(&self) -> Option<&'a str> {
        self.header(&SESSION_HEADER)
    }

    /// The TCP connection of the SSH session that the client names, even if the user claims to be at the console.
    fn named_connection(&self) -> Option<TcpConnection> {
        self.session()?.trim_start_matches(AT_CONSOLE).trim().parse().ok()
    }

    /// The SSH connections to this host, if the user has one of them and `ctl` cannot say which.
    pub(crate) fn possible_logins(&self) -> Vec<TcpConnection> {
        let ports = self.ports_in(&LOGIN_PORTS_HEADER);
        if ports.is_empty() || !self.caller.is_local {
            return Vec::new();
        }
        let open = established().unwrap_or_default();
        if self.named_connection().is_some_and(|named| open.contains(&named)) {
            return Vec::new();
        }
        open.into_iter().filter(|login| ports.contains(&login.local.port()) && !login.is_internal()).collect()
    }

    /// The SSH connections that count as those of the user.
    pub(crate) fn ssh_connections(&self) -> Vec<TcpConnection> {
        let possible = self.possible_logins();
        if possible.is_empty() { Vec::from_iter(self.named_connection()) } else { possible }
    }

    /// The ports of the tunnel programs whose tun devices carry the user's SSH connections.
    pub(crate) fn tun_ports(&self) -> TunPorts {
        TunPorts::parse(self.header(&TUN_PORTS_HEADER).unwrap_or_default())
    }

    /// The addresses from which the user works: that of the request, those of the SSH connections, and those of their tunnels.
    /// `outsider` is the address of a client that is on no member.
    pub(crate) fn client_addresses(&self, outsider: Option<IpAddr>) -> ClientAddresses {
        let sessions = self.ssh_connections();
        let clients = sessions.iter().map(|session| session.remote.ip());
        let own = self.caller.address.parse::<IpAddr>().into_iter().chain(clients).collect();

        // A program that bans has no session, and the session of a remote client is on another host.
        let mut tunnel_peers = None;
        if self.caller.is_local && !sessions.is_empty() {
            let tun_ports = self.tun_ports();
            tunnel_peers = Some(TunnelPeers::new(Box::new(move || tunnel::peers(&sessions, &tun_ports))));
        }
        ClientAddresses { outsider, own, tunnel_peers }
    }

    /// Whether another node has forwarded the request. It must not be forwarded again.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.header(&FORWARDED).is_some()
    }

    /// How much of an unwanted request body is read.
    pub(crate) fn drain_limit(&self) -> DrainLimit {
        match self.caller.identity {
            Identity::Anonymous => DrainLimit::UNAUTHENTICATED,
            Identity::User { .. } => DrainLimit::AUTHENTICATED,
        }
    }

    pub(crate) fn uri(&self) -> &'a Uri {
        &self.head.uri
    }

    pub(crate) fn path(&self) -> &'a str {
        self.head.uri.path()
    }

    pub(crate) fn accept(&self) -> Option<&'a str> {
        self.header(&ACCEPT)
    }

    pub(crate) fn content_type(&self) -> Option<&'a str> {
        self.header(&CONTENT_TYPE)
    }

    /// The renderer for the response. Fails if the client accepts no supported media type.
    pub(crate) fn renderer(&self) -> Result<Renderer, ApiError> {
        let representation = accept::representation(self.accept(), self.query)?;
        Ok(Renderer { representation, now: self.now })
    }

    /// Refuses a request with Kubernetes' impersonation headers. If they were ignored, the request would get the permissions of the caller.
    pub(crate) fn refuse_impersonation(&self) -> Result<(), ApiError> {
        if self.head.headers.keys().any(|name| name.as_str().starts_with(IMPERSONATE)) {
            let message = format!("User {:?} cannot impersonate: not supported here", self.caller.name());
            return Err(Status::forbidden_path(message).into());
        }
        Ok(())
    }

    pub(crate) fn authorise(&self, verb: Verb, scope: &Scope) -> Result<(), ApiError> {
        match self.caller.role() {
            Some(role) if permissions::allows(role, verb, scope) => Ok(()),
            _ => Err(permissions::denial(self.caller, verb, scope).into()),
        }
    }

    /// The author of a write.
    pub(crate) fn author(&self) -> Result<Author, ApiError> {
        let reason = match self.head.headers.get(&REASON_HEADER) {
            None => "",
            Some(value) if value.len() > AUTHOR_FIELD_BYTES_MAX => {
                let message = format!(
                    "the reason has {} bytes, the limit is {AUTHOR_FIELD_BYTES_MAX}; shorten it",
                    value.len()
                );
                return Err(Status::bad_request(message).into());
            }
            Some(value) => std::str::from_utf8(value.as_bytes())
                .map_err(|_| Status::bad_request("Appliance-Reason is not UTF-8"))?,
        };

        if !self.tests.is_skipped {
            return Ok(self.caller.author(reason, self.now));
        }

        // A write that skips the tests must say why, and the history shows that after the ordinary reason.
        let why = self.header(&SKIP_TESTS_HEADER).unwrap_or_default();
        let full_reason =
            format!("{reason}{}tests skipped: {why}", if reason.is_empty() { "" } else { "; " });
        if why.is_empty() || full_reason.len() > AUTHOR_FIELD_BYTES_MAX {
            let message = format!(
                "Appliance-Skip-Tests needs a reason; all reasons may have {AUTHOR_FIELD_BYTES_MAX} bytes"
            );
            return Err(Status::bad_request(message).into());
        }
        Ok(self.caller.author(&full_reason, self.now))
    }

    /// The author of a write to a resource, with the request id.
    pub(crate) fn author_with_request_id(&self) -> Result<Author, ApiError> {
        let Some(id) = self.head.headers.get(&REQUEST_HEADER) else { return self.author() };
        let id = std::str::from_utf8(id.as_bytes()).unwrap_or_default();
        if id.len() != REQUEST_ID_DIGITS || !id.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            let message = format!("Appliance-Request is not {REQUEST_ID_DIGITS} hexadecimal digits");
            return Err(Status::bad_request(message).into());
        }
        let id = write_request::request_id(self.caller.name(), &id.to_ascii_lowercase());
        Ok(Author { request: Some(id), ..self.author()? })
    }

    /// Parses the options of a create, replace or patch. `options` is their name in Kubernetes, such as `CreateOptions`.
    pub(crate) fn write_options(&self, options: &'static str) -> Result<WriteOptions, ApiError> {
        let mut read = write_options(options, self.query)?;
        if read.manager.is_empty() {
            // As in Kubernetes: the name of the program without its version.
            let program = self.header(&USER_AGENT).unwrap_or_default().split('/').next();
            program.unwrap_or_default().clone_into(&mut read.manager);
        }
        Ok(read)
    }

    /// The version of the client, if it is `ctl`.
    pub(crate) fn ctl_version(&self) -> Option<&str> {
        self.header(&USER_AGENT)?.strip_prefix("appliance-ctl/")
    }

    /// Decodes the body. An empty one is `None`.
    pub(crate) fn decode(&self, body: &Bytes) -> Result<Option<Decoded>, ApiError> {
        if body.is_empty() {
            return Ok(None);
        }
        Ok(Some(decode::body(self.content_type(), body)?))
    }
}
