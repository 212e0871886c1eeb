import org.apache.storm.scheduler.Cluster;
import org.apache.storm.scheduler.DefaultScheduler;
import org.apache.storm.scheduler.Topologies;

/**
 * Moves workers as soon as their supervisor has left ZooKeeper. Storm waits up to two minutes, because it expects
 * workers to outlive their supervisor. Here they end with its container.
 */
public class ContainerScheduler extends DefaultScheduler {
    @Override
    public void schedule(Topologies topologies, Cluster cluster) {
        var lost = cluster.getUsedSlots().stream().filter(slot -> cluster.getSupervisorById(slot.getNodeId()) == null);
        cluster.freeSlots(lost.toList());
        super.schedule(topologies, cluster);
    }
}
