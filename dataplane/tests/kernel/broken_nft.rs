//! Tests with an nft program that fails: the old policy stays in force, the report has the error, and the change is
//! enforced when nft works again.

use std::fs;
use std::path::PathBuf;

use appliance_dataplane::{Options, Report};
use appliance_resources::EnforcementState;

use crate::listing::listing;
use crate::netns::{Namespace, inside};
use crate::reconciler::{POLICY, Running, veth};
use crate::shell_script;

/// A shell script that runs instead of nft. It can fail, or run the real nft.
struct Wrapper {
    directory: tempfile::TempDir,
}

impl Wrapper {
    fn new() -> Wrapper {
        let wrapper = Wrapper { directory: tempfile::tempdir().expect("a directory") };
        wrapper.set_body("");
        wrapper
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("nft")
    }

    /// Runs `body` before the real nft.
    fn set_body(&self, body: &str) {
        let log = self.directory.path().join("log");
        let text = format!("echo \"$@\" >> {}\n{body}\nexec nft \"$@\"", log.display());
        shell_script::write(&self.path(), &text);
    }

    /// How often it has run.
    fn runs(&self) -> usize {
        fs::read_to_string(self.directory.path().join("log")).expect("read the log").lines().count()
    }

    async fn start_reconciler(&self, namespace: &Namespace) -> Running {
        veth(namespace);
        let mut running = Running::start_with(Options { nft: self.path(), ..Options::new("here") });
        running.enforce(POLICY).await;
        running
    }
}

/// The policy with another rule. This change needs nft.
fn changed(round: u64) -> String {
    POLICY.replace("ports: [80, 443]", &format!("ports: [80, {}]", 1_000 + round))
}

/// Whether a report says that this revision is enforced.
fn enforces(revision: u64) -> impl Fn(&Report) -> bool {
    move |report| report.state == EnforcementState::Enforcing && report.revision == revision
}

#[test]
fn old_policy_stays_and_the_error_is_reported_if_nft_fails() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let wrapper = Wrapper::new();
            let mut running = wrapper.start_reconciler(namespace).await;
            let failures = [
                ("echo 'internal error' >&2; exit 1", "internal error"),
                ("head -c 20000000 /dev/zero | tr '\\0' e >&2; exit 1", "eeee"),
                ("kill -9 $$", "SIGKILL"),
                ("exit 3", "exit status: 3"),
            ];
            for (revision, (body, reason)) in (2..).zip(failures) {
                let before = listing(namespace);
                wrapper.set_body(body);
                running.send(revision, &changed(revision)).await;
                let failed = |report: &Report| report.state == EnforcementState::Failed;
                let report = running.wait_report(failed).await;
                assert!(report.message.contains(reason), "{}", report.message);
                assert!(report.message.len() < 3_000, "{}", report.message.len());
                assert_eq!(report.revision, revision - 1);
                assert_eq!(listing(namespace), before, "{body}");
                wrapper.set_body("");
                running.wait_report(enforces(revision)).await;
                assert!(listing(namespace).contains(&(1_000 + revision).to_string()));
            }
            running.kill().await;
        });
    });
}

#[test]
fn changes_without_nft_are_undone_when_nft_is_installed_again() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let wrapper = Wrapper::new();
            let mut running = wrapper.start_reconciler(namespace).await;
            let before = listing(namespace);
            fs::remove_file(wrapper.path()).expect("remove");
            running.send(2, &changed(2)).await;
            let report = running.wait_report(|report| report.state == EnforcementState::Failed).await;
            let path = wrapper.path().display().to_string();
            assert!(report.message.contains(&format!("cannot run {path}")), "{}", report.message);
            assert_eq!(listing(namespace), before);
            namespace.nft("delete table inet appliance");
            // The next attempts fail too.
            tokio::time::sleep(std::time::Duration::from_millis(700)).await;
            assert_eq!(running.wait_report(|_| true).await.drift.repairs, 0);
            wrapper.set_body("");
            let report = running.wait_report(|report| report.drift.repairs == 1).await;
            let change = &report.drift.last_change;
            assert!(change.contains("the table was deleted (by nft (pid"), "{change}");
            running.wait_report(enforces(2)).await;
            running.kill().await;
        });
    });
}

#[test]
fn commit_is_not_repeated_if_nft_is_killed_after_it() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let wrapper = Wrapper::new();
            let mut running = wrapper.start_reconciler(namespace).await;
            wrapper.set_body("case \"$*\" in '-j -f -') nft \"$@\"; kill -9 $$;; esac");
            let more = format!("{}---{}", changed(2), POLICY.replace("name: web}", "name: more}"));
            running.send(2, &more).await;
            let report = running.wait_report(enforces(2)).await;
            assert_eq!((report.drift.repairs, report.drift.last_change.as_str()), (0, ""));
            wrapper.set_body("");
            let adopted = listing(namespace);
            running.kill().await;
            Running::enforcing(&more, None).await.kill().await;
            assert_eq!(listing(namespace), adopted, "every rule exists once");
        });
    });
}

#[test]
fn hanging_nft_does_not_delay_shutdown() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let wrapper = Wrapper::new();
            let running = wrapper.start_reconciler(namespace).await;
            let (before, runs) = (listing(namespace), wrapper.runs());
            wrapper.set_body("exec sleep 1000");
            running.send(2, &changed(2)).await;
            crate::netns::eventually(async || if wrapper.runs() > runs { Ok(()) } else { Err("not run") })
                .await;
            running.stop().await;
            assert_eq!(listing(namespace), before);
        });
    });
}

#[test]
fn commits_to_other_tables_cause_no_listing() {
    inside(|namespace, runtime| {
        runtime.block_on(async {
            let wrapper = Wrapper::new();
            let mut running = wrapper.start_reconciler(namespace).await;
            let runs = wrapper.runs();
            let file = tempfile::NamedTempFile::new().expect("a file");
            let adds: Vec<String> = (0..600)
                .map(|at| format!("add element ip other s {{ 10.0.{}.{} }}\n", at / 250, at % 250))
                .collect();
            let table = "add table ip other\nadd set ip other s { type ipv4_addr; }\n";
            fs::write(file.path(), format!("{table}{}", adds.concat())).expect("write");
            let name = namespace.name.clone();
            // In interactive mode, nft commits each line.
            let script = format!(
                "while read -r line; do echo \"$line\"; sleep 0.002; done < {} | nft -i",
                file.path().display()
            );
            let other_process = tokio::task::spawn_blocking(move || {
                crate::netns::sh(&["ip", "netns", "exec", &name, "sh", "-c", &script])
            });
            let cpu = || {
                fs::read_to_string("/proc/thread-self/schedstat")
                    .expect("read")
                    .split(' ')
                    .next()
                    .and_then(|ns| ns.parse::<u64>().ok())
                    .expect("a number")
            };
            let before = cpu();
            other_process.await.expect("it ends");
            println!("600 foreign commits cost {} us", (cpu() - before) / 1_000);
            let set = namespace.nft("list set ip other s");
            assert!(set.contains("10.0.2.99"), "{set}");
            // This change is enforced after the events were read.
            running.send(2, POLICY).await;
            let report = running.wait_report(enforces(2)).await;
            assert_eq!((wrapper.runs(), report.drift.repairs), (runs, 0));
            running.kill().await;
        });
    });
}
