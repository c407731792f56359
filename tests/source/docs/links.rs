//! Checks that relative links lead to a file, and to a heading in it, and that the paths in the pages for developers exist.

use std::path::{Component, Path, PathBuf};

use appliance_tests::manual::{Page, markdown_files, pages, read};
use appliance_tests::tree::root;

const SUMMARY: &str = "docs/SUMMARY.md";

/// A text in backticks that begins with one of these folders is a path in the repository.
const TOP_FOLDERS: [&str; 9] = [
    "appliance/",
    "cli/",
    "consensus/",
    "dataplane/",
    "docs/",
    "images/",
    "resources/",
    "storage/",
    "tests/",
];

#[test]
fn links_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for page in pages().into_iter().chain(developer_pages()) {
        for link in links(&page) {
            if let Err(reason) = check(&page.path, &link) {
                broken.push(format!("{}: {link}: {reason}", page.path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn pages_for_developers_name_only_paths_that_exist() {
    let mut missing = Vec::new();
    for page in developer_pages() {
        let quoted = page.text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
        let first_words = quoted.filter_map(|text| text.split(' ').next());
        let paths = first_words.filter(|word| TOP_FOLDERS.iter().any(|folder| word.starts_with(folder)));

        for path in paths.filter(|path| !root().join(path).exists()) {
            missing.push(format!("{}: {path}", page.path.display()));
        }
    }
    assert!(missing.is_empty(), "these paths do not exist:\n{}", missing.join("\n"));
}

/// The site contains only the pages of the summary.
#[test]
fn summary_has_every_page_once() {
    let summary = Page { path: SUMMARY.into(), text: read(Path::new(SUMMARY)) };
    let mut listed: Vec<PathBuf> = links(&summary).iter().map(|link| Path::new("docs").join(link)).collect();
    listed.sort();
    let mut existing = markdown_files(Path::new("docs"));
    existing.retain(|path| path != Path::new(SUMMARY));
    assert_eq!(listed, existing);
}

fn developer_pages() -> Vec<Page> {
    let mut paths = markdown_files(Path::new("docs/design"));
    paths.extend(["ARCHITECTURE.md", "CONTRIBUTING.md", "tests/README.md"].map(PathBuf::from));

    paths.into_iter().map(|path| Page { text: read(&path), path }).collect()
}

/// The targets of all links outside of code.
fn links(page: &Page) -> Vec<String> {
    let mut is_code = false;
    let mut links = Vec::new();
    for line in page.text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            let targets = line.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
            links.extend(targets.map(|(target, _)| target.to_owned()));
        }
    }
    links
}

fn check(page: &Path, link: &str) -> Result<(), &'static str> {
    if link.contains("://") {
        return Ok(());
    }
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { normal(&page.with_file_name(file)) };
    if !root().join(&target).exists() {
        return Err("there is no such file");
    }
    if page.starts_with("docs") && !target.starts_with("docs") {
        return Err("the site contains only files in docs");
    }
    if page.starts_with("docs") && page != Path::new(SUMMARY) && target.ends_with("README.md") {
        return Err("mdBook calls this page index.html, and does not change the link");
    }
    if heading.is_empty() || headings(&read(&target)).iter().any(|other| other == heading) {
        return Ok(());
    }
    Err("there is no such heading")
}

/// The path without `..`.
fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => drop(normal.pop()),
            other => normal.push(other),
        }
    }
    normal
}

/// The anchors of the headings, as code hosts and mdBook create them.
fn headings(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let anchor = |line: &str| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).collect()
    };
    headings.map(anchor).collect()
}
