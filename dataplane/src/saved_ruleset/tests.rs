//! Tests with damaged files and a disk that does not answer.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use super::boot_folders::BootFolders;
use super::revision_file::{REVISION_FILE, RevisionRecord, last_revision};
use super::*;
use crate::nft::{Chain, Element, Expr, Family, Rule, Ruleset, Set, SetKind, script};
use crate::rule_renderer::missing_lists;

/// A ruleset with one chain of this name.
fn ruleset(chain: &str) -> Ruleset {
    let mut ruleset = Ruleset::new("t");
    ruleset.chains.insert(chain.to_owned(), Chain::new(vec![Rule::new("hep/e drop", vec![Expr::drop()])]));
    ruleset
}

/// The text of each usable script.
fn scripts(directory: &Path) -> Vec<String> {
    let scripts = script_files::read(&[directory]).unwrap_or_default();
    scripts.into_iter().map(|script| script.text).collect()
}

/// Saves a ruleset with the fallback `closed`, and returns whether that has succeeded.
fn save(folders: &mut BootFolders, chain: &str) -> bool {
    folders.save(&ruleset(chain), Some(&ruleset("closed"))).is_empty()
}

fn text(chain: &str) -> String {
    script::boot(&ruleset(chain))
}

fn save_of(chain: &str) -> Save {
    Save { ruleset: ruleset(chain), ..Save::default() }
}

/// Every version of `bytes` with one flipped bit.
fn with_flipped_bits(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..bytes.len() * 8).map(|bit| {
        let mut damaged = bytes.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        damaged
    })
}

#[test]
fn fallback_is_in_both_folders_until_the_host_is_open() {
    let directory = tempfile::tempdir().unwrap();
    let [data, boot] = ["data", "boot"].map(|name| directory.path().join(name));
    let mut folders = BootFolders::new(&data, Some(&boot));

    assert!(save(&mut folders, "a") && save(&mut folders, "b"));
    assert_eq!((scripts(&data), scripts(&boot)), (vec![text("b"), text("closed")], vec![text("closed")]));
    assert_eq!(fs::read_dir(&data).unwrap().count(), 2);

    assert!(folders.save(&ruleset("open"), None).is_empty());
    assert_eq!((scripts(&data), scripts(&boot)), (vec![text("open")], vec![]));
}

#[test]
fn damaged_ruleset_gives_way_to_the_fallback_and_not_to_an_earlier_one() {
    let directory = tempfile::tempdir().unwrap();
    let mut folders = BootFolders::new(directory.path(), None);
    assert!(save(&mut folders, "a") && save(&mut folders, "b"));

    let file = directory.path().join(RULESET_FILE);
    let complete = fs::read(&file).unwrap();
    let cut = (0..complete.len()).map(|length| complete[..length].to_vec());
    for damaged in with_flipped_bits(&complete).chain(cut) {
        fs::write(&file, &damaged).unwrap();
        assert_eq!(scripts(directory.path()), [text("closed")], "{damaged:?}");
    }
}

#[test]
fn script_is_overwritten_without_shrinking_if_no_new_file_can_be_made() {
    let directory = tempfile::tempdir().unwrap();
    let mut folders = BootFolders::new(directory.path(), None);
    let length = || fs::metadata(directory.path().join(RULESET_FILE)).unwrap().len();
    assert!(save(&mut folders, "long"));
    fs::create_dir(directory.path().join("ruleset.nft.new")).unwrap();

    for chain in ["lon", "a", "long", "much_longer"] {
        let before = length();
        assert!(save(&mut folders, chain) && length() >= before);
        assert_eq!(scripts(directory.path())[0].trim_end_matches(['#', '\n']), text(chain).trim_end());
    }
}

#[tokio::test]
async fn last_revision_is_known_unless_the_file_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = RulesetWriter::new(directory.path(), None);
    assert_eq!(last_revision(directory.path()), None);
    for revision in [7, 1_000_000_042, 8] {
        writer.record_revision(revision).await;
        assert_eq!(last_revision(directory.path()), Some(revision));
    }
    let file = directory.path().join(REVISION_FILE);
    let incomplete = ["", "10", "57\n", "x\n"].map(|text| text.as_bytes().to_vec());
    for damaged in with_flipped_bits(&fs::read(&file).unwrap()).chain(incomplete) {
        fs::write(&file, &damaged).unwrap();
        assert_eq!(last_revision(directory.path()), None, "{damaged:?}");
    }
}

#[tokio::test]
async fn saved_ruleset_matches_the_kernel_until_the_next_change() {
    let directory = tempfile::tempdir().unwrap();
    let matches = || SavedScripts::read(directory.path()).unwrap().match_kernel;
    let mut writer = RulesetWriter::new(directory.path(), None);
    writer.record_revision(7).await;
    writer.save(save_of("a"));
    writer.finish().await;
    assert!(matches());
    let mut writer = RulesetWriter::new(directory.path(), None);
    writer.record_revision(8).await;
    assert!(writer.is_save_needed() && !matches(), "the kernel may have a newer policy");
    writer.save(save_of("a"));
    writer.finish().await;
    assert!(matches());
    assert_eq!(last_revision(directory.path()), Some(8));
    fs::write(directory.path().join(RULESET_FILE), script::boot(&ruleset("a"))).unwrap();
    assert!(SavedScripts::read(directory.path()).is_err(), "without a checksum, the file may have changed");
}

/// Replaces a file by a pipe, so that writing hangs until the pipe is opened for reading.
fn hang_writes(directory: &Path, file: &str) -> std::path::PathBuf {
    let path = directory.join(file);
    let _ = fs::remove_file(&path);
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    mknodat(CWD, &path, FileType::Fifo, Mode::RWXU, 0).unwrap();
    path
}

const BUSY_MACHINE_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the file has this revision. On a busy disk, `record_revision` can return before that.
async fn wait_for_revision(directory: &Path, revision: u64) {
    let written = async {
        while last_revision(directory) != Some(revision) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };

    tokio::time::timeout(BUSY_MACHINE_TIMEOUT, written).await.expect("the revision is written");
}

#[tokio::test]
async fn hanging_disk_delays_a_change_only_until_the_time_limit() {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = RulesetWriter::new(directory.path(), None);
    let ruleset_file = hang_writes(directory.path(), "ruleset.nft.new");
    writer.record_revision(1).await;
    writer.save(save_of("a"));
    writer.record_revision(2).await;
    // The hanging ruleset does not hold up the revision.
    wait_for_revision(directory.path(), 2).await;

    let revision_file = hang_writes(directory.path(), REVISION_FILE);
    // The clock cannot be paused here, because a paused clock stands still while a thread waits for the disk. The write hangs until
    // this test ends it, so any time limit shows that the change does not wait for the write.
    for revision in 3..6 {
        let recorded = tokio::time::timeout(BUSY_MACHINE_TIMEOUT, writer.record_revision(revision)).await;
        assert!(recorded.is_ok(), "revision {revision} waits for the disk");
    }

    // The disk answers again.
    let _pipes =
        [ruleset_file, revision_file].map(|path| fs::File::options().read(true).write(true).open(path));
    writer.finish().await;
}

/// [`ruleset`] with a long list in the set `name`, whose first member is `first`.
fn with_list(chain: &str, name: &str, first: u32) -> Ruleset {
    let members = (first..15_000).map(|number| Element::address(Ipv4Addr::from_bits(number).into()));

    let mut ruleset = ruleset(chain);
    ruleset.sets.insert(name.to_owned(), Set::new(SetKind::Addresses(Family::V4), members.collect()));
    ruleset.sets.insert(missing_lists::MARKER.to_owned(), Set::new(SetKind::Families, Default::default()));
    ruleset
}

/// Saves the rulesets in turn, and returns the last script with the number of its checksums.
fn save_all(directory: &Path, rulesets: impl IntoIterator<Item = Ruleset>) -> (String, usize) {
    let mut last = None;
    for ruleset in rulesets {
        last = Some(LastScript::save(directory, last, ruleset).unwrap());
    }

    let script = fs::read_to_string(directory.join(RULESET_FILE)).unwrap();
    let checksums = checksum::count(&script);
    (script, checksums)
}

#[test]
fn removal_from_a_long_list_is_appended_only_if_the_list_is_blocked() {
    for (set, checksums) in [("blocked4_addresses_always", 2), ("l4_admitted", 1)] {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(save_all(directory.path(), [0, 1].map(|first| with_list("a", set, first))).1, checksums);
    }
}

#[test]
fn lists_that_arrive_after_a_save_are_not_loaded_together_with_the_rules() {
    let address = |number| Element::address(Ipv4Addr::from_bits(number).into());
    let net =
        |number: u32| Element::Net(format!("11.{}.{}.0/24", number / 128, number % 128 * 2).parse().unwrap());
    let members: [fn(u32) -> Element; 2] = [address, net];
    let kinds = [SetKind::Addresses(Family::V4), SetKind::Nets(Family::V4)];

    // The names and sizes of the lists after each change: one new list, several short ones, and one that grows.
    let histories: [&[(&str, u32)]; 3] = [
        &[("l4_a", 15_000)],
        &[
            ("l4_a", 2_500),
            ("l4_b", 2_500),
            ("l4_c", 2_500),
            ("l4_d", 2_500),
            ("l4_e", 2_500),
            ("l4_f", 2_500),
        ],
        &[("l4_a", 3_000), ("l4_a", 6_000), ("l4_a", 9_000), ("l4_a", 11_000), ("l4_a", 14_500)],
    ];
    for (kind, member) in kinds.into_iter().zip(members) {
        for history in histories {
            let mut last = with_list("a", "blocked4_addresses_always", 0);
            last.sets.insert("l4_long".to_owned(), Set::new(kind, (0..30_000).map(member).collect()));

            let mut rulesets = vec![last.clone()];
            for (name, size) in history {
                last.sets.insert((*name).to_owned(), Set::new(kind, (0..*size).map(member).collect()));
                rulesets.push(last.clone());
            }

            let directory = tempfile::tempdir().unwrap();
            let (script, _) = save_all(directory.path(), rulesets);

            let first_step = script.lines().filter(|line| !line.contains(" # step "));
            let members = first_step.map(|line| line.matches(", ").count()).sum::<usize>();
            assert!(members <= 14_000, "{kind:?}, {history:?}: {members}");
        }
    }
}

#[test]
fn appended_change_may_be_missing_only_if_its_save_was_interrupted() {
    let directory = tempfile::tempdir().unwrap();
    let chains = ["first", "second", "third", "fourth"];
    let (script, checksums) = save_all(directory.path(), chains.map(|chain| with_list(chain, "l4_a", 0)));
    assert_eq!(checksums, chains.len());

    for (damaged, saved, expected) in [
        ("first", false, None),
        ("second", false, None),
        ("third", false, None),
        ("fourth", false, Some("third")),
        ("fourth", true, None),
    ] {
        let text = script.replace(&format!("chain {damaged} {{"), "chain damaged {");
        fs::write(directory.path().join(RULESET_FILE), text).unwrap();
        revision_file::write(directory.path(), RevisionRecord { revision: 1, saved }).unwrap();

        let best = scripts(directory.path()).pop().unwrap_or_default();
        let last_chain = best.lines().filter_map(crate::filtered_endpoints::chain).next_back();
        assert_eq!(last_chain, expected, "{damaged}");
    }
}
