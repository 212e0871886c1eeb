//! Mutations that keep an input valid JSON. Most mutations of bytes end at the JSON parser, before the code under test.

use std::collections::BTreeMap;
use std::sync::Mutex;

use libfuzzer_sys::fuzzer_mutate;
use serde_json::{Value, json};

/// How many members are remembered for each kind of object.
const MEMBERS_MAX: usize = 256;

/// The members of earlier inputs' objects, by the key under which the object was found.
static MEMBERS: Mutex<BTreeMap<String, Vec<(String, Value)>>> = Mutex::new(BTreeMap::new());

/// A mutator for `fuzz_mutator!`. One mutation in four, and all of other inputs than JSON, are libFuzzer's own.
pub fn mutate_json(data: &mut [u8], size: usize, size_max: usize, seed: u32) -> usize {
    let mut random = Random(seed.into());
    if random.below(4) > 0
        && let Ok(mut value) = serde_json::from_slice::<Value>(&data[..size])
    {
        mutate(&mut value, "", &mut random);
        let text = value.to_string();
        if text.len() <= size_max {
            data[..text.len()].copy_from_slice(text.as_bytes());
            return text.len();
        }
    }
    fuzzer_mutate(data, size, size_max)
}

/// Descends to a random node and changes it. `key` is the name of the nearest member that contains `value`.
fn mutate(value: &mut Value, key: &str, random: &mut Random) {
    let choice = random.below(16);
    match value {
        Value::Object(members) if choice > 0 => {
            let at = random.below(members.len().max(1));
            let Some(name) = members.keys().nth(at).cloned() else { return *value = json!({"id": "a"}) };
            match choice {
                1 => drop(members.remove(&name)),
                2..=5 => members.extend([exchange(key, (name.clone(), members[&name].clone()), random)]),
                _ => mutate(&mut members[&name], &name, random),
            }
        }
        Value::Array(items) if choice > 0 && !items.is_empty() => {
            let at = random.below(items.len());
            match choice {
                1 => drop(items.remove(at)),
                2..=3 => items.push(items[at].clone()),
                _ => mutate(&mut items[at], key, random),
            }
        }
        Value::String(text) if choice > 3 => *text = mutated(text),
        Value::Number(number) if choice > 7 => {
            let text = mutated(&number.to_string());
            *value = text.parse().unwrap_or(Value::String(text));
        }
        _ => {
            let mut limits = json!([
                null,
                true,
                false,
                0,
                1,
                -1,
                0.5,
                1e-16,
                1e12,
                1e300,
                65_535,
                65_536,
                u32::MAX,
                i64::MIN,
                u64::MAX,
                "",
                " ",
                "1",
                "/",
                "..",
                "NaN",
                "é😀",
                [],
                {},
                [value],
                value.to_string()
            ]);
            let at = random.below(limits.as_array().map_or(1, Vec::len));
            *value = limits[at].take();
        }
    }
}

/// Remembers a member, and returns any that was seen in the same place.
fn exchange(key: &str, member: (String, Value), random: &mut Random) -> (String, Value) {
    let mut all = MEMBERS.lock().expect("a panic aborts the fuzzer");
    let members = all.entry(key.to_owned()).or_default();
    if members.len() == MEMBERS_MAX {
        members.swap_remove(random.below(MEMBERS_MAX));
    }
    members.push(member);
    members[random.below(members.len())].clone()
}

fn mutated(text: &str) -> String {
    let mut bytes = text.as_bytes().to_vec();
    let size_max = text.len() + 32;
    bytes.resize(size_max, 0);
    let size = fuzzer_mutate(&mut bytes, text.len(), size_max);
    String::from_utf8_lossy(&bytes[..size]).into_owned()
}

/// A linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }
}
