//! CNI's configuration files, and what its plugins read and print.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use proffer_types::record::NetworkOptions;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

type Plugin = Map<String, Value>;

/// A chain of plugins.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Config {
    name: String,
    #[serde(rename = "cniVersion")]
    version: String,
    /// The supported versions that its file lists, in ascending order.
    #[serde(skip)]
    versions: Vec<&'static str>,
    #[serde(default)]
    plugins: Vec<Plugin>,
}

impl Config {
    /// Parses a list of plugins, or the configuration of a single one. `more` supplies the plugins that a list has in files of their own.
    fn parse(text: &[u8], more: impl Fn(&str) -> Result<Vec<Plugin>, String>) -> Result<Self, String> {
        let mut fields: Map<String, Value> =
            serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let listed = fields.get("cniVersions").and_then(Value::as_array).into_iter().flatten();
        let versions = listed.chain(fields.get("cniVersion")).filter_map(Value::as_str);
        let versions =
            Vec::from_iter(VERSIONS.into_iter().filter(|known| versions.clone().any(|it| it == *known)));
        if let Some(&highest) = versions.last() {
            fields.insert("cniVersion".into(), highest.into());
        }
        let is_single = !fields.contains_key("plugins") && fields.contains_key("type");
        let is_complete = is_single || fields.get("loadOnlyInlinedPlugins") == Some(&Value::Bool(true));
        if is_single {
            fields.insert("plugins".into(), vec![Value::Object(fields.clone())].into());
        }
        let mut config: Self = serde_json::from_value(fields.into()).map_err(|error| error.to_string())?;
        if !VERSIONS.contains(&config.version.as_str()) {
            return Err(format!(
                "cniVersion {} is not supported: use one of {}",
                config.version,
                VERSIONS.join(", ")
            ));
        }
        proffer_types::names::check_name(&proffer_types::network::cni_feature(&config.name))
            .map_err(|error| format!("the name {error}"))?;
        if !is_complete {
            config.plugins.extend(more(&config.name)?);
        }
        if config.plugins.is_empty() || config.programs().any(|name| name.is_empty() || name.contains('/')) {
            return Err("every plugin needs a `type`, which is the name of a file in --cni-plugin-dir".into());
        }

        Ok(Self { versions, ..config })
    }

    /// Selects the highest listed version that all plugins support. `ask` runs a plugin's `VERSION` with an input.
    /// If there is none, the highest stays, so that `ADD` reports the cause.
    pub(super) fn negotiate(&mut self, ask: impl Fn(&str, &[u8]) -> Option<Value>) {
        if self.versions.len() < 2 {
            return;
        }
        let mut common = self.versions.clone();
        for (index, program) in self.programs().enumerate() {
            let reply = ask(program, &self.input(index, None)).unwrap_or_default();
            if let Some(supported) = reply["supportedVersions"].as_array() {
                common.retain(|version| supported.iter().any(|it| it == version));
            }
        }
        if let Some(&highest) = common.last() {
            self.version = highest.into();
        }
    }

    /// The names of its plugins, in order.
    pub(super) fn programs(&self) -> impl DoubleEndedIterator<Item = &str> + ExactSizeIterator {
        self.plugins.iter().map(|plugin| plugin.get("type").and_then(Value::as_str).unwrap_or_default())
    }

    /// What a plugin reads. `previous` is the result of the one before it, or for `DEL` that of the whole chain.
    pub(super) fn input(&self, plugin: usize, previous: Option<&Value>) -> Vec<u8> {
        let mut input = self.plugins[plugin].clone();
        // It is addressed to the runtime.
        input.remove("capabilities");
        input.insert("name".into(), self.name.as_str().into());
        input.insert("cniVersion".into(), self.version.as_str().into());
        input.extend(previous.map(|result| ("prevResult".into(), result.clone())));
        Value::Object(input).to_string().into_bytes()
    }
}

/// The valid configurations in a directory, by name. Of two with the same name, the first file counts.
pub(super) fn load(dir: &Path) -> BTreeMap<String, Config> {
    let entries = fs::read_dir(dir)
        .inspect_err(|error| tracing::warn!(dir = %dir.display(), %error, "cannot read cni-config-dir"));
    let mut paths: Vec<_> = entries.into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| {
        path.extension().is_some_and(|it| ["conf", "conflist", "json"].iter().any(|known| it == *known))
    });
    paths.sort();
    let mut configs = BTreeMap::new();
    for path in paths {
        match fs::read(&path)
            .map_err(|error| error.to_string())
            .and_then(|text| Config::parse(&text, |name| load_plugins(&dir.join(name))))
        {
            Ok(config) => _ = configs.entry(config.name.clone()).or_insert(config),
            Err(error) => tracing::warn!(path = %path.display(), error, "ignoring a CNI configuration"),
        }
    }
    configs
}

/// The plugins in the directory that is named after a network, in the order of their files.
fn load_plugins(dir: &Path) -> Result<Vec<Plugin>, String> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let paths = BTreeSet::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == "conf")));
    let read = |path: &Path| -> std::io::Result<Plugin> { Ok(serde_json::from_slice(&fs::read(path)?)?) };
    paths.iter().map(|path| read(path).map_err(|error| format!("{}: {error}", path.display()))).collect()
}

/// The resolver's settings in a result.
pub(super) fn dns(result: &Value) -> NetworkOptions {
    let words = |key: &str| {
        let value = &result["dns"][key];
        let all = value.as_array().into_iter().flatten().chain([value]).filter_map(Value::as_str);
        Vec::from_iter(all.flat_map(str::split_whitespace).map(str::to_owned))
    };
    NetworkOptions {
        dns_servers: words("nameservers").iter().filter_map(|it| it.parse().ok()).collect(),
        dns_search: Some(words("search")).filter(|it| !it.is_empty()).unwrap_or_else(|| words("domain")),
        dns_options: words("options"),
        ..NetworkOptions::default()
    }
}

/// The container's IPv4 address in a result. Addresses of the node's own interfaces are skipped.
pub(super) fn address(result: &Value) -> Option<Ipv4Addr> {
    let is_inside = |ip: &&Value| {
        let interface =
            ip["interface"].as_u64().and_then(|index| result["interfaces"].get(usize::try_from(index).ok()?));
        interface
            .is_none_or(|interface| interface["sandbox"].as_str().is_some_and(|sandbox| !sandbox.is_empty()))
    };
    result["ips"]
        .as_array()?
        .iter()
        .filter(is_inside)
        .find_map(|ip| ip["address"].as_str()?.split('/').next()?.parse().ok())
}

/// The cause in what a failed plugin has printed.
pub(super) fn cause(output: &[u8]) -> Option<String> {
    let error: Value = serde_json::from_slice(output).ok()?;
    let details = error["details"].as_str().map(|details| format!(": {details}")).unwrap_or_default();
    Some(format!("{}{details} (code {})", error["msg"].as_str()?, error["code"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_plugin_gets_the_name_the_version_and_the_previous_result() {
        let parse = |value: Value| Config::parse(value.to_string().as_bytes(), |_| Ok(Vec::new()));
        let list = parse(
            json!({"name": "n", "cniVersion": "1.0.0", "plugins": [{"type": "a"}, {"type": "b", "mtu": 9, "capabilities": {}}]}),
        );
        let input: Value =
            serde_json::from_slice(&list.unwrap().input(1, Some(&json!({"ips": []})))).unwrap();
        assert_eq!(
            input,
            json!({"name": "n", "cniVersion": "1.0.0", "type": "b", "mtu": 9, "prevResult": {"ips": []}})
        );
        let single = |version, program| parse(json!({"name": "n", "cniVersion": version, "type": program}));
        assert!(single("0.3.1", "ptp").unwrap().programs().eq(["ptp"]));
        assert!(single("2.0.0", "ptp").unwrap_err().contains("not supported"));
        assert!(single("1.0.0", "../sh").unwrap_err().contains("`type`"));
    }

    #[test]
    fn a_list_has_its_highest_known_version_and_the_plugins_of_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("n")).unwrap();
        fs::write(dir.path().join("n/10.conf"), r#"{"type": "b"}"#).unwrap();
        for (only_inlined, programs) in [(false, "ab"), (true, "a")] {
            let list = json!({
                "name": "n", "cniVersion": "2.0.0", "cniVersions": ["1.1.0", "0.4.0"],
                "loadOnlyInlinedPlugins": only_inlined, "plugins": [{"type": "a"}],
            });
            fs::write(dir.path().join("n.conflist"), list.to_string()).unwrap();
            let mut config = load(dir.path()).remove("n").unwrap();
            assert_eq!((&*config.version, &*String::from_iter(config.programs())), ("1.1.0", programs));
            config.negotiate(|program, _| {
                (program == "b").then(|| json!({"supportedVersions": ["0.4.0", "1.0.0"]}))
            });
            assert_eq!(config.version, if only_inlined { "1.1.0" } else { "0.4.0" });
        }
    }

    #[test]
    fn the_address_is_the_containers_first_ipv4_one() {
        let ips = json!([{"interface": 0, "address": "10.0.0.1/24"}, {"address": "fd00::2/64"}, {"interface": 1, "address": "10.0.0.2/24"}]);
        let result = json!({"interfaces": [{"name": "cni0"}, {"name": "eth0", "sandbox": "/n"}], "ips": ips});
        assert_eq!(address(&result), Some(Ipv4Addr::new(10, 0, 0, 2)));
    }
}
