"""The firewall and the commands of docs/site.md, read from the page itself."""

import re

from machine import ADDRESSES, HERE, SHELL_PORT, WORKSTATION, Machine

PAGE = (HERE / "../../docs/site.md").read_text()
MACHINES = ", ".join(ADDRESSES.values())
WEBHOOK = "https://hooks.slack.com/services/…"
SOURCES = {"anywhere": "0.0.0.0/0", "the machines": MACHINES, "administrators": WORKSTATION}


def blocks(language: str) -> str:
    return "".join(re.findall(rf"^```{language}\n(.*?)^```", PAGE, re.M | re.S))


def firewall() -> str:
    """Drops whatever the page does not list, except the test's shell. The set `unlisted` records what other machines tried."""
    rules = []
    for protocols, ports, sources in re.findall(r"^\| ((?:TCP|UDP|ICMP).*?) \| (.*?) \| (.*?) \|", PAGE, re.M):
        addresses = ", ".join(SOURCES[source] for source in sources.split(", "))
        by_port = f"meta l4proto {{ {protocols.lower()} }} th dport {{ {ports} }}"
        rules.append(f"ip saddr {{ {addresses} }} {'icmp type echo-request' if protocols == 'ICMP' else by_port} accept")
    return f"""flush ruleset
table inet filter {{
    set unlisted {{ type inet_proto . inet_service; flags dynamic; }}
    chain input {{
        type filter hook input priority filter; policy drop
        iif lo accept
        ct state established,related accept
        ip saddr {WORKSTATION} tcp dport {SHELL_PORT} accept
        {"; ".join(rules)}
        tcp flags & (syn | ack) != syn drop
        ip saddr {{ {MACHINES} }} ct state new add @unlisted {{ meta l4proto . th dport }}
    }}
    chain forward {{ type filter hook forward priority filter; policy drop; }}
}}
{blocks("nft")}"""


def follow(machines: dict[str, Machine]) -> None:
    token = ""
    for step in blocks("sh").split("# On ")[1:]:
        names, script = step.split(":\n", 1)
        for name in re.split(", | and ", names):
            output = machines[name].run(script.replace("pfj_…", token).replace(WEBHOOK, "http://127.0.0.1:9/"))
            token = next(iter(re.findall(r"pfj_\S+", output)), token)
