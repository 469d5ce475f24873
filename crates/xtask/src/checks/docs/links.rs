//! Checks the relative links and anchors of a Markdown page. Anchors follow GitHub's rules.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;

use super::read;

/// Returns one message for each broken link in `page`, which is relative to `root`.
pub fn broken(root: &Path, page: &Path) -> Result<Vec<String>> {
    let file = root.join(page);
    let text = read(&file)?;
    let mut problems = Vec::new();
    for (number, line) in prose_lines(&text) {
        for link in link_targets(line) {
            if let Some(problem) = check_link(&file, &link)? {
                problems.push(format!("{}:{number}: {link}: {problem}", page.display()));
            }
        }
    }
    Ok(problems)
}

fn check_link(page: &Path, link: &str) -> Result<Option<&'static str>> {
    if link.contains("://") || link.starts_with("mailto:") {
        return Ok(None);
    }
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() {
        page.to_path_buf()
    } else {
        page.with_file_name(path)
    };
    if !target.exists() {
        return Ok(Some("no such file"));
    }
    let has_anchor = !anchor.is_empty() && target.extension().is_some_and(|end| end == "md");
    if has_anchor && !anchors(&read(&target)?).contains(anchor) {
        return Ok(Some("no such heading"));
    }
    Ok(None)
}

/// Returns the lines outside fenced code blocks, with their line numbers.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// Returns the targets of the inline links, images and link definitions in a line.
fn link_targets(line: &str) -> Vec<String> {
    let prose: String = line.split('`').step_by(2).collect();
    let inline = prose
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next());
    let definition = prose
        .strip_prefix('[')
        .and_then(|rest| rest.split_once(']'))
        .filter(|(label, _)| !label.starts_with('^'))
        .and_then(|(_, rest)| rest.strip_prefix(':'));
    // A title may follow the target.
    inline
        .chain(definition)
        .filter_map(|link| link.split_whitespace().next())
        .map(str::to_owned)
        .collect()
}

/// Returns the anchors of a page's headings. A repeated heading gets the suffix `-1`, `-2` and so
/// on.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in prose_lines(text).filter(|(_, line)| line.starts_with('#')) {
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else {
            continue;
        };
        let slug = slug(heading);
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

fn slug(heading: &str) -> String {
    let heading = heading.trim().to_lowercase().replace(' ', "-");
    heading.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_missing_files_and_headings_are_reported() -> Result<()> {
        let root = tempfile::tempdir()?;
        fs::create_dir(root.path().join("use"))?;
        let other = "# The `x-match` modes, explained\n## Twice\n## Twice\n```sh\n# comment\n```\n";
        fs::write(root.path().join("other.md"), other)?;
        let page = [
            "# Top",
            "[a](#top) [`b`](../other.md#the-x-match-modes-explained) [c](../other.md#twice-1)",
            "[d](https://example.org/none) `[e](code.md)` [f](../use \"title\")",
            "```\n[g](fenced.md)\n```",
            "[h](other.md) ![i](none.png)",
            "[j](../other.md#comment) [k](#bottom)",
            "[l]: gone.md",
        ];
        fs::write(root.path().join("use/page.md"), page.join("\n"))?;
        assert_eq!(
            broken(root.path(), Path::new("use/page.md"))?,
            [
                "use/page.md:7: other.md: no such file",
                "use/page.md:7: none.png: no such file",
                "use/page.md:8: ../other.md#comment: no such heading",
                "use/page.md:8: #bottom: no such heading",
                "use/page.md:9: gone.md: no such file",
            ]
        );
        Ok(())
    }
}
