//! Resources as text: what is parsed can be written and parsed again, and obeys the laws of addition.

#![no_main]

use proffer_fuzz::bounded;
use proffer_types::Resources;
use proffer_types::text::{parse_bytes, size};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Ok(text) = str::from_utf8(input) else { return };
    if let Ok(bytes) = parse_bytes(text) {
        assert!(parse_bytes(&size(bytes)).is_ok_and(|rounded| (bytes / 2..=bytes).contains(&rounded)));
    }
    let (left, right) = text.split_once('|').unwrap_or((text, "cpus:1;ports:[80-90]"));
    if let (Some(left), Some(right)) = (parse(left), parse(right)) {
        arithmetic(&left, &right);
    }
});

fn parse(text: &str) -> Option<Resources> {
    let resources = bounded((64 << 10) + 512 * text.len(), || Resources::parse(text)).ok()?;
    assert_eq!(Resources::from_entries(resources.entries().to_vec()).as_ref(), Ok(&resources));
    // Reservations are printed in another form than they are typed.
    for entry in resources.entries() {
        let part = Resources::from(entry.quantities.clone());
        // `cores` and `ram` are taken for mistakes unless the text also has cpus and memory.
        let text = format!("{part};cpus(other):0;mem(other):0MiB");
        assert_eq!(Resources::parse(&text).as_ref(), Ok(&part), "printed as {part}");
    }
    Some(resources)
}

fn arithmetic(left: &Resources, right: &Resources) {
    assert_eq!(left.checked_sub(left), Ok(Resources::new()));
    assert_eq!(left.checked_sub(right).is_ok(), left.contains(right));
    if let Ok(rest) = left.checked_sub(right) {
        assert_eq!(rest.checked_add(right).as_ref(), Ok(left));
    }
    let sum = left.checked_add(right).ok();
    assert_eq!(sum, right.checked_add(left).ok());
    if let Some(sum) = sum {
        assert_eq!(sum.checked_sub(right).as_ref(), Ok(left));
    }
}
