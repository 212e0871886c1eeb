//! Ids, numbers, versions, constraints, selectors and file encodings.

use serde_json::json;

use super::{app, id};
use crate::*;

#[test]
fn ids_resolve_against_a_base() {
    for (text, expected) in [("web", "/shop/web"), ("/web/", "/web"), ("../a.b//c", "/a.b/c"), (".", "/shop")]
    {
        assert_eq!(PathId::parse(text, &id("/shop")).unwrap().as_str(), expected);
    }
    for text in ["Web", "a_b", "-a", "a-", "a..b", "../..", "<b>", "é", &"a".repeat(192), &"a/".repeat(17)] {
        assert!(text.parse::<PathId>().is_err(), "{text}");
    }
    let web = id("/shop/eu/web");
    assert_eq!((web.safe(), web.parent(), web.top()), ("shop_eu_web".into(), id("shop/eu"), id("shop")));
    assert_eq!(PathId::from_safe(&web.safe()), Ok(web.clone()));
    assert!(web.is_child_of(&id("/shop")) && web.is_child_of(&PathId::root()));
    assert!(!web.is_child_of(&web) && !web.is_child_of(&id("/sho")) && !id("/").is_child_of(&id("/")));
}

#[test]
fn decimals_are_exact() {
    let number = |text: &str| serde_json::from_str::<Decimal>(text).unwrap();
    assert_eq!((number("0.07").mul_ceil(100), number("1.15").mul_floor(100)), (7, 115));
    assert_eq!((number("0.30000000000000004").to_milli(), number("0.0011").to_milli()), (300, 2));
    assert_eq!((number("0.1").mib_to_bytes(), number("1e-300").mul_ceil(1)), (104_858, 1));
    for text in ["0", "128", "0.07", "123456.789", "1000000000000"] {
        assert_eq!(json!(number(text)).to_string(), text);
    }
    for text in ["-1", "1e13", "NaN", "inf", "", "1,5"] {
        assert!(text.parse::<Decimal>().is_err(), "{text}");
    }
}

#[test]
fn versions_are_timestamps_with_milliseconds() {
    assert_eq!(Version(1_772_355_600_000).to_string(), "2026-03-01T09:00:00.000Z");
    assert_eq!("2026-03-01T10:00:00.5+01:00".parse(), Ok(Version(1_772_355_600_500)));
    assert!("yesterday".parse::<Version>().is_err());
}

#[test]
fn default_backoff_reaches_its_maximum_at_the_42nd_failure() {
    let delay = |failures| Backoff::default().delay_ms(failures);
    assert_eq!([0, 1, 2, 42, u32::MAX].map(delay), [0, 1000, 1150, 300_000, 300_000]);
    assert!(delay(41) < 300_000);
}

#[test]
fn constraints_match_whole_values() {
    use Operator::*;
    for (operator, value, actual, allowed) in [
        (Like, Some("r[12]"), Some("r1"), true),
        (Like, Some("r1|r2"), Some("r12"), false),
        (Like, Some("(?!db).*"), Some("db1"), false),
        (Like, Some(".*"), None, false),
        (Unlike, Some("r1"), None, true),
        (Unlike, Some("r1"), Some("r1"), false),
        (Is, Some("1.50"), Some("1.5"), true),
        (Is, Some("a"), Some("b"), false),
        (Cluster, Some("a"), Some("b"), false),
        (Cluster, None, Some("b"), true),
        (Unique, None, None, false),
    ] {
        assert_eq!(
            Constraint::new("rack", operator, value).allows(actual),
            allowed,
            "{operator:?} {value:?} {actual:?}"
        );
    }
    // Without look-around or back-references, nested repetition runs in linear time.
    let nested = app(json!({"constraints": [["hostname", "like", "(a+)+b"]]})).constraints.remove(0);
    assert_eq!(nested.field(), "@hostname");
    assert!(nested.allows(Some("aab")) && !nested.allows(Some(&"a".repeat(10_000))));
}

#[test]
fn selectors_require_their_labels() {
    let labels = Labels::from([("a", "1"), ("index", "x y"), ("c", "z")].map(|(k, v)| (k.into(), v.into())));
    for (text, matches) in [
        ("", true),
        ("a, index", true),
        ("b", false),
        ("a==1,c != y", true),
        ("a!=1", false),
        ("b!=1", false),
        (r"index==x\ y", true),
        ("c in (y, z), a notin (2)", true),
        ("c in ()", false),
        ("c notin (z)", false),
    ] {
        assert_eq!(text.parse::<Selector>().unwrap().matches(&labels), matches, "{text}");
    }
    for text in ["a=1", "a==", "a in (b", "a,", "a b", "a\\"] {
        assert!(text.parse::<Selector>().is_err(), "{text}");
    }
}

#[test]
fn files_are_read_as_editors_save_them() {
    let text = "// é\r\n{\"url\": \"http://a/*b*/#,]\", /* two\r\nlines */\r\n \"n\": [1,],\r\n}\r\n";
    let marked = format!("\u{feff}{text}");
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    for bytes in [
        text.into(),
        marked.clone().into_bytes(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
        utf16(text, u16::to_le_bytes),
    ] {
        assert_eq!(read_json(&bytes), Ok(json!({"url": "http://a/*b*/#,]", "n": [1]})));
    }
    for (bytes, cause) in [
        (&b" \n"[..], "empty"),
        (b"/*\n\n*/{\"a\" 1}", "line 3 column 8"),
        (b"{\n\"a\": \"\xe9\"}", "line 2 is not valid UTF-8"),
        ("{“id”: 1}".as_bytes(), "straight double quotes"),
        (b"```json\n{\"id\": 1}\n```", "code fence"),
        (b"id: web\n", "not YAML"),
        (b"{\"a\": /x}", "line 1 column 7"),
        (&[b'['; 100_000], "recursion limit"),
        (&vec![b' '; limits::DOCUMENT_BYTES + 1], "16 MiB"),
    ] {
        let invalid = read_json(bytes).unwrap_err();
        assert_eq!(invalid.status(), 400);
        assert!(invalid.body()["details"].as_str().unwrap().contains(cause), "{invalid}");
    }
}
