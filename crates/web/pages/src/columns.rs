//! Table headers, with links that sort by a column.

use crate::data::Sort;
use crate::url;

/// A header cell.
pub(crate) struct Column {
    pub(crate) title: &'static str,
    pub(crate) class: &'static str,
    /// The table sorted by this column, or in reverse if it already is; empty if the column cannot be sorted.
    pub(crate) href: String,
    /// The value of `aria-sort`; empty unless the table is sorted by this column.
    pub(crate) order: &'static str,
}

/// Each of `columns` is a title, CSS classes, and the value of `sort` for the first click (empty: not sortable).
/// `default` is the order of the table when the URL has none.
pub(crate) fn columns(
    sort: &Sort,
    default: &str,
    columns: impl IntoIterator<Item = (&'static str, &'static str, &'static str)>,
) -> Vec<Column> {
    let given = sort.text();
    let current = if given.is_empty() { default } else { &given };
    let column = |(title, class, first): (&'static str, &'static str, &'static str)| {
        let key = first.trim_start_matches('-');
        let (order, next) = match current.strip_prefix('-') {
            _ if key.is_empty() => return Column { title, class, href: String::new(), order: "" },
            Some(current) if current == key => ("descending", key.to_owned()),
            None if current == key => ("ascending", format!("-{key}")),
            _ => ("", first.to_owned()),
        };
        let joint = if sort.address.contains('?') { '&' } else { '?' };
        Column { title, class, href: url::local(&format!("{}{joint}sort={next}", sort.address)), order }
    };
    columns.into_iter().map(column).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_click_reverses_the_order() {
        let links = |given: &str| {
            let sort = Sort::new(given, "/ui/tasks?q=a".into());
            let all =
                columns(&sort, "name", [("Task", "", "name"), ("CPUs", "", "-cpus"), ("Notes", "", "")]);
            let link = |column: &Column| column.href.replace("/ui/tasks?q=a&sort=", "") + " " + column.order;
            all.iter().map(link).collect::<Vec<_>>()
        };
        assert_eq!(links(""), ["-name ascending", "-cpus ", " "]);
        assert_eq!(links("-cpus"), ["name ", "cpus descending", " "]);
        assert_eq!(links("cpus"), ["name ", "-cpus ascending", " "]);
    }
}
