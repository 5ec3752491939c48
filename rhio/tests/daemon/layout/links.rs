//! Relative links in Markdown, and documentation paths named in other files, lead to existing files and headings.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Hidden folders that hold sources. Other hidden folders hold tools and caches.
const HIDDEN_SOURCES: [&str; 3] = [".ci", ".config", ".github"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

/// Every text file below `folder` with its content, except build output.
fn text_files(folder: &Path) -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry")) {
        let (path, kind) = (entry.path(), entry.file_type().expect("a file type"));
        let name = entry.file_name().to_string_lossy().into_owned();
        let hidden = name.starts_with('.') && !HIDDEN_SOURCES.contains(&name.as_str());
        if kind.is_dir() && !hidden && name != "target" && !path.join("pyvenv.cfg").exists() {
            files.extend(text_files(&path));
        } else if kind.is_file()
            && let Ok(text) = std::fs::read_to_string(&path)
        {
            files.push((path, text));
        }
    }
    files
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// The lines outside fenced code blocks.
fn prose(markdown: &str) -> impl Iterator<Item = &str> {
    let mut fenced = false;
    markdown.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fence && !fenced
    })
}

/// The targets of inline links, images and link definitions, except URLs.
fn links(markdown: &str) -> Vec<String> {
    let text = prose(markdown).collect::<Vec<_>>().join("\n");
    // A code span can cross a line break, but not a paragraph break.
    let outside_code: String = text
        .split("\n\n")
        .flat_map(|paragraph| paragraph.split('`').step_by(2).chain(["\n"]))
        .collect::<Vec<_>>()
        .join(" ");
    let inline = outside_code.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
    let defined = text.lines().filter_map(|line| line.strip_prefix('[')?.split_once(']')?.1.strip_prefix(": "));
    let defined = defined.filter_map(|rest| rest.split_whitespace().next());
    inline.chain(defined).filter(|target| !target.contains(':')).map(str::to_owned).collect()
}

/// The anchors that GitHub generates for the headings.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(markdown).filter(|line| line.starts_with('#')) {
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let mut slug = heading.trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let numbered = (0..).map(|n| if n == 0 { slug.clone() } else { format!("{slug}-{n}") });
        let unused = numbered.take(anchors.len() + 1).find(|anchor| !anchors.contains(anchor));
        anchors.extend(unused);
    }
    anchors
}

/// The pages under `docs/` that a source file names, with their anchors. URLs of other projects do not count.
fn named_pages(source: &str) -> Vec<&str> {
    let words = source.split(|c: char| !c.is_ascii_alphanumeric() && !"/.:#_-".contains(c));
    words
        .filter(|word| !word.contains("://") || word.contains("/rhio/"))
        .filter_map(|word| {
            let start = if word.starts_with("docs/") { 0 } else { word.find("/docs/")? + 1 };
            Some(word[start..].trim_end_matches(['.', ':']))
        })
        .filter(|page| page.split('#').next().is_some_and(|path| path.ends_with(".md") || path.ends_with(".json")))
        .collect()
}

/// Why `target` is broken as a link in the file `from`, if it is.
fn fault(from: &Path, target: &str) -> Option<&'static str> {
    let (path, anchor) = target.split_once('#').map_or((target, None), |(path, anchor)| (path, Some(anchor)));
    let file = if path.is_empty() { from.to_owned() } else { from.parent().expect("a folder").join(path) };
    if !file.exists() {
        return Some("no such file");
    }
    let anchor = anchor.filter(|_| is_markdown(&file))?;
    let page = std::fs::read_to_string(&file).expect("a page");
    (!anchors(&page).contains(anchor)).then_some("no such heading")
}

/// Fails with every broken link. Each item is the file to report, the file that the target is relative to, and the target.
fn assert_resolve(links: &[(&Path, &Path, String)]) {
    let broken: Vec<_> = links
        .iter()
        .filter_map(|(file, from, target)| Some(format!("{}: {target}: {}", file.display(), fault(from, target)?)))
        .collect();
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn markdown_links_resolve() {
    let files = text_files(&root());
    let pages = files.iter().filter(|(path, _)| is_markdown(path));
    let all: Vec<_> =
        pages.flat_map(|(path, text)| links(text).into_iter().map(move |target| (&**path, &**path, target))).collect();
    assert!(all.len() > 100, "only {} links were found", all.len());
    assert_resolve(&all);
}

#[test]
fn pages_named_in_source_exist() {
    let (files, readme) = (text_files(&root()), root().join("README.md"));
    let mut all = Vec::new();
    // This file names pages that do not exist, as test input. A released chart names those of its release.
    let is_current =
        |path: &Path| !path.ends_with("layout/links.rs") && !path.starts_with(root().join("charts/rhio/ci/released"));
    for (path, text) in files.iter().filter(|(path, _)| is_current(path)) {
        all.extend(named_pages(text).into_iter().map(|page| (&**path, &*readme, page.to_owned())));
    }
    assert!(all.len() > 10, "only {} paths were found", all.len());
    assert_resolve(&all);
}

/// The chart builds each `runbook_url` from the page and the alert's name.
#[test]
fn every_alert_has_a_runbook() {
    let (path, page) = (root().join("charts/rhio/files/alerts.yaml"), root().join("docs/operations/alerts.md"));
    let rules = std::fs::read_to_string(&path).expect("the alerts");
    let alerts = rules.lines().filter_map(|line| line.strip_prefix("- alert: "));
    let all: Vec<_> = alerts.map(|alert| (&*path, &*page, format!("#{}", alert.to_lowercase()))).collect();
    assert!(all.len() > 10, "only {} alerts were found", all.len());
    assert_resolve(&all);
}

#[test]
fn links_are_found_outside_code() {
    let page = "[`a`](a.md#x), [two\nlines](b.md \"title\"), ![c](c.png), [web](https://example.org), `[no](code.md)`\n\n\
                ```sh\n[no](fenced.md)\n```\n\n[d]: d.md\n";
    assert_eq!(links(page), ["a.md#x", "b.md", "c.png", "d.md"]);
}

#[test]
fn anchors_follow_github() {
    let page = "# Can't `rhio.check` go?\n## max_rate\n## max_rate\n```yaml\n# comment\n```\n#hashtag\n";
    assert_eq!(Vec::from_iter(anchors(page)), ["cant-rhiocheck-go", "max_rate", "max_rate-1"]);
}

#[test]
fn pages_are_found_in_source() {
    let source = "see docs/a.md. (../../docs/b/c.md#d) https://example.org/rhio/blob/main/docs/e.md \
                  https://example.org/other/docs/no.md mydocs/no.md docs/key.txt";
    assert_eq!(named_pages(source), ["docs/a.md", "docs/b/c.md#d", "docs/e.md"]);
}

#[test]
fn missing_files_and_headings_are_reported() {
    let readme = root().join("README.md");
    assert_eq!(fault(&readme, "#install"), None);
    assert_eq!(fault(&readme, "#no-such-heading"), Some("no such heading"));
    assert_eq!(fault(&readme, "CONTRIBUTING.md#no-such-heading"), Some("no such heading"));
    assert_eq!(fault(&readme, "docs/no-such-page.md"), Some("no such file"));
}
