//! `proffer service update`

use proffer_marathon::preview::basis;
use proffer_marathon::status::{Changed, ServiceDetail};
use serde_json::Value;

use super::run::mib;
use crate::args::service::UpdateArgs;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::render::text::clean;

pub(super) async fn update(cluster: &Cluster, args: &UpdateArgs) -> Result<Changed, Failure> {
    let id = &args.id.service;
    let ServiceDetail { service, mut definition, .. } = super::get(cluster, id, "").await?;
    if service.kind == "package" {
        return Err(Failure::new(Code::Usage, format!("{id} is a package"))
            .next("change it with `proffer package upgrade`"));
    }
    edit(&mut definition, args).map_err(|why| Failure::new(Code::Usage, format!("{id} {}", clean(&why))))?;
    // The precondition keeps this from undoing a change that came after the read.
    let query = format!(
        "&pull={}&keepImages={}&expect={}",
        args.pull || args.image.is_some(),
        args.image.is_none(),
        basis([(id.as_str(), service.version)])
    );
    super::submit(cluster, definition.to_string().into_bytes(), args.change, &query).await
}

fn edit(definition: &mut Value, args: &UpdateArgs) -> Result<(), String> {
    if let Some(rebalance) = args.rebalance {
        definition["labels"][proffer_marathon::labels::REBALANCE] = rebalance.to_string().into();
        // A pod then needs no --container.
        if args.image.is_none()
            && args.env.is_empty()
            && args.unset_env.is_empty()
            && args.cpus.or(args.mem).is_none()
        {
            return Ok(());
        }
    }
    let (task, image, env, resources) = match definition["containers"].as_array() {
        Some(all) => {
            let at = all
                .iter()
                .position(|it| args.container.as_ref().map_or(all.len() == 1, |name| it["name"] == *name));
            let names = Vec::from_iter(all.iter().filter_map(|it| it["name"].as_str())).join(", ");
            let at = at.ok_or_else(|| format!("has the containers {names}: choose one with --container"))?;
            (&mut definition["containers"][at], "/image/id", "environment", "/resources")
        }
        None if args.container.is_some() => return Err("is not a pod: leave out --container".into()),
        None => (definition, "/container/docker/image", "env", ""),
    };
    if let Some(name) = &args.image {
        *task.pointer_mut(image).ok_or("has no image to replace: add one to its file")? =
            name.as_str().into();
    }
    for key in &args.unset_env {
        task[env]
            .as_object_mut()
            .and_then(|it| it.remove(key))
            .ok_or_else(|| format!("has no variable {key}"))?;
    }
    args.env.iter().for_each(|(key, value)| task[env][key] = value.as_str().into());
    for (key, amount) in [("cpus", args.cpus.map(|it| it as f64 / 1_000.0)), ("mem", args.mem.map(mib))] {
        if let Some(amount) = amount {
            task.pointer_mut(resources).ok_or("has no resources")?[key] = amount.into();
        }
    }
    Ok(())
}
