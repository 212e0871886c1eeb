import java.time.Instant;
import org.apache.storm.cluster.ClusterStateContext;
import org.apache.storm.cluster.ClusterUtils;
import org.apache.storm.cluster.IStormClusterState;
import org.apache.storm.generated.Nimbus;
import org.apache.storm.utils.NimbusClient;
import org.apache.storm.utils.Utils;

/**
 * MoveWorkers HOST PORT PID: moves a supervisor's workers to free slots, and waits until they listen there. Storm cannot
 * drain a supervisor, so this suspends it and deletes its registration, while its workers keep running.
 */
public class MoveWorkers {
    public static void main(String[] args) throws Exception {
        var settings = Utils.readStormConfig();
        try (var nimbus = NimbusClient.Builder.withConf(settings).withTimeout(30_000).build()) {
            var storage = ClusterUtils.mkStateStorage(settings, settings, new ClusterStateContext());
            var state = ClusterUtils.mkStormClusterState(storage, new ClusterStateContext());
            var own = state.allSupervisorInfo().entrySet().stream()
                    .filter(it -> it.getValue().get_hostname().equals(args[0]) && it.getValue().get_server_port() == Integer.parseInt(args[1]))
                    .map(it -> it.getKey()).findAny().orElse("");
            if (!hasWorkers(state, own) || !hasOtherSlot(nimbus.getClient(), own)) {
                return;
            }
            signal("STOP", args[2]);
            try {
                storage.delete_node(ClusterUtils.supervisorPath(own));
                var deadline = Instant.now().plusSeconds(60);
                while (Instant.now().isBefore(deadline) && (hasWorkers(state, own) || !AwaitWorkers.areRunning(nimbus.getClient()))) {
                    Thread.sleep(1000);
                }
            } finally {
                // It would register again, so it must not outlive a stop that is cancelled.
                signal("TERM", args[2]);
                signal("CONT", args[2]);
            }
        }
    }

    private static boolean hasWorkers(IStormClusterState state, String supervisor) {
        return state.activeStorms().stream().map(topology -> state.remoteAssignmentInfo(topology, null))
                .anyMatch(it -> it != null && it.get_executor_node_port().values().stream().anyMatch(slot -> slot.get_node().equals(supervisor)));
    }

    private static boolean hasOtherSlot(Nimbus.Iface nimbus, String own) throws Exception {
        return nimbus.getClusterInfo().get_supervisors().stream()
                .anyMatch(it -> !it.get_supervisor_id().equals(own) && it.get_num_used_workers() < it.get_num_workers());
    }

    private static void signal(String name, String pid) throws Exception {
        new ProcessBuilder("bash", "-c", "kill -" + name + " " + pid).start().waitFor();
    }
}
