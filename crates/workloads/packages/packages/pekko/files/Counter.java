import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import org.apache.pekko.actor.ActorSystem;
import org.apache.pekko.cluster.Cluster;
import org.apache.pekko.cluster.ddata.*;
import org.apache.pekko.pattern.Patterns;

/** A counter in the memory of all nodes. POST adds 1, and GET reads it; both need a majority. */
public class Counter {
    static final Key<GCounter> KEY = GCounterKey.create("counter");
    static final Duration LIMIT = Duration.ofSeconds(10);

    public static void main(String[] args) throws IOException {
        var system = ActorSystem.create(System.getenv("PEKKO_SYSTEM"));
        var member = new CompletableFuture<Void>();
        Cluster.get(system).registerOnMemberUp((Runnable) () -> member.complete(null));
        member.join();
        var data = DistributedData.get(system);
        var server = HttpServer.create(new InetSocketAddress(System.getenv("HOST"), Integer.parseInt(System.getenv("PORT_HTTP"))), 0);
        server.createContext("/", exchange -> serve(data, exchange));
        server.setExecutor(Executors.newFixedThreadPool(8));
        server.start();
    }

    static void serve(DistributedData data, HttpExchange exchange) throws IOException {
        Object request = exchange.getRequestMethod().equals("POST")
            ? new Replicator.Update<GCounter>(KEY, GCounter.create(), new Replicator.WriteMajority(LIMIT),
                counter -> counter.increment(data.selfUniqueAddress(), 1))
            : new Replicator.Get<GCounter>(KEY, new Replicator.ReadMajority(LIMIT));
        Object reply = Patterns.ask(data.replicator(), request, LIMIT.multipliedBy(2))
            .exceptionally(error -> error).toCompletableFuture().join();
        int status = 200;
        String text;
        if (reply instanceof Replicator.GetSuccess<?> found) {
            text = ((GCounter) found.dataValue()).getValue().toString();
        } else if (reply instanceof Replicator.NotFound) {
            text = "0";
        } else if (reply instanceof Replicator.UpdateSuccess) {
            text = "added";
        } else {
            status = 503;
            text = "no majority of the nodes answered; an addition may still take effect";
        }
        exchange.sendResponseHeaders(status, 0);
        try (var body = exchange.getResponseBody()) {
            body.write((text + "\n").getBytes());
        }
    }
}
