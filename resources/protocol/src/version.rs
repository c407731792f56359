//! Which releases work together. A node and a `ctl` check each other's version with each request.

/// The oldest release whose nodes and whose `ctl` work with this one, as major and minor version.
const OLDEST: [u32; 2] = [0, 7];

/// Fails if the other side is too old. `who` names it, as in "the node".
pub fn check(who: &str, version: &str) -> Result<(), String> {
    let numbers = Vec::from_iter(version.split('.').map_while(|part| part.parse::<u32>().ok()));
    if numbers[..] >= OLDEST[..] {
        return Ok(());
    }

    let [major, minor] = OLDEST;
    Err(format!("{who} has version {version}, which is too old; upgrade it to {major}.{minor}.0 or later"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_versions_before_the_oldest_are_refused() {
        for version in ["0.7.0", "0.8.0-rc1", "0.10.2", "1.0.0"] {
            assert_eq!(check("the node", version), Ok(()));
        }

        let refusal = "the node has version 0.6.0, which is too old; upgrade it to 0.7.0 or later";
        assert_eq!(check("the node", "0.6.0"), Err(refusal.to_owned()));
    }
}
