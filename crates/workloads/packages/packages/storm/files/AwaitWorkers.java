import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.time.Instant;
import org.apache.storm.generated.Nimbus;
import org.apache.storm.generated.NotAliveException;
import org.apache.storm.thrift.TException;
import org.apache.storm.utils.NimbusClient;
import org.apache.storm.utils.NimbusLeaderNotFoundException;
import org.apache.storm.utils.Utils;

/**
 * Waits until the workers of all topologies listen. The wait is bounded and only warns, because a topology that
 * crashes, or a lost Nimbus, must not block or roll back changes to the supervisors.
 */
public class AwaitWorkers {
    public static void main(String[] args) throws InterruptedException {
        var deadline = Instant.now().plusSeconds(120);
        try (var nimbus = NimbusClient.Builder.withConf(Utils.readStormConfig()).withTimeout(30_000).build()) {
            while (!areRunning(nimbus.getClient())) {
                if (Instant.now().isAfter(deadline)) {
                    System.out.println("warning: some workers were still down two minutes after it started; see the supervisors' logs");
                    return;
                }
                Thread.sleep(1000);
            }
        } catch (NimbusLeaderNotFoundException | TException error) {
            System.out.println("warning: its workers were not checked when it started, because Nimbus did not answer");
        }
    }

    static boolean areRunning(Nimbus.Iface nimbus) throws TException {
        var cluster = nimbus.getClusterInfo();
        var hasFreeSlot = cluster.get_supervisors().stream().anyMatch(it -> it.get_num_used_workers() < it.get_num_workers());
        try {
            for (var topology : cluster.get_topologies()) {
                var workers = nimbus.getTopologyInfo(topology.get_id()).get_executors().stream()
                        .map(it -> new InetSocketAddress(it.get_host(), it.get_port())).distinct().toList();
                if ((workers.isEmpty() && hasFreeSlot) || !workers.stream().allMatch(AwaitWorkers::listens)) {
                    return false;
                }
            }
            return true;
        } catch (NotAliveException killedMeanwhile) {
            return false;
        }
    }

    private static boolean listens(InetSocketAddress worker) {
        try (var socket = new Socket()) {
            socket.connect(worker, 2000);
            // A close with unread data is a reset, which the worker would log as an error.
            socket.shutdownOutput();
            socket.setSoTimeout(5000);
            socket.getInputStream().readAllBytes();
            return true;
        } catch (IOException error) {
            return false;
        }
    }
}
