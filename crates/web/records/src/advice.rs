//! What to do about an error.

/// What to do next, by the reason that a master gives for an error; empty where the message says it all.
pub fn advice(reason: &str) -> &'static str {
    match reason {
        "TASK_NOT_RUNNING" => "check its state with `proffer task show`",
        "NO_SUCH_FILE" => "list the files with `proffer task files`",
        "AGENT_UNREACHABLE" => "check the agent with `proffer agent list`",
        "CONNECTION_LOST" => {
            "retry; `proffer status` and `proffer agent list` show which nodes are reachable"
        }
        "AGENT_DRAINING" | "AGENT_DRAINED" => {
            "`proffer agent show` shows the progress; `proffer agent reactivate` returns the agent to service"
        }
        "AGENT_DEACTIVATED" => {
            "`proffer agent drain` evicts its tasks; `proffer agent reactivate` returns the agent to service"
        }
        "AGENT_ACTIVE" => "inspect it with `proffer agent show`",
        "AGENT_GONE" | "UNKNOWN_AGENT" => {
            "`proffer agent list` shows the agents; a node that rejoins gets a new ID"
        }
        "AGENT_CONNECTED" => "stop its agent first, or evict its tasks with `proffer agent drain --gone`",
        "AGENT_HAS_TASKS" => "if the node will never return, confirm with `proffer agent gone --yes`",
        "WINDOW_PAST" => "to drain it now, omit `--at` and `--for`",
        "WINDOW_OVERLAPS" | "TOO_MANY_WINDOWS" => {
            "`proffer agent show` lists the maintenance windows; `proffer agent reactivate --windows` cancels all of them"
        }
        "UNKNOWN_VOLUME" => "`proffer volume list` shows the volumes that you may view",
        _ => "",
    }
}
