//! `proffer task files`

use bytes::Bytes;
use comfy_table::Color;
use proffer_records::File;

use crate::cmd::Cluster;
use crate::fail::Failure;
use crate::ids::{self, TaskName, Use};
use crate::render::{Cell, Out, Record, tell, text};

/// Files that are listed without `--all`.
const LISTED_MAX: usize = 10_000;

impl Record for File {
    const PLURAL: &'static str = "files";
    const COLUMNS: &'static [&'static str] = &["MODE", "OWNER", "SIZE", "MODIFIED", "NAME"];
    const OPTIONAL: &'static [&'static str] = &["OWNER", "MODE"];

    fn id(&self) -> String {
        self.name.clone()
    }

    fn row(&self, now_ms: u64) -> Vec<Cell> {
        let (letter, suffix) = match self.kind {
            "directory" => ('d', "/"),
            "symlink" => ('l', "@"),
            "file" => ('-', ""),
            _ => ('?', ""),
        };
        let name = Cell::new(text::clean(&self.name) + suffix);
        vec![
            Cell::new(format!("{letter}{}", self.mode)),
            Cell::new(format!("{}:{}", self.uid, self.gid)),
            Cell::new(text::size(self.size)),
            Cell::new(format!("{} ago", text::age(self.modified_ms, now_ms))),
            match letter {
                'd' => name.fg(Color::Blue),
                'l' | '?' => name.fg(Color::Yellow),
                _ => name,
            },
        ]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

pub(crate) async fn files(
    cluster: &Cluster,
    given: &TaskName,
    path: &str,
    all: bool,
    out: &Out,
) -> Result<u8, Failure> {
    let (framework, task) = ids::task(cluster, given, Use::Read).await?;
    let (mut found, mut token) = (Vec::new(), Bytes::new());
    loop {
        let page = cluster.admin.list_files(framework, &task, path.as_bytes(), token).await?;
        found.extend(page.entries.into_iter().map(File::from));
        token = page.next;
        if token.is_empty() {
            break;
        }
        if !all && found.len() >= LISTED_MAX {
            tell!("proffer: there are more than {LISTED_MAX} files; --all lists them all");
            break;
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    out.list(&found)?;
    Ok(0)
}

#[cfg(test)]
mod tests {
    use proffer_client::interactive::FileEntry;
    use proffer_records::shown;

    use super::*;

    #[test]
    fn names_are_told_whatever_they_hold() {
        assert_eq!(shown(b"a\xffb\xc3\xb6"), "a\\xffbö");
        let entry = FileEntry { name: Bytes::from_static(b"\x1b[2J\xff"), ..FileEntry::default() };
        let row = File::from(entry).row(0);
        assert_eq!(row[4].content(), "\\u{1b}[2J\\xff");
    }
}
