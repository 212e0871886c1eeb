//! `/v2/queue`: instances that wait for an offer.

use proffer_client::api::Response;
use proffer_deployments::{Offer, Queued, Rejection, queue};
use serde_json::{Value, json};

use super::call::{Call, Kind, path_id};
use super::fault::{Fault, Reply, ok, wrap};
use super::tasks::time;
use crate::View;

pub(super) async fn route(call: &Call, path: &[&str]) -> Reply {
    let mut waiting = queue(&call.view.desired, &call.view.actual, call.now);
    waiting.retain(|item| call.access.sees(item.service.spec.role()));
    match path {
        [] => call
            .only("GET")
            .and_then(|()| ok(&wrap("queue", Value::from_iter(waiting.iter().map(|it| render(call, it)))))),
        [id @ .., "delay"] => {
            call.only("DELETE")?;
            let id = path_id(id)?;
            if !waiting.iter().any(|item| *item.service.id() == id) {
                return Err(Fault::new(404, format!("Application {id} not found in tasks queue.")));
            }
            call.access.require(call.service(Kind::Any, &id)?.spec.role())?;
            call.adjust(move |view, _| Ok(view.desired.reset_delay(&id))).await?;
            Ok(Response::new(204))
        }
        _ => Err(call.no_route()),
    }
}

fn render(call: &Call, item: &Queued) -> Value {
    let offers = &item.offers;
    let reasons = |counts: Vec<(Rejection, u64, u64)>| -> Value {
        let one = |(reason, declined, processed): (Rejection, u64, u64)| json!({"reason": reason.name(), "declined": declined, "processed": processed});
        counts.into_iter().map(one).collect()
    };
    let mut summary = json!({
        "processedOffersCount": offers.processed,
        "unusedOffersCount": offers.unused,
        "rejectSummaryLastOffers": reasons(offers.last_offers()),
        "rejectSummaryLaunchAttempt": reasons(offers.launch_attempt()),
    });
    for (key, at) in [("lastUsedOfferAt", offers.last_used_ms), ("lastUnusedOfferAt", offers.last_unused_ms)]
    {
        if let Some(at) = at {
            summary[key] = time(at);
        }
    }
    let mut value = json!({
        "count": item.count,
        "since": time(item.since_ms),
        "delay": {"timeLeftSeconds": item.delay_left_ms.div_ceil(1000), "overdue": item.delay_left_ms == 0},
        "processedOffersSummary": summary,
    });
    value[if item.service.spec.as_app().is_some() { "app" } else { "pod" }] =
        call.access.definition(&item.service);
    if call.embeds("lastUnusedOffers") {
        let unused = offers.last_unused.values().map(|unused| {
            let reasons = Vec::from_iter(unused.reasons.iter().map(|reason| reason.name()));
            json!({"offer": offer(&call.view, &unused.offer), "reason": reasons, "timestamp": time(unused.at_ms)})
        });
        value["lastUnusedOffers"] = unused.collect();
    }
    value
}

fn offer(view: &View, offer: &Offer) -> Value {
    let agent = view.actual.agent(offer.agent);
    let resources = offer.resources.iter().flat_map(|(role, amounts)| {
        let (role, [cpus, memory, disk, _]) = (role.as_str(), amounts.scalar_array());
        let scalar = |name, amount: u64, unit: u32| {
            json!({"name": name, "role": role, "scalar": amount as f64 / f64::from(unit), "ranges": [], "set": []})
        };
        let ranges = Vec::from_iter(amounts.ports().iter().map(|(begin, end)| json!({"begin": begin, "end": end})));
        [
            scalar("cpus", cpus, 1000),
            scalar("mem", memory, 1 << 20),
            scalar("disk", disk, 1 << 20),
            json!({"name": "ports", "role": role, "ranges": ranges, "set": []}),
        ]
    });
    let attributes = agent.iter().flat_map(|agent| &agent.attributes);
    let attributes =
        attributes.map(|(name, text)| json!({"name": name, "text": text, "ranges": [], "set": []}));
    json!({
        "id": offer.id,
        "agentId": view.agent_text(offer.agent),
        "hostname": agent.map_or("", |agent| &agent.host),
        "resources": Value::from_iter(resources),
        "attributes": Value::from_iter(attributes),
    })
}
