//! Service definitions: what is accepted has a canonical form that is accepted and means the same. A definition that
//! changed by itself would restart its service.

#![no_main]

use proffer_fuzz::{bounded, mutate_json};
use proffer_marathon::{
    Document, Invalid, Options, PathId, Selector, Service, Tree, Version, limits, merge, parse_document,
    parse_group, read_json,
};
use serde_json::{Value, json};

/// Compiling a constraint's regular expression takes most of it.
const HEAP_BYTES_MAX: usize = 64 << 20;

libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, size_max: usize, seed: u32| {
    mutate_json(data, size, size_max, seed)
});

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Ok(value) = bounded(HEAP_BYTES_MAX, || read_json(input)) else {
        if let Ok(text) = str::from_utf8(input) {
            assert!(text.contains('\0') || serde_json::from_str::<Value>(text).is_err(), "JSON was refused");
            let _ = (text.parse::<Selector>(), text.parse::<Version>());
        }
        return;
    };
    if let Ok(plain) = serde_json::from_slice::<Value>(input) {
        assert_eq!(plain, value, "removing comments changed a document that has none");
    }
    let _ = parse_group(&value, &PathId::root());
    match bounded(HEAP_BYTES_MAX, || parse_document(&value)) {
        Ok((document, _)) => accepted(document),
        Err(invalid) => assert!((1..=limits::PROBLEMS).contains(&invalid.problems.len())),
    }
});

fn accepted(document: Document) {
    for spec in &document.services {
        assert_eq!(reread(&spec.to_json()).services, std::slice::from_ref(spec));
        let _ = (spec.resources(), spec.ports(), spec.policy(), spec.backoff().delay_ms(u32::MAX));
    }
    let Ok(tree) = add(&Tree::default(), document.clone()) else { return };
    assert_eq!(add(&tree, document).expect("it was accepted before"), tree);
    for service in tree.services().values() {
        let stored = serde_json::from_str::<Service>(&json!(**service).to_string());
        assert_eq!(stored.expect("a stored service can be loaded"), **service);
        assert_eq!(add(&tree, reread(&service.to_json())).expect("a service's JSON is accepted"), tree);
        if let Some(app) = service.spec.as_app() {
            assert_eq!(&merge(app, &json!({})).expect("an empty patch is accepted").0, app);
        }
    }
}

/// Through text, as a definition travels to a client and back.
fn reread(value: &Value) -> Document {
    let value = read_json(value.to_string().as_bytes()).expect("it is JSON");
    parse_document(&value).unwrap_or_else(|invalid| panic!("{value} is refused: {invalid:?}")).0
}

fn add(tree: &Tree, document: Document) -> Result<Tree, Invalid> {
    let mut edit = tree.edit(Version(0), &Options::default());
    edit.add(document);
    edit.finish()
}
