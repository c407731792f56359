//! Finds the person behind a process at the socket, such as the user who ran `sudo`.
//!
//! It uses only what the kernel knows. The variable `SUDO_USER` would be the client's own claim.
//!
//! The name is only a record of who has acted. It gives no rights.

use std::fs;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::timeout;

/// The login id of a process that no login has started.
const NO_LOGIN: u32 = u32::MAX;

/// Upper limit for the ancestors that are searched.
const ANCESTORS_MAX: usize = 32;

/// Time limit for a lookup in a directory service such as LDAP. A change must not depend on that service, because the change may be what
/// repairs the connection to it.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

const NAME_BYTES_MAX: usize = 64;

/// The name of the user, or `uid:1234` for one without a name. `None` for a service, and for a process in another PID namespace.
pub(super) async fn behind(process: i32) -> Option<String> {
    let uid = user_id(process, &|path| fs::read_to_string(path).ok())?;
    let mut name = name_in(&fs::read_to_string("/etc/passwd").unwrap_or_default(), uid);
    if name.is_none() {
        name = name_in(&ask_directory(uid).await.unwrap_or_default(), uid);
    }
    Some(name.unwrap_or_else(|| format!("uid:{uid}")))
}

/// The uid of the user whose login has started `process`. Without `pam_loginuid`, it is that of the nearest ancestor that does not belong
/// to root.
fn user_id(mut process: i32, read: &dyn Fn(&str) -> Option<String>) -> Option<u32> {
    let login = read(&format!("/proc/{process}/loginuid")).and_then(|text| text.trim().parse().ok());
    if login.is_some_and(|uid| uid != NO_LOGIN) {
        return login;
    }
    for _ in 0..ANCESTORS_MAX {
        let status = read(&format!("/proc/{process}/status"))?;
        let field =
            |name: &str| status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
        let uid: u32 = field("Uid:")?.parse().ok()?;
        if uid != 0 {
            return Some(uid);
        }
        process = field("PPid:")?.parse().ok()?;
    }
    None
}

async fn ask_directory(uid: u32) -> Option<String> {
    let mut getent = Command::new("getent");
    getent.args(["passwd", &uid.to_string()]).kill_on_drop(true);
    String::from_utf8(timeout(LOOKUP_TIMEOUT, getent.output()).await.ok()?.ok()?.stdout).ok()
}

/// Finds the name of `uid` in text with the format of `/etc/passwd`. Blanks in the name become `_`, because the history stores the name
/// among fields that are separated by blanks.
fn name_in(passwd: &str, uid: u32) -> Option<String> {
    let has_uid = |line: &&str| line.split(':').nth(2).and_then(|field| field.parse().ok()) == Some(uid);
    let name = passwd.lines().find(has_uid)?.split(':').next()?;
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        return None;
    }
    Some(name.replace(|letter: char| letter.is_whitespace() || letter.is_control(), "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_wins_and_otherwise_the_nearest_other_user() {
        let with = |login: u32, uid_of_shell: u32| {
            user_id(30, &|path| match path {
                "/proc/30/loginuid" => Some(login.to_string()),
                "/proc/30/status" => Some("Name:\tctl\nPPid:\t20\nUid:\t0\t0\t0\t0\n".to_owned()),
                "/proc/20/status" => Some(format!("Name:\tsh\nPPid:\t0\nUid:\t{uid_of_shell}\t0\t0\t0\n")),
                _ => None,
            })
        };
        assert_eq!(
            [with(1000, 1001), with(NO_LOGIN, 1001), with(NO_LOGIN, 0)],
            [Some(1000), Some(1001), None]
        );
    }

    #[test]
    fn name_is_one_word() {
        let passwd = "root:x:0:0::/root:/bin/sh\nana origin=1:x:1000:0:::\nbroken\n";
        assert_eq!([1000, 7].map(|uid| name_in(passwd, uid)), [Some("ana_origin=1".to_owned()), None]);
    }
}
