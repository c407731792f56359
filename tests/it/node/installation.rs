//! The files that `appliance install` writes. `tests/boot/run` tests them with systemd.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use appliance_tests::ctl::program;
use appliance_tests::prerequisites::appliance;
use appliance_tests::units::values;

fn install(root: &Path) {
    let script = format!("umask 077 && {} install --root {}", appliance().display(), root.display());
    let _ = program("sh", &["-c", &script]).success();
}

#[test]
fn installation_has_units_pages_and_completion_and_keeps_the_configuration() {
    let root = tempfile::tempdir().expect("a directory");
    install(root.path());
    let (prefix, config) = (root.path().join("usr/local"), root.path().join("etc/appliance/config.yaml"));
    let read = |path: &str| fs::read_to_string(prefix.join(path)).expect(path);
    let mode = |path: &Path| path.metadata().expect("a file").permissions().mode() & 0o777;
    assert_eq!(
        values(&read("lib/systemd/system/appliance.service"), "ExecStart"),
        ["/usr/local/bin/appliance run"]
    );
    assert!(read("share/man/man1/appliance-ctl-join.1").contains("\\-\\-token"));
    assert!(read("share/man/man1/appliance-run.1").contains("\\-\\-data\\-dir"));
    assert_eq!(
        [mode(&prefix.join("bin")), mode(&prefix.join("bin/appliance")), mode(&config)],
        [0o755, 0o755, 0o600]
    );

    let prefix = prefix.display();
    let complete = format!(
        "PATH={prefix}/bin; . {prefix}/share/bash-completion/completions/appliance; COMP_WORDS=(appliance lea); COMP_CWORD=2; \
         _clap_complete_appliance appliance lea 2>/dev/null; echo ${{COMPREPLY[*]}}; complete -p calicoctl"
    );
    assert_eq!(program("bash", &["-c", &complete]).out, "leave leader\n");

    fs::write(&config, "site: a\n").expect("change it");
    install(root.path());
    assert_eq!(fs::read_to_string(&config).expect("the file"), "site: a\n");
}
