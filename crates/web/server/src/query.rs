//! The query of a request, read by the parameters that its route takes.

use proffer_types::ErrorReason;
use proffer_wire::operations::{Field, Kind};

use super::problem::Problem;

pub(super) const fn text(name: &'static str, text: &'static str) -> Field {
    Field { name, kind: Kind::Text, text }
}

pub(super) const fn integer(name: &'static str, text: &'static str) -> Field {
    Field { name, kind: Kind::Integer, text }
}

pub(super) const fn boolean(name: &'static str, text: &'static str) -> Field {
    Field { name, kind: Kind::Boolean, text }
}

/// Parameters with their values, each at most once.
#[derive(Debug, Default)]
pub(super) struct Query(Vec<(&'static str, String)>);

impl Query {
    /// Refuses unknown and repeated parameters, and values that are not of their kind.
    pub(super) fn parse(query: &str, params: &[Field]) -> Result<Self, Problem> {
        let mut found = Self::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let Some(param) = params.iter().find(|param| param.name == name) else {
                let known: Vec<&str> = params.iter().map(|param| param.name).collect();
                let name: String = name.chars().take(80).collect();
                let advice = match known.as_slice() {
                    [] => "omit the query".to_owned(),
                    known => format!("accepted parameters: {}", known.join(", ")),
                };
                return Err(invalid(&name, "there is no such parameter for this route").advice(advice));
            };
            if found.text(param.name).is_some() {
                return Err(invalid(param.name, "specified more than once"));
            }
            if value.is_empty() {
                continue;
            }
            match param.kind {
                Kind::Integer if value.parse::<i64>().is_err() => {
                    return Err(invalid(param.name, "must be an integer"));
                }
                Kind::Boolean if value.parse::<bool>().is_err() => {
                    return Err(invalid(param.name, "must be true or false"));
                }
                _ => {}
            }
            found.0.push((param.name, value.into_owned()));
        }
        Ok(found)
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn integer(&self, name: &str) -> Option<i64> {
        self.text(name)?.parse().ok()
    }

    /// A number that cannot be negative.
    pub(super) fn count(&self, name: &'static str) -> Result<Option<u64>, Problem> {
        let number = self.integer(name).map(u64::try_from).transpose();
        number.map_err(|_| invalid(name, "must not be negative"))
    }

    pub(super) fn yes(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }
}

pub(super) fn invalid(name: &str, why: &str) -> Problem {
    Problem::new(400, ErrorReason::InvalidField, format!("{name}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARAMS: &[Field] = &[integer("n", ""), text("t", ""), boolean("b", "")];

    #[test]
    fn a_query_is_read_or_refused_by_name() {
        let query = Query::parse("n=-5&t=a%20b+c&b=true", PARAMS).unwrap();
        assert_eq!((query.integer("n"), query.text("t"), query.yes("b")), (Some(-5), Some("a b c"), true));
        assert!(query.count("n").is_err());
        assert_eq!(
            Query::parse("n=&t=", PARAMS).unwrap().text("n"),
            None,
            "as forms send what was left empty"
        );
        for (query, part) in [
            ("x=1", "x: there is no"),
            ("n=1&n=2", "n: specified more than once"),
            ("n=1.5", "n: "),
            ("b=yes", "b: "),
        ] {
            let problem = Query::parse(query, PARAMS).unwrap_err();
            assert!(problem.detail.starts_with(part) && problem.status == 400, "{problem:?}");
        }
    }
}
